"""Stores each editor session's conversation ID and options under `$XDG_STATE_HOME`.

Sessions have their own IDs because an editor needs a session ID before the first turn has created a conversation. For
a conversation that was started by another client, the session ID is the conversation ID.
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
    """The stored state of one editor session.

    `turn` is the ID of the last turn that the session sent. `chosen` contains the option values that the user has
    selected since that turn was sent.
    """

    conversation: str | None = None
    chosen: dict[str, str] = field(default_factory=dict)
    turn: str | None = None


def recall(session: str) -> Note:
    """Load a session's stored state. Raises UsageError."""
    if not re.fullmatch(r"[0-9a-f]{32}", session):
        raise UsageError("invalid zenmesh session ID")
    with suppress(OSError, msgspec.MsgspecError):
        return msgspec.json.decode(_path(session).read_bytes(), type=Note)
    return Note(session)


def remember(session: str, note: Note) -> None:
    """Save a session's state.

    Failures are ignored, because the session can still be loaded by its conversation ID.
    """
    origins.write_note(_path(session), msgspec.json.encode(note))
    if note.conversation not in (None, session):
        origins.write_note(_path(f"{note.conversation}.session"), session.encode())


def session_of(conversation: str) -> str:
    """Return the editor's session ID for a conversation."""
    with suppress(OSError, ValueError):
        return _path(f"{conversation}.session").read_text()
    return conversation


def _path(name: str) -> Path:
    return origins.state_directory() / "editor-sessions" / name
