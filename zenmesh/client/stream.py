"""Reads the values that a task's agent writes with `task.write`."""

from __future__ import annotations

import os
import weakref
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Self

from zenmesh.client.session import Session
from zenmesh.client.stream_group import Member, group_of
from zenmesh.common.waiting import Deadline, Signal, finishing, wait_for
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
        shared: bool = False,
        waiting: bool = False,
        cancel: Callable[[], object] | None = None,
        on_question: Callable[[TaskEvent], None] = lambda question: None,
    ) -> None:
        self.cursor = after
        """The position after the last item that was returned. Pass it to `Task.stream` as `after` to resume there."""
        self._session, self._task, self._deadline, self._fail = session, task, deadline, fail
        self._cancel = cancel
        self._on_question = on_question
        self._shared = shared
        self._member: Member | None = None
        self._leave: Callable[[], object] = lambda: None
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
        self._leave()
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
        """Wait for the next page. An asynchronous caller can abandon the wait without losing an item."""
        if self._final_state:
            self._fail()
        fields: dict[str, object] = {"task": self._task, "after": self.cursor}
        if self._seen is not None:
            fields |= {"waiting": True, "seen": self._seen}
        group = group_of(self._session, self._shared)
        if self._member is None and self._deadline.left_s and (member := group.join(self._session, fields)):
            self._member, self._leave = member, weakref.finalize(self, member.leave)
        if (page := self._fetch_from_group()) is not None:
            return page
        pages = self._session.poll("task/stream", lambda: fields, self._deadline)
        with group.reading_alone():
            return next(page for page in pages if page["items"] or page["ended"])

    def _fetch_from_group(self) -> dict[str, Any] | None:
        """Wait for the group's next page. At the deadline, or if the group provides no more, leave it instead."""
        if (member := self._member) is None:
            return None
        if member.pid == os.getpid():
            member.waiter = None, (news := Signal()).set
            if not member.has_news:
                wait_for(news, self._deadline.left_s)
            if member.pages:
                return member.pages.popleft()
        self._leave()
        self._member = None
        return None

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
            self._on_question(item["value"])
            return Waiting(item["value"])
        return StreamRestart() if kind == "restart" else StreamGap()
