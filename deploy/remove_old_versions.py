"""
Delete the directories unpacked by other versions of the self-contained executable, unless they are still in use.

shiv runs this script as a preamble on every start. It sets the global `site_packages` to the directory into which the
current version was unpacked.
"""

import shutil
from contextlib import suppress
from pathlib import Path


def is_in_use(directory: Path) -> bool:
    """Return whether any process has mapped an executable or a shared library from `directory`."""
    for maps in Path("/proc").glob("[0-9]*/maps"):
        with suppress(OSError):  # the process has exited or belongs to another user
            if str(directory) in maps.read_text():
                return True
    return False


current = Path(globals()["site_packages"]).parent
for directory in current.parent.glob(f"{current.name.rpartition('_')[0]}_*"):
    # A .tmp suffix means that another process is still unpacking into the directory.
    if directory != current and directory.suffix != ".tmp" and not is_in_use(directory):
        shutil.rmtree(directory, ignore_errors=True)
