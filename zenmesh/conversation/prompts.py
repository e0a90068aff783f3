"""The files with the prompts that the user has typed in chats: one for each directory, with a JSON text a line."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path

from zenmesh.client.session import Session
from zenmesh.errors import UsageError
from zenmesh.files.borrower import origins

_BEGINNING = 1000  # characters by which a prompt is recognised, since the node keeps only a part of a long one


def file_of(directory: Path) -> Path:
    """Return the file of the chats in `directory`."""
    return _folder() / origins.name_of(directory).hex()


def typed_in(session: Session, conversation: str) -> set[str]:
    """Return the prompts of a conversation, with the words that steered its turns and answered their questions."""
    if not _folder().is_dir():
        return set()
    with suppress(UsageError):  # it is a task outside of any conversation, or unknown
        return set(map(_beginning, _texts(session, conversation)))
    return set()


def forget(typed: Collection[str]) -> list[str]:
    """Remove the result of `typed_in` from all files. Return a warning for each file that still has a part of it."""
    warnings = []
    for file in sorted(_folder().glob("*")) if typed else ():
        with suppress(OSError):  # it has just gone
            lines = file.read_bytes().splitlines(keepends=True)
            if len(kept := [line for line in lines if _text_of(line) not in typed]) < len(lines):
                origins.write_note(file, b"".join(kept))
                if any(_text_of(line) in typed for line in file.read_bytes().splitlines()):
                    warnings.append(f"the chat's history keeps its prompts, because {file} cannot be replaced")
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
