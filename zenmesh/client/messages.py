"""Publishing messages, and subscribing to them by topic."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple, Self

from zenmesh.client.session import POLL_S, Session, encode, without_none
from zenmesh.common.message_limits import MAX_MESSAGE, MAX_REQUEST, too_large
from zenmesh.common.waiting import Deadline, call_back
from zenmesh.errors import MessagesMissed, UsageError

_SAVE_S = 1  # how often `on_cursor` learns that the position has moved past messages on other topics


class _MessageFields(NamedTuple):
    topic: str
    """The topic on which it was published."""
    value: Any
    """The JSON value."""
    swarm: str
    """The name of the swarm that published it."""
    cursor: str
    """Pass this to `subscribe` to resume after this message."""


class Message(_MessageFields):
    """A message that a subscription received: a named tuple of `topic`, `value`, `swarm` and `cursor`."""

    _id = ""  # not an item of the tuple, because programs unpack its four items

    @property
    def id(self) -> str:
        """The message's unique ID, which is the same on every node. Use it as the `key` of a task."""
        return self._id


class Subscription:
    """An iterator over published messages, returned by `Client.subscribe`. Use it from one thread at a time.

    Iteration waits for the next message, and continues if the node restarts. It can also be continued after it has
    raised `MessagesMissed` or `WaitTimeout`. Leaving a `with` block closes the subscription.
    """

    def __init__(
        self,
        session: Session,
        prefix: str,
        cursor: str | None,
        replay: bool,
        timeout: float | None,
        on_gap: Callable[[MessagesMissed], object] | None,
        on_cursor: Callable[[str], object] | None = None,
    ) -> None:
        self._session = session
        self._prefix = prefix
        self._timeout = timeout
        self._on_gap = on_gap
        self._on_cursor = on_cursor
        self._saved = cursor
        self._closed = False
        page = session.retry("messages/read", without_none(prefix=prefix, cursor=cursor, replay=replay))
        self._items: deque[dict[str, Any]] = deque(page["items"])
        self._page_end: str = page["cursor"]
        self._cursor: str = cursor or page["start"]

    @property
    def cursor(self) -> str:
        """The position after the last message or gap that was returned. Pass it to `subscribe` to resume there."""
        return self._cursor if self._items else self._page_end

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()
        if not any(error):
            self._save()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Message:
        pages = self._pages()
        while not self._closed:
            self._save()
            if not self._items:
                self._store(next(pages))
            elif isinstance(item := self._take(), Message):
                return item
            else:
                self._report(item)
        raise StopIteration

    def close(self) -> None:
        """End the iteration. The node keeps no state for a subscription, so this sends no request."""
        self._closed = True

    def _save(self) -> None:
        """Pass the position to `on_cursor` if it has changed. The caller has processed everything before it."""
        if self._on_cursor is not None and (cursor := self.cursor) != self._saved:
            call_back(self._on_cursor, cursor, in_loop=True)
            self._saved = cursor

    def _pages(self) -> Iterator[dict[str, Any]]:
        """Return an iterator over the next pages of messages, starting after the last page that was buffered.

        Fetching a page does not modify the subscription, so cancelling a fetch loses no messages.
        """
        fields = {"prefix": self._prefix, "cursor": self._page_end}
        deadline = Deadline(self._timeout, "no message arrived")
        wait_s = POLL_S if self._on_cursor is None else _SAVE_S
        return self._session.follow("messages/read", fields, deadline, lambda page: bool(page["items"]), wait_s)

    def _store(self, page: dict[str, Any]) -> None:
        self._cursor, self._page_end = self._page_end, page["cursor"]
        self._items.extend(page["items"])

    def _take(self) -> Message | MessagesMissed:
        item = self._items.popleft()
        self._cursor = item["cursor"]
        if item["kind"] == "message":
            message = Message(item["topic"], item["value"], item["swarm"], item["cursor"])
            message._id = item["id"]
            return message
        return MessagesMissed(item["swarm"], item["missed"], item["cursor"])

    def _report(self, gap: MessagesMissed) -> None:
        if self._on_gap is None:
            raise gap
        call_back(self._on_gap, gap, in_loop=True)


def publish(session: Session, topic: str, values: Iterable[object], replicated: bool) -> None:
    """Publish `values` in as few requests as possible. If any value is invalid, nothing is published."""
    for part in list(_split(list(values))):
        session.call("messages/publish-many", {"topic": topic, "values": part, "replicated": replicated})


def _split(values: list[object]) -> Iterator[list[object]]:
    """Split `values` into consecutive groups that each fit in one request. Raises UsageError."""
    if values and len(encode(values)) <= MAX_REQUEST:  # the node checks each message's size
        yield values
        return
    start = total = 0
    for index, size in enumerate(len(encode(value)) for value in values):
        if size > MAX_MESSAGE:
            raise UsageError(too_large(size))
        total += size + len(", ")
        if total > MAX_REQUEST:
            yield values[start:index]
            start, total = index, size + len(", ")
    if values:
        yield values[start:]
