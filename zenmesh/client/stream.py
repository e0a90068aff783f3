"""Reads the values that a task's agent writes with `task.write`."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Self

from zenmesh.client.session import Session
from zenmesh.common.waiting import Deadline, finishing
from zenmesh.errors import UsageError

if TYPE_CHECKING:
    from zenmesh.results import TaskEvent


@dataclass(frozen=True)
class StreamRestart:
    """The following values replace the earlier ones.

    The agent's function or one of its steps was run again, so it may repeat what it wrote before. The last values
    before this marker may be missing.
    """


@dataclass(frozen=True)
class StreamGap:
    """Values are missing here: your node has discarded an earlier attempt's values, or does not know the cursor."""


@dataclass(frozen=True)
class Waiting:
    """The task or one of its subtasks is waiting for an answer. Only `stream(waiting=True)` yields this marker."""

    question: TaskEvent
    """The open question, as `Task.wait_for_question` returns it. Pass its `id` to `Task.answer`."""


class Stream:
    """An iterator over a task's stream, as returned by `Task.stream`. As a context manager, it closes itself."""

    def __init__(
        self,
        session: Session,
        task: str,
        after: str,
        deadline: Deadline,
        fail: Callable[[], object],
        *,
        waiting: bool = False,
        cancel: Callable[[], object] | None = None,
    ) -> None:
        self.cursor = after
        """The position after the last item that was returned. Pass it to `Task.stream` as `after` to resume there."""
        self._session, self._task, self._deadline, self._fail = session, task, deadline, fail
        self._cancel = cancel
        self._items: deque[dict[str, Any]] = deque()
        self._seen: list[str] | None = [] if waiting else None  # the questions in the pages so far
        self._final_state = ""  # set with the last page
        self._is_at_question = False  # the reader has received `Waiting`, and has not asked for another item
        self._is_closed = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def __iter__(self) -> Iterator[Any]:
        return self if self._cancel is None else self._until_closed()

    def __next__(self) -> Any:
        if self._is_closed and not self._is_exhausted:
            raise UsageError("this stream is closed")
        self._is_at_question = False
        while self._needs_page():
            self._store(self._fetch())
        if not self._items:
            raise StopIteration
        return self._take()

    def close(self) -> None:
        """Stop reading. With `cancel_on_close`, also cancel the task, unless the last item was a `Waiting` marker."""
        self._is_closed = True
        if self._cancel is not None and not (self._final_state or self._is_at_question):
            finishing(self._cancel)
        self._cancel = None

    def _until_closed(self) -> Iterator[Any]:
        with self:
            while (item := next(self, self)) is not self:
                yield item

    @property
    def _is_exhausted(self) -> bool:
        return self._final_state == "DONE" and not self._items

    def _needs_page(self) -> bool:
        return not self._items and self._final_state != "DONE"

    def _fetch(self) -> dict[str, Any]:
        """Wait for the next page. This changes nothing, so that an asynchronous caller can abandon it."""
        if self._final_state:
            self._fail()
        fields: dict[str, object] = {"task": self._task, "after": self.cursor}
        if self._seen is not None:
            fields |= {"waiting": True, "seen": self._seen}
        pages = self._session.poll("task/stream", lambda: fields, self._deadline)
        return next(page for page in pages if page["items"] or page["ended"])

    def _store(self, page: dict[str, Any]) -> None:
        self._items.extend(page["items"])
        self._seen = page.get("seen", self._seen)
        self._final_state = page["state"] if page["ended"] else ""

    def _take(self) -> Any:
        item = self._items.popleft()
        self.cursor, kind = item["cursor"], item["kind"]
        if kind == "value":
            return item["value"]
        if kind == "waiting":
            self._is_at_question = True
            return Waiting(item["value"])
        return StreamRestart() if kind == "restart" else StreamGap()
