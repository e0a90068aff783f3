"""Build the command line for a child process that runs a zenmesh module."""

import sys
from pathlib import Path

from zenmesh.common import own_files

LAUNCHER = str(Path(__file__).parents[2] / "zenmesh_launcher.py")
# Set while a worker imports its function, so that a script without a `__main__` guard cannot start nodes recursively.
IMPORTING = "ZENMESH_IMPORTING"


def command(module: str, *arguments: str) -> list[str]:
    """Return the command that runs `module` from this installation, regardless of working directory and $PYTHONPATH.

    Raises FilesChanged in a node whose source files have changed since it started.
    """
    if own_files.look():
        raise own_files.FilesChanged
    return [sys.executable, "-P", LAUNCHER, module, *arguments]
