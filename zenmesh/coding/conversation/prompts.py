"""The chat's prompt history: one file per directory, with one JSON string per line."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path

from zenmesh.client.session import Session
from zenmesh.errors import UsageError
from zenmesh.files.borrower import origins

_BEGINNING = 1000  # prompts are matched by this many leading characters, since the node truncates long ones


def file_of(directory: Path) -> Path:
    """Return the history file for chats in `directory`."""
    return _folder() / origins.name_of(directory).hex()


def typed_in(session: Session, conversation: str) -> set[str]:
    """Return a conversation's prompts, including steering messages and answers to the agent's questions."""
    if not _folder().is_dir():
        return set()
    with suppress(UsageError):  # the task is unknown or not part of a conversation
        return set(map(_beginning, _texts(session, conversation)))
    return set()


def forget(typed: Collection[str]) -> list[str]:
    """Remove the given prompts, as returned by `typed_in`, from all history files.

    Return a warning for each file that could not be updated.
    """
    warnings = []
    for file in sorted(_folder().glob("*")) if typed else ():
        with suppress(OSError):  # the file was just deleted
            lines = file.read_bytes().splitlines(keepends=True)
            if len(kept := [line for line in lines if _text_of(line) not in typed]) < len(lines):
                origins.write_note(file, b"".join(kept))
                if any(_text_of(line) in typed for line in file.read_bytes().splitlines()):
                    warnings.append(f"failed to remove the prompts from the chat history: cannot replace {file}")
    return warnings


def _texts(session: Session, conversation: str) -> Iterator[str]:
    for turn in session.retry("conversation/show", {"conversation": conversation})["turns"]:
        yield turn["prompt"]
        events = session.retry("task/events", {"task": turn["id"], "typed": True, "wait_s": 0})["events"]
        yield from (event["text"] for event in events if event["kind"] in ("said", "answered"))


def _text_of(line: bytes) -> str | None:
    with suppress(ValueError):
        return _beginning(str(json.loads(line)))
    return None


def _beginning(text: str) -> str:
    return text.strip()[:_BEGINNING]


def _folder() -> Path:
    return origins.state_directory() / "prompts"
