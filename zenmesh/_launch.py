"""The command line of a child process that runs one of zenmesh's modules."""

import sys
from pathlib import Path

LAUNCHER = str(Path(__file__).parents[1] / "zenmesh_launcher.py")


def command(module: str, *arguments: str) -> list[str]:
    """Return the command that runs `module` of this installation, whatever the directory and $PYTHONPATH hold."""
    return [sys.executable, "-P", LAUNCHER, module, *arguments]
