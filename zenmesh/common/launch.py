"""Build the command line and environment for a child process that runs a zenmesh module."""

import sys
from collections.abc import Mapping
from pathlib import Path

from zenmesh.common import own_files

LAUNCHER = str(Path(__file__).parents[2] / "zenmesh_launcher.py")
# Set while a worker imports its function, so that a script without a `__main__` guard cannot start nodes recursively.
IMPORTING = "ZENMESH_IMPORTING"
DRY_RUN = "ZENMESH_DRY_RUN"  # if it is set, a function agent serves `zenmesh task replay`


def command(module: str, *arguments: str) -> list[str]:
    """Return the command that runs `module` from this installation, regardless of working directory and $PYTHONPATH.

    Raises FilesChanged in a node whose source files have changed since it started.
    """
    if own_files.look():
        raise own_files.FilesChanged
    return [sys.executable, "-P", LAUNCHER, module, *arguments]


def node_environment(environment: Mapping[str, str]) -> dict[str, str]:
    """Return `environment` without the service manager's socket.

    A node that an application starts is not the service, and must not report the application as ready or stopping.
    """
    return {name: value for name, value in environment.items() if name != "NOTIFY_SOCKET"}
