"""
Refuse an unsupported Python, and delete what other versions of the self-contained executable have unpacked.

shiv runs this script as a preamble on every start. It sets the global `archive` to the path of the executable, and
`site_packages` to the directory into which it was unpacked. The script must run on Python 3.6 and later, as shiv does.
"""

import platform
import shlex
import shutil
import sys
from contextlib import suppress
from pathlib import Path

# dist.sh reads this line, and bundles the extension modules for these versions. 3.15 needs a PyYAML wheel in uv.lock.
PYTHON_VERSIONS = ("3.11", "3.12", "3.13", "3.14")


def is_in_use(directory: Path) -> bool:
    """Return whether any process has mapped an executable or a shared library from `directory`."""
    for maps in Path("/proc").glob("[0-9]*/maps"):
        with suppress(OSError):  # the process has exited or belongs to another user
            if str(directory) in maps.read_text():
                return True
    return False


if ".".join(platform.python_version_tuple()[:2]) not in PYTHON_VERSIONS:
    oldest = PYTHON_VERSIONS[0]
    newest = PYTHON_VERSIONS[-1]
    print(
        f"Error: memberflow requires Python {oldest} to {newest}, but {sys.executable} is {platform.python_version()}. "
        f"Run it with a supported interpreter, such as `python{oldest} {shlex.quote(globals()['archive'])}`.",
        file=sys.stderr,
    )
    sys.exit(2)  # a usage error

current = Path(globals()["site_packages"]).parent
executable_name, _, _ = current.name.rpartition("_")  # shiv appends the build ID
for directory in current.parent.glob(f"{executable_name}_*"):
    # A .tmp suffix means that another process is still unpacking into the directory.
    if directory != current and directory.suffix != ".tmp" and not is_in_use(directory):
        shutil.rmtree(directory, ignore_errors=True)
