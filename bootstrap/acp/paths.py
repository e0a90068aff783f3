"""Checks the paths that an editor is told. It opens them, so none may lead out of the session's directory."""

from __future__ import annotations

import os
from pathlib import Path

from mesh.protocol.task_events import escaped
from zenmesh.files.paths import in_git


def local_path(directory: Path, named: str) -> str | None:
    """Return the absolute path for one that a lender named. None: it is no valid path of a file in `directory`."""
    if not named or escaped(named) != named or "\n" in named or os.path.isabs(named) or ".." in named.split("/"):
        return None
    path = directory / named
    inner = inside(directory, path)
    return None if inner in (None, ".") or in_git(os.fsencode(inner or "")) else str(path)


def inside(directory: Path, path: Path) -> str | None:
    """Resolve `path`, and return it relative to `directory`. Return None if it is outside."""
    real, top = Path(os.path.realpath(path)), os.path.realpath(directory)
    return str(real.relative_to(top)) if real.is_relative_to(top) else None
