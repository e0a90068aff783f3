"""Reads the values that a task's agent writes with `task.write`."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Self

from zenmesh.client.session import Session
from zenmesh.common.waiting import Deadline


@dataclass(frozen=True)
class StreamRestart:
    """The following values replace the earlier ones.

    The agent's function or one of its steps was run again, so it may repeat what it wrote before. The last values
    before this marker may be missing.
    """


@dataclass(frozen=True)
class StreamGap:
    """Values are missing here: your node has discarded an earlier attempt's values, or does not know the cursor."""


class Stream:
    """An iterator over a task's stream, as returned by `Task.stream`."""

    def __init__(
        self, session: Session, task: str, after: str, deadline: Deadline, fail: Callable[[], object]
    ) -> None:
        self.cursor = after
        """The position after the last item that was returned. Pass it to `Task.stream` as `after` to resume there."""
        self._session, self._task, self._deadline, self._fail = session, task, deadline, fail
        self._items: deque[dict[str, Any]] = deque()
        self._final_state = ""  # set with the last page

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        while self._needs_page():
            self._store(self._fetch())
        if not self._items:
            raise StopIteration
        return self._take()

    def _needs_page(self) -> bool:
        return not self._items and self._final_state != "DONE"

    def _fetch(self) -> dict[str, Any]:
        """Wait for the next page. This changes nothing, so that an asynchronous caller can abandon it."""
        if self._final_state:
            self._fail()
        fields = {"task": self._task, "after": self.cursor}
        pages = self._session.poll("task/stream", lambda: fields, self._deadline)
        return next(page for page in pages if page["items"] or page["ended"])

    def _store(self, page: dict[str, Any]) -> None:
        self._items.extend(page["items"])
        self._final_state = page["state"] if page["ended"] else ""

    def _take(self) -> Any:
        item = self._items.popleft()
        self.cursor = item["cursor"]
        if item["kind"] == "value":
            return item["value"]
        return StreamRestart() if item["kind"] == "restart" else StreamGap()
