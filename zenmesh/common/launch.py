"""The command line of a child process that runs one of zenmesh's modules."""

import sys
from pathlib import Path

from zenmesh.common import own_files

LAUNCHER = str(Path(__file__).parents[2] / "zenmesh_launcher.py")


def command(module: str, *arguments: str) -> list[str]:
    """Return the command that runs `module` of this installation, whatever the directory and $PYTHONPATH hold.

    Raises FilesChanged in a node whose files are no longer those that it started from.
    """
    if own_files.look():
        raise own_files.FilesChanged
    return [sys.executable, "-P", LAUNCHER, module, *arguments]
