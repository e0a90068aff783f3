"""Lets a service execute one of the node's operations, and receive the outcome that a client would receive."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from itertools import count

from mesh.protocol.commands import Operation, Outcome
from mesh.protocol.core.service import OnCommand, Service
from mesh.protocol.effects import Reply
from mesh.protocol.outbox import Outbox
from wire.time import Instant

OnOutcome = Callable[[Outcome, Instant, Outbox], None]


class LocalCalls(Service):
    """Takes the replies to its own requests out of each step. It must follow every service that replies."""

    def __init__(self, handlers: Mapping[type, OnCommand]) -> None:
        self._handlers = handlers
        self._waiting: dict[int, OnOutcome] = {}
        self._ids = count(1 << 61)  # above the IDs of clients' requests

    def call(self, operation: Operation, done: OnOutcome, now: Instant, out: Outbox) -> None:
        self._waiting[request_id := next(self._ids)] = done
        self._handlers[type(operation)](request_id, operation, now, out)

    def end_step(self, now: Instant, out: Outbox) -> None:
        if not self._waiting:
            return
        for reply in [one for one in out.effects if type(one) is Reply and one.request_id in self._waiting]:
            out.effects.remove(reply)
            self._waiting.pop(reply.request_id)(reply.at(now), now, out)
