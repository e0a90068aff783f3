"""The directories of `install.sh`: one for each version, and a link to the one that starts from now on.

    DATA/versions/NAME/zenmesh    a Python environment, whose files never change
    DATA/current                  a link to versions/NAME

The command in an environment names its Python by the real path. So a process keeps its version.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path


def current() -> Path | None:
    """Return the path through the link to the environment that starts now, or None if this is no such version."""
    versions = _environment().parent.parent
    link = versions.parent / "current"
    return link / "zenmesh" if versions.name == "versions" and link.is_symlink() else None


def environments() -> list[Path]:
    """Return the real paths of this environment, and of the other versions of its installation."""
    own = _environment()
    if current() is None:
        return [own]
    return [version / "zenmesh" for version in sorted(own.parent.parent.iterdir())]


def environment_of(program: str) -> Path:
    """Return the real path of the environment that has `program` in its bin/. A Python itself is a link out of it."""
    return Path(os.path.realpath(os.path.dirname(program))).parent


def _environment() -> Path:
    return environment_of(sys.executable)
