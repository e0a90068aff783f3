"""One page of `task list`, which merges this node's own tasks with the fleet's shared tasks."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, TypedDict

from frontends.cli.asking import warn
from zenmesh import NoQuorum, UsageError
from zenmesh.client.session import Session, without_none
from zenmesh.results import TaskInfo

_END = 0  # the cursor of a list that has no more pages


class TaskPage(TypedDict):
    """The newest tasks that match the filters."""

    tasks: list[TaskInfo]
    """The matching tasks, newest last."""
    next: int | str | None
    """The value of `--before` for older tasks; null on the last page. A string if it covers shared tasks too."""


def read_page(session: Session, fields: Mapping[str, Any], before: str | None) -> TaskPage:
    """Return the page at the cursor `before`, which has a position for each kind of task. Raises UsageError."""
    scopes = session.scopes(fields)
    positions = (before or "").split(":")
    if len(positions) > len(scopes) or not re.fullmatch(r"[0-9:]*", before or ""):
        raise UsageError(
            f"--before {before}: expected the value that the previous page printed, with the same filters"
        )
    cursors = [int(text) if text else None for text in (*positions, "")][: len(scopes)]

    def read(index: int, **more: object) -> dict[str, Any]:
        try:
            return session.call("task/list", {**scopes[index], **without_none(before=cursors[index]), **more})
        except NoQuorum:
            if index:
                warn("to list only this node's own tasks, add --no-shared")
            raise

    pages = [read(index) for index in range(len(scopes))]
    if len(pages) == 1:
        return TaskPage(tasks=pages[0]["tasks"], next=pages[0]["next"])
    rests, tasks = [list(page["tasks"]) for page in pages], list[TaskInfo]()
    while any(rests) and len(tasks) != fields.get("limit"):
        tasks.append(max(filter(None, rests), key=lambda rest: rest[-1]["submitted_ms"]).pop())
    for index, (page, rest) in enumerate(zip(pages, rests, strict=True)):
        if not rest:
            cursors[index] = page["next"] or _END
        elif shown := len(page["tasks"]) - len(rest):
            cursors[index] = read(index, limit=shown, results=False)["next"] or _END
    is_last = all(cursor == _END for cursor in cursors)
    joined = ":".join("" if cursor is None else str(cursor) for cursor in cursors)
    return TaskPage(tasks=tasks[::-1], next=None if is_last else joined)
