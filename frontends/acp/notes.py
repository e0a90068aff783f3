"""Remembers the conversation and the options of each session, below `$XDG_STATE_HOME`.

An editor needs a session id before the first turn has given the conversation an id. For a conversation that began
elsewhere, the session id is the conversation's id.
"""

from __future__ import annotations

import re
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from zenmesh import UsageError
from zenmesh.files.borrower import origins


@dataclass(slots=True)
class Note:
    """The stored state of one session. `chosen` has its option values, as chosen after `turn` was sent."""

    conversation: str | None = None
    chosen: dict[str, str] = field(default_factory=dict)
    turn: str | None = None


def recall(session: str) -> Note:
    """Return the note of a session. Raises UsageError."""
    if not re.fullmatch(r"[0-9a-f]{32}", session):
        raise UsageError("zenmesh has no session with this id")
    with suppress(OSError, msgspec.MsgspecError):
        return msgspec.json.decode(_path(session).read_bytes(), type=Note)
    return Note(session)


def remember(session: str, note: Note) -> None:
    """Write the note. If that fails, the session is found under the id of its conversation."""
    origins.write_note(_path(session), msgspec.json.encode(note))
    if note.conversation not in (None, session):
        origins.write_note(_path(f"{note.conversation}.session"), session.encode())


def session_of(conversation: str) -> str:
    """Return the id under which an editor knows a conversation."""
    with suppress(OSError, ValueError):
        return _path(f"{conversation}.session").read_text()
    return conversation


def _path(name: str) -> Path:
    return origins.state_directory() / "editor-sessions" / name
