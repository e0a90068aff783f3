"""Symlinks the paths where the agent looks for personal files to the read-only copy that the node provides.

The history therefore contains only symlinks, and a file that the borrower stops sending is gone by the next turn.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Mapping
from pathlib import Path

from mesh.agents.acp.process import TurnFailed


def link(places: Mapping[str, str], home: str) -> None:
    """Symlink each path to its target next to the sockets, or remove the symlink if it has none.

    Raises TurnFailed.
    """
    beside = Path(os.environ.get("ZENMESH_SOCKET", "")).parent
    for place, name in places.items():
        path, target = Path(home, place), beside / name
        try:
            is_linked = path.is_symlink() and path.readlink() == target
            if is_linked and target.exists():
                continue  # a running agent would notice that the link is gone for a moment
            if is_linked or (path.is_symlink() and target.exists()):
                path.unlink()
            if target.exists():
                _set_aside(path)
                path.parent.mkdir(parents=True, exist_ok=True)
                path.symlink_to(target)
        except OSError as error:
            raise TurnFailed(f"failed to install your personal files at ~/{place}: {error.strerror}") from None


def _set_aside(path: Path) -> None:
    """Move aside whatever the agent or a setup command has put at this path."""
    if path.exists():
        aside = path.with_name(f"{path.name}.before")
        shutil.rmtree(aside, ignore_errors=True)
        path.replace(aside)
