"""Installs the borrower's personal files for the agent, as symlinks to a read-only copy provided by the node.

The agent's saved history therefore contains symlinks rather than the files themselves. If the borrower stops sending
a file, the agent cannot read it in the next turn.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Mapping
from pathlib import Path

from lending.coding.acp.process import TurnFailed


def link(places: Mapping[str, str], home: str) -> None:
    """Create symlinks in the agent's `home` to the borrower's personal files. Raises TurnFailed.

    `places` maps each symlink's path, relative to `home`, to its target, relative to the task socket's directory. If
    a target no longer exists, its symlink is removed.
    """
    beside = Path(os.environ.get("ZENMESH_SOCKET", "")).parent
    for place, name in places.items():
        path, target = Path(home, place), beside / name
        try:
            is_linked = path.is_symlink() and path.readlink() == target
            if is_linked and target.exists():
                continue  # do not recreate the symlink: a running agent would notice its brief absence
            if is_linked or (path.is_symlink() and target.exists()):
                path.unlink()
            if target.exists():
                _set_aside(path)
                path.parent.mkdir(parents=True, exist_ok=True)
                path.symlink_to(target)
        except OSError as error:
            raise TurnFailed(f"failed to install your personal files at ~/{place}: {error.strerror}") from None


def _set_aside(path: Path) -> None:
    """If `path` exists, rename it with the suffix `.before` to make room for a symlink."""
    if path.exists():
        aside = path.with_name(f"{path.name}.before")
        shutil.rmtree(aside, ignore_errors=True)
        path.replace(aside)
