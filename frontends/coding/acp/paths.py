"""Validates paths before they are sent to an editor.

The editor opens these paths, so they must be inside the session's directory.
"""

from __future__ import annotations

import os
from pathlib import Path

from lending.protocol.common.task_events import escaped
from zenmesh.files.trees.paths import in_git


def local_path(directory: Path, named: str) -> str | None:
    """Convert a relative path from a lender to an absolute path.

    Return None if it is invalid or outside `directory`.
    """
    if not named or escaped(named) != named or "\n" in named or os.path.isabs(named) or ".." in named.split("/"):
        return None
    path = directory / named
    inner = inside(directory, path)
    return None if inner in (None, ".") or in_git(os.fsencode(inner or "")) else str(path)


def inside(directory: Path, path: Path) -> str | None:
    """Resolve `path`, and return it relative to `directory`. Return None if it is outside."""
    real, top = Path(os.path.realpath(path)), os.path.realpath(directory)
    return str(real.relative_to(top)) if real.is_relative_to(top) else None
