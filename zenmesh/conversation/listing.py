"""Finds conversations, and adds from the client's notes and files their directory and whether their work is applied.

The node gets only a hash and the base name of a directory, never its path.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

from zenmesh.client.session import Session, given
from zenmesh.client.submission import work_of
from zenmesh.client.target import StrPath
from zenmesh.client.task import Task
from zenmesh.errors import Rejected, UsageError, ZenmeshError

if TYPE_CHECKING:
    from zenmesh.results import ConversationInfo, TaskInfo

LAST = "last"
_PAGE = 50
_SEARCHED = 200  # conversations of a directory, for the one of a branch
_NAME = 128  # characters

Info = TypeVar("Info", bound="ConversationInfo")


def submit(session: Session, fields: dict[str, object]) -> dict[str, Any]:
    """Send `task/submit`, with the directory by which the conversation is found later."""
    if not ((root := fields.get("files")) and (directory := _directory_of(str(root)))):
        return session.retry("task/submit", fields)
    from zenmesh.files.borrower import origins

    try:
        task = session.retry("task/submit", fields | place_fields(directory))
    except UsageError:  # an older node does not know the fields; any other error recurs
        task = session.retry("task/submit", fields)
    origins.note_branch(task["id"], bytes.fromhex(str(root)))
    return task


def place_fields(directory: StrPath) -> dict[str, object]:
    """Return the fields that tell the node which directory a task was sent from."""
    name = os.fsencode(Path(directory).name or "/").decode(errors="replace")[:_NAME]
    return {"origin": _origin(directory), "repository": name}


def rows(session: Session, directory: StrPath | None, page: int = _PAGE) -> Iterator[ConversationInfo]:
    """Yield the conversations as the node knows them, the newest first."""
    fields = given(origin=None if directory is None else _origin(directory), limit=page)
    while True:
        found = session.retry("conversation/list", fields)
        yield from found["conversations"]
        if found["next"] is None:
            return
        fields["before"] = found["next"]


def last_in(session: Session, directory: StrPath | None) -> ConversationInfo:
    """Return the last conversation of a directory, or else of the nearest one above it in the same repository."""
    here = Path(os.path.realpath(Path(directory or ".").expanduser()))
    places = [here, *here.parents]
    top = next((number for number, place in enumerate(places) if os.path.lexists(place / ".git")), 0)
    for place in places[: top + 1]:
        for row in rows(session, place, 1):
            return row
    raise UsageError(f"there is no conversation in {here}: `zenmesh conversation list` shows all")


def last_of_branch(session: Session, directory: StrPath | None) -> ConversationInfo:
    """Return the last conversation of the branch that is checked out. If it has none, return `last_in`."""
    from zenmesh.files.borrower import switching

    last = last_in(session, directory)
    sent = last["last_turn"].get("sent_files")
    with suppress(ZenmeshError, OSError):  # the directory is no repository
        place = Path((sent and _directory_of(sent)) or directory or ".").expanduser()
        names = switching.names_of(place, switching.current_branch(place))
        for row in islice(rows(session, place), _SEARCHED):
            if _branch_of(row["last_turn"]) in names:
                return row
    return last


def turn_to_continue(session: Session, name: str, directory: StrPath | None, key: str | None = None) -> Task:
    """Return the turn that `continues=name` refers to, perhaps without its result. A repeated `key` gives the same.

    A conversation has the id of its first turn. That id refers to the first turn while all later turns failed or were
    cancelled, and otherwise to the last turn.
    """
    id_ = last_in(session, directory)["last_turn"]["id"] if name == LAST else name
    with suppress(UsageError, Rejected):  # an older node, a task's socket, or a task that is no turn
        found = show(session, id_, results=False)
        good = [turn for turn in found["turns"] if turn["state"] not in ("FAILED", "CANCELLED")]
        stays = found["turns"][0]["id"] == found["id"] and all(turn["id"] == found["id"] for turn in good)
        if name == LAST or (found["id"].startswith(name) and not stays):
            again = (turn["continues"] for turn in good if turn["key"] == key and turn["continues"])
            id_ = next(again, found["last_turn"]["id"])
        for turn in found["turns"]:
            if turn["id"].startswith(id_):
                return Task(session, turn)
    return Task(session, session.retry("task/show", {"task": id_}))


def show(session: Session, id_: str, **fields: object) -> dict[str, Any]:
    """Send `conversation/show`. Its answer also names the node's features, unless the node is older."""
    found = session.retry("conversation/show", given(conversation=id_, **fields))
    session.features = found.pop("features", ())
    return found


def with_notes(session: Session, row: Info) -> Info:
    """Add `directory`, `branch` and `applied` to a conversation's row, from this user's notes and files."""
    sent = row["last_turn"].get("sent_files")
    row["directory"] = directory = _directory_of(sent) if sent else None
    row["repository"] = row["repository"] or (directory and Path(directory).name)
    row["branch"] = _branch_of(row["last_turn"])
    row["applied"] = None if row["last_work"] is None else is_applied(session, row["last_work"])
    return row


def is_applied(session: Session, turn: TaskInfo) -> bool | None:
    """Whether the user's files have a turn's changes. None if it has nothing to apply, or that is unknown."""
    from zenmesh.files.borrower.pending import seems_applied

    with suppress(ZenmeshError):
        if (sent := turn.get("sent_files")) and (result := turn["files"]):
            return seems_applied(bytes.fromhex(sent), bytes.fromhex(result), session.chunks())
    return None


def _branch_of(turn: TaskInfo) -> str | None:
    from zenmesh.files.borrower import origins

    return origins.branch_of(work_of(turn), bytes.fromhex(turn.get("sent_files") or ""))


def _directory_of(root: str) -> str | None:
    from zenmesh.files.borrower import origins

    origin = origins.recall(bytes.fromhex(root))
    return None if origin is None else origin.directory


def _origin(directory: StrPath) -> str:
    from zenmesh.files.borrower import origins

    return origins.name_of(Path(os.path.realpath(Path(directory).expanduser()))).hex()
