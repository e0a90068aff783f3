"""The directory layout that `install.sh` creates: one directory per version, and a symlink to the current one.

    DATA/versions/NAME/zenmesh    a Python environment, whose files never change
    DATA/current                  a symlink to versions/NAME

Each environment's `zenmesh` command refers to its interpreter by the real path, so switching the symlink does not
affect running processes.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path


def current() -> Path | None:
    """Return the path of the active Python environment, as reached through the `current` symlink.

    Returns None if zenmesh was not installed by `install.sh`.
    """
    versions = _environment().parent.parent
    link = versions.parent / "current"
    return link / "zenmesh" if versions.name == "versions" and link.is_symlink() else None


def environments() -> list[Path]:
    """Return the real paths of the Python environments of all zenmesh versions in this installation.

    If zenmesh was not installed by `install.sh`, only the current environment is returned.
    """
    own = _environment()
    if current() is None:
        return [own]
    return [version / "zenmesh" for version in sorted(own.parent.parent.iterdir())]


def environment_of(program: str) -> Path:
    """Return the real path of the Python environment whose bin/ directory contains `program`.

    If `program` is itself a symlink, that symlink is not followed.
    """
    return Path(os.path.realpath(os.path.dirname(program))).parent


def _environment() -> Path:
    return environment_of(sys.executable)
