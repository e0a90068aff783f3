"""Look up conversations, and add what only the client knows: their directory and whether their changes are applied.

The node receives only a directory's hash and base name, never its path.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

from zenmesh.client.paging import read_rows
from zenmesh.client.session import Session, without_none
from zenmesh.client.submission import apply_id_of, directory_of, origin_of
from zenmesh.client.target import StrPath
from zenmesh.client.task import Task
from zenmesh.errors import Rejected, UsageError, ZenmeshError

if TYPE_CHECKING:
    from zenmesh.results import ConversationInfo, TaskInfo

LAST = "last"
_PAGE = 50
_SEARCHED = 200  # conversations to search when looking for one on the current branch

Info = TypeVar("Info", bound="ConversationInfo")


def rows(session: Session, directory: StrPath | None, page: int = _PAGE) -> Iterator[ConversationInfo]:
    """Yield the conversations as reported by the node, newest first."""
    fields = without_none(origin=None if directory is None else origin_of(directory), limit=page)
    return read_rows(session, "conversation/list", fields, "conversations", "before")


def last_in(session: Session, directory: StrPath | None) -> ConversationInfo:
    """Return the latest conversation in a directory.

    If the directory has none, its parent directories in the same repository are tried, nearest first.
    """
    here = Path(os.path.realpath(Path(directory or ".").expanduser()))
    places = [here, *here.parents]
    top = next((number for number, place in enumerate(places) if os.path.lexists(place / ".git")), 0)
    for place in places[: top + 1]:
        for row in rows(session, place, 1):
            return row
    raise UsageError(f"no conversation found in {here}: run `zenmesh conversation list` to see all conversations")


def last_of_branch(session: Session, directory: StrPath | None) -> ConversationInfo:
    """Return the latest conversation on the current git branch, falling back to `last_in`."""
    from zenmesh.files.borrower import switching

    last = last_in(session, directory)
    sent = last["last_turn"].get("sent_files")
    with suppress(ZenmeshError, OSError):  # the directory is not a repository
        place = Path((sent and directory_of(sent)) or directory or ".").expanduser()
        names = switching.names_of(place, switching.current_branch(place))
        for row in islice(rows(session, place), _SEARCHED):
            if branch_of(row["last_turn"]) in names:
                return row
    return last


def turn_to_continue(session: Session, name: str, directory: StrPath | None, key: str | None = None) -> Task:
    """Return the turn that a task submitted with `continues=name` should follow.

    If `name` is a conversation ID, the result is the conversation's last turn. However, a conversation's ID is also
    the ID of its first turn. If all later turns failed or were cancelled, the first turn is returned.

    Retrying with the same idempotency `key` returns the same turn. The returned `Task` may not have its result
    loaded.
    """
    id_ = last_in(session, directory)["last_turn"]["id"] if name == LAST else name
    with suppress(UsageError, Rejected):  # a task socket, or a task outside any conversation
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
    """Send a `conversation/show` request, and return the conversation."""
    found = session.retry("conversation/show", without_none(conversation=id_, **fields))
    found.pop("features", None)  # they describe the node
    return found


def with_notes(session: Session, row: Info) -> Info:
    """Add `directory`, `branch` and `applied` to a conversation's row, using the client's local state and files."""
    sent = row["last_turn"].get("sent_files")
    row["directory"] = directory = directory_of(sent) if sent else None
    row["repository"] = row["repository"] or (directory and Path(directory).name)
    row["branch"] = branch_of(row["last_turn"])
    row["applied"] = None if row["last_work"] is None else is_applied(session, row["last_work"])
    return row


def is_applied(session: Session, turn: TaskInfo) -> bool | None:
    """Return whether a turn's changes have been applied to the user's files.

    Return None if the turn has no changes, or if this cannot be determined.
    """
    from zenmesh.files.borrower.pending import seems_applied

    with suppress(ZenmeshError):
        if (sent := turn.get("sent_files")) and (result := turn["files"]):
            return seems_applied(bytes.fromhex(sent), bytes.fromhex(result), session.chunks())
    return None


def branch_of(turn: TaskInfo) -> str | None:
    from zenmesh.files.borrower import origins

    return origins.branch_of(apply_id_of(turn), bytes.fromhex(turn.get("sent_files") or ""))
