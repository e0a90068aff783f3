"""Long polls: requests that wait for the replicated state to change. Subscriptions and memory watches use them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial

from mesh.protocol.commands import Success
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import Service
from mesh.protocol.outbox import Outbox
from wire.time import Instant, seconds

# Returns a request's result, and whether it contains anything new. It is called again after each change.
Read = Callable[[Instant], tuple[Mapping[str, object], bool]]


class LongPolls(Service):
    """Answers each waiting request as soon as it has a new result, or when it times out."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._waiting: dict[int, Read] = {}
        self._version: int | None = None  # the replica's version when the waiting requests were last checked

    def serve(self, request_id: int, read: Read, wait_s: float, now: Instant, out: Outbox) -> None:
        """Answer a request immediately if a new result is available. Otherwise, wait up to `wait_s` for a result.

        Once `max_long_polls` requests are waiting, further requests are answered immediately, so their clients fall
        back to polling.
        """
        result, is_new = read(now)
        if is_new or not wait_s or len(self._waiting) >= self._context.config.max_long_polls:
            out.reply(request_id, Success(result=result))
            return
        self._waiting[request_id] = read
        self._context.timers.set(("long poll", request_id), now + seconds(wait_s), partial(self._expire, request_id))

    def wake(self) -> None:
        """Check the waiting requests at the end of this step, even if no log has changed."""
        self._version = None

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        self.wake()  # a policy may have changed, or a term may have ended

    def end_step(self, now: Instant, out: Outbox) -> None:
        if not self._waiting or self._version == self._context.replica.version:
            return
        self._version = self._context.replica.version
        for request_id, read in list(self._waiting.items()):
            result, is_new = read(now)
            if is_new:
                del self._waiting[request_id]
                self._context.timers.cancel(("long poll", request_id))
                out.reply(request_id, Success(result=result))

    def _expire(self, request_id: int, now: Instant, out: Outbox) -> None:
        out.reply(request_id, Success(result=self._waiting.pop(request_id)(now)[0]))
