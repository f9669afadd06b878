"""
Run shiv, and make the executable that it builds keep root out of other users' home directories.

The executable unpacks itself into ~/.shiv before it runs the preamble, and `sudo -E` keeps HOME. A ~/.shiv that belongs
to root would break it for the owner of that home. shiv has no option for code that runs this early.
"""

from shiv import builder, cli

builder.MAIN_TEMPLATE = f"""\
import os
home = os.path.expanduser("~")
if os.geteuid() == 0 and os.path.isdir(home) and os.stat(home).st_uid != 0:
    os.environ.setdefault("SHIV_ROOT", "~root/.shiv")
{builder.MAIN_TEMPLATE}"""
cli.main()
