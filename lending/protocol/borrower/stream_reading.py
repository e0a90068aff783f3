"""Serves a task's stream to its readers, one page for each `task/stream` request."""

from __future__ import annotations

from itertools import islice

from msgspec import Raw

from lending.protocol.borrower.answers import Answers, Refused, refusable
from lending.protocol.borrower.store import TaskStore
from lending.protocol.borrower.stream_log import Item, StreamLog
from lending.protocol.borrower.task import Task
from lending.protocol.borrower.tasks import Tasks
from lending.protocol.commands import TaskStream
from lending.protocol.streams import MAX_WRITE
from mesh.protocol.commands import FailureKind, Success
from mesh.protocol.effects import Reply
from mesh.protocol.outbox import Outbox
from wire.time import SECOND, Instant
from zenmesh import results

PAGE_ITEMS = 2000


def read_stream(
    store: TaskStore,
    tasks: Tasks,
    answers: Answers,
    request_id: int,
    operation: TaskStream,
    now: Instant,
    out: Outbox,
) -> None:
    """Reply with the items after a cursor, as soon as there are any. Only the task's end waits for the disk."""
    task = answers.whole(answers.find(operation.task))
    if task.comparison:
        raise Refused(FailureKind.REJECTED, "a best-of task has no stream: read the stream of one of its attempts")

    def has_news() -> bool:
        try:
            return any(store.live(task).stream.read(operation.after))
        except ValueError:
            return True

    @refusable
    def answer(request_id: int, after: str, then: Instant, late: Outbox) -> None:
        page = _page(task, StreamLog(task.lines) if task.ended else store.live(task).stream, after)
        if task.ended:
            store.commit(then, late)
        late.add(Reply(request_id=request_id, outcome=Success(result=page)))

    def reply(then: Instant, late: Outbox) -> None:
        answer(request_id, operation.after, then, late)

    tasks.waiters.add(request_id, [task], now + operation.wait_s * SECOND, reply, now, out, has_news)


def _page(task: Task, log: StreamLog, after: str) -> results.StreamPage:
    items = iter([Item("gap", "")]) if task.ended and after and not log else log.read(after)
    rows: list[results.StreamItem] = []
    size = 0
    try:
        for item in islice(items, PAGE_ITEMS):
            rows.append({"kind": item.kind, "value": Raw(item.json), "cursor": item.cursor})
            if (size := size + len(item.json)) > MAX_WRITE:
                break
    except ValueError as error:
        raise Refused(FailureKind.USAGE, f"{after} is not a cursor of this stream: {error}") from None
    return {"id": task.id, "items": rows, "ended": task.ended and not any(items), "state": task.state.value}
