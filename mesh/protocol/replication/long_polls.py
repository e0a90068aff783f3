"""Long polls: requests that wait for the replicated state to change. Subscriptions and memory watches use them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial

from msgspec import Struct

from mesh.protocol.commands import Success
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.events import RequestWithdrawn
from mesh.protocol.outbox import Outbox
from wire.time import Instant, seconds

# Returns a request's result, and whether it contains anything new. It is called again after each change.
Read = Callable[[Instant], tuple[Mapping[str, object], bool]]


@dataclass(frozen=True, slots=True)
class _Poll:
    read: Read
    on_end: Callable[[], None] | None


class LongPolls(Service):
    """Answers each waiting request as soon as it has a new result, or when it times out."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._waiting: dict[int, _Poll] = {}
        self._unindexed: dict[int, None] = {}  # the requests to check after every change
        self._woken: dict[int, None] = {}
        self._version: int | None = None  # the replica's version when those requests were last checked

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {RequestWithdrawn: lambda notice, now, out: self._remove(notice.request_id)}

    def serve(
        self,
        request_id: int,
        read: Read,
        wait_s: float,
        now: Instant,
        out: Outbox,
        index: Callable[[], Callable[[], None]] | None = None,
    ) -> None:
        """Answer a request immediately if a new result is available. Otherwise, wait up to `wait_s` for a result.

        A waiting request is checked after every change, unless its owner keeps an index and calls `wake` for it.
        `index` then adds the request to that index, and returns a function that removes it.

        Once `max_long_polls` requests are waiting, further requests are answered immediately, so their clients fall
        back to polling.
        """
        result, is_new = read(now)
        if is_new or not wait_s or len(self._waiting) >= self._context.config.max_long_polls:
            out.reply(request_id, Success(result=result))
            return
        self._waiting[request_id] = _Poll(read, index and index())
        if index is None:
            self._unindexed[request_id] = None
        self._context.timers.set(("long poll", request_id), now + seconds(wait_s), partial(self._expire, request_id))

    def wake(self, request_id: int) -> None:
        """Check one waiting request at the end of this step."""
        self._woken[request_id] = None

    def wake_all(self) -> None:
        self._woken = dict.fromkeys(self._waiting)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        self.wake_all()  # a policy may have changed, or a term may have ended

    def end_step(self, now: Instant, out: Outbox) -> None:
        if self._unindexed and self._version != self._context.replica.version:
            self._version = self._context.replica.version
            self._woken |= self._unindexed
        if not self._woken:
            return
        woken, self._woken = self._woken, {}
        for request_id in woken:
            result, is_new = self._waiting[request_id].read(now)
            if is_new:
                self._remove(request_id)
                out.reply(request_id, Success(result=result))

    def _expire(self, request_id: int, now: Instant, out: Outbox) -> None:
        result, _ = self._waiting[request_id].read(now)
        self._remove(request_id)
        out.reply(request_id, Success(result=result))

    def _remove(self, request_id: int) -> None:
        if (poll := self._waiting.pop(request_id, None)) is None:
            return
        self._unindexed.pop(request_id, None)
        self._woken.pop(request_id, None)
        self._context.timers.cancel(("long poll", request_id))
        if poll.on_end is not None:
            poll.on_end()
