"""Helpers for listing and answering the questions that workers ask with `task.ask`."""

from __future__ import annotations

import heapq
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any, cast

from zenmesh.client.paging import read_rows
from zenmesh.client.session import Session, without_none
from zenmesh.common.waiting import Deadline

if TYPE_CHECKING:
    from zenmesh.results import OpenQuestion, TaskEvent, TaskTree

NO_VALUE: Any = ...  # the default of `value`, because None is a valid answer
_PAGE = 200
_POLL_S = 0.25


def open_questions(
    session: Session, task: str | None = None, shared: bool | None = None, *, for_callers: bool = False
) -> Iterator[OpenQuestion]:
    """Return the open questions of all tasks, or of one task and its subtasks, oldest first."""
    fields = without_none(task=task, shared=shared, limit=_PAGE, for_callers=for_callers or None)
    lists = (read_rows(session, "question/list", scope, "questions") for scope in session.scopes(fields))
    return heapq.merge(*lists, key=lambda question: question["asked_ms"])


def first_question(events: Sequence[TaskEvent], tree: TaskTree) -> str | None:
    """Return the ID of a task's first question, or None if that is uncertain. Read `events` before `tree`.

    A 0.11 leader of the shared tasks would apply an answer without an ID to any open question, so it needs this ID.
    """
    first = next((event["id"] for event in events if event["kind"] == "question"), None)
    is_closed = any(event["kind"] == "answered" and event["id"] == first for event in events)
    # Only the tree has the questions of earlier runs.
    is_alone = not tree["truncated"] and sum(entry["kind"] == "question" for entry in tree["entries"]) == 1
    return first if is_closed or is_alone else None


def wait_for_question(session: Session, timeout: float | None, shared: bool | None) -> OpenQuestion:
    """Return the oldest open question, once there is one. Raises WaitTimeout."""
    deadline, fields = Deadline(timeout, "no question was asked"), without_none(shared=shared, limit=1)
    while True:
        pages = (session.retry("question/list", scope, deadline) for scope in session.scopes(fields))
        if found := [question for page in pages for question in page["questions"]]:
            return cast("OpenQuestion", min(found, key=lambda question: question["asked_ms"]))
        deadline.pause(_POLL_S)
