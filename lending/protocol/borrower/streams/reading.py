"""Serves a task's stream to its readers, one page for each `task/stream` request.

A `waiting` marker is not stored. It is derived from the open questions whenever a page reaches the end of the stream.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from functools import partial
from itertools import islice

import msgspec
from msgspec import Raw

from lending.protocol.borrower.api.replies import Answers, Refused, refusable
from lending.protocol.borrower.questions.rows import question_row
from lending.protocol.borrower.records.live import event_rows
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Line, Task
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.borrower.streams.log import Item, StreamLog
from lending.protocol.commands.task_commands import TaskStream
from lending.protocol.common.task_events import encode
from mesh.protocol.commands import FailureKind, Success
from mesh.protocol.effects import Reply
from mesh.protocol.outbox import Outbox
from wire.time import SECOND, Instant
from zenmesh import results
from zenmesh.agent_contract import MAX_WRITE
from zenmesh.codes import plain

PAGE_ITEMS = 2000

Seen = Collection[str] | None  # the questions that a reader has received; None if it wants no `waiting` markers


class StreamPages:
    """Reads the streams of this node's tasks."""

    def __init__(self, store: TaskStore, tasks: Tasks, answers: Answers) -> None:
        self._store = store
        self._tasks = tasks
        self._answers = answers

    def find(self, id_: str) -> Task:
        """Return a task that can have a stream. Raises Refused."""
        task = self._answers.whole(self._answers.find(id_))
        if task.comparison:
            why = "a best-of task has no stream: read the stream of one of its attempts"
            raise Refused(FailureKind.REJECTED, why)
        return task

    def read(self, request_id: int, operation: TaskStream, now: Instant, out: Outbox) -> None:
        """Reply with the items after a cursor, as soon as there are any. Only the task's end waits for the disk."""
        task, seen = self.find(operation.task), dict.fromkeys(operation.seen) if operation.waiting else None

        @refusable
        def answer(request_id: int, after: str, then: Instant, late: Outbox) -> None:
            page = self.page(task, after, seen)[0]
            if task.ended:
                self._store.commit(then, late)
            late.add(Reply(request_id=request_id, outcome=Success(result=page)))

        reply, has_news = (
            partial(answer, request_id, operation.after),
            partial(self.has_news, task, operation.after, seen),
        )
        self._tasks.waiters.add(request_id, [task], now + operation.wait_s * SECOND, reply, now, out, has_news)

    def has_news(self, task: Task, after: str, seen: Seen) -> bool:
        """Return True if an active task's next page has an item."""
        if seen is not None and any(name not in seen for name in self._questions(task)):
            return True
        try:
            return any(self._store.live(task).stream.read(after))
        except ValueError:
            return True

    def page(self, task: Task, after: str, seen: Seen) -> tuple[results.StreamPage, int]:
        """Return the items after a cursor, and the size of their values. Raises Refused."""
        self._answers.check_outcome(task)
        log = StreamLog(task.lines) if task.ended else self._store.live(task).stream
        items = iter([Item("gap", "")]) if task.ended and after and not log else log.read(after)
        rows: list[results.StreamItem] = []
        told: list[str] = []
        if seen is not None:
            questions = self._questions(task)
            told = [name for name in questions if name in seen]
            items = _with_markers(
                items, after, {name: row for name, row in questions.items() if name not in seen}, told
            )
        size = 0
        try:
            for item in islice(items, PAGE_ITEMS):
                rows.append({"kind": item.kind, "value": Raw(item.json), "cursor": item.cursor})
                if (size := size + len(item.json)) > MAX_WRITE:
                    break
        except ValueError as error:
            raise Refused(FailureKind.USAGE, f"{after} is not a cursor of this stream: {error}") from None
        ended = task.ended and not any(items)
        page: results.StreamPage = {"id": task.id, "items": rows, "ended": ended, "state": task.state.value}
        if seen is not None:
            page["seen"] = told
        if not ended and (size > MAX_WRITE or len(rows) == PAGE_ITEMS):
            page["more"] = True
        return page, size

    def _questions(self, task: Task) -> dict[str, Callable[[], results.TaskEvent]]:
        """Return a function that formats each open question of a task and its subtasks, by a name that is unique."""
        if task.ended:
            return {}
        found: dict[str, Callable[[], results.TaskEvent]] = {
            one.id: partial(question_row, one) for one in self._tasks.questions.answerable(task.id)
        }
        if (asked := self._store.question(task)) is not None:  # a later attempt may reuse its ID
            line = Line(self._store.live(task).question_seq, *encode(asked))
            found[str(line.seq)] = lambda: next(event_rows([line]))
        return found


def _with_markers(
    items: Iterator[Item], cursor: str, questions: dict[str, Callable[[], results.TaskEvent]], told: list[str]
) -> Iterator[Item]:
    """Yield `items`, and then a marker for each question. A question is added to `told` when its marker is taken."""
    for item in items:
        cursor = item.cursor
        yield item
    for name, row in questions.items():
        told.append(name)
        yield Item("waiting", cursor, msgspec.json.encode(row(), enc_hook=plain))
