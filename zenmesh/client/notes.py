"""Store per-conversation user choices. Only choices that cannot be derived from the last turn are stored."""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from hashlib import sha256
from pathlib import Path
from typing import Any

from zenmesh.files.borrower import origins


@dataclass
class Note:
    """The stored choices for one conversation."""

    limits: dict[str, Any] = field(default_factory=dict)  # limits of the last turn sent from a chat
    named: list[str] | None = None  # project settings overridden by options, or None if unknown
    project: dict[str, Any] = field(default_factory=dict)  # the `.zenmesh.toml` settings in use
    restricted: bool = False  # whether the user's settings file applies
    to: list[str] = field(default_factory=list)  # the lenders that the user chose, which the node does not report


def recall(turn: Mapping[str, Any]) -> Note:
    """Return the stored choices for the conversation that `turn` belongs to.

    The choices are stored on the machine that sent the turns. On any other machine, the result is an empty `Note`.
    """
    with suppress(OSError, ValueError, TypeError):
        return Note(**json.loads(_file(turn).read_bytes()))
    return Note()


def remember(turn: Mapping[str, Any], note: Note) -> None:
    origins.write_note(_file(turn), json.dumps(asdict(note)).encode())


def forget(conversation: str) -> None:
    with suppress(OSError):
        _file({"id": conversation}).unlink()


def _file(turn: Mapping[str, Any]) -> Path:
    name = sha256((turn.get("conversation") or turn["id"]).encode()).hexdigest()[:32]
    return origins.state_directory() / "conversations" / name[:2] / name
