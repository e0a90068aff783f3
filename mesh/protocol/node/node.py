"""The node: a loop over its services.

A node takes one step for each event, and one for all the timers that are due together:

1. The services that registered for the event or a timer handle it.
2. After each, the node delivers what they reported: first that the chain has grown, then notices.
3. Each service may do final work for the step (`Service.end_step`).

A step returns a list of effects, which must be executed in order. The same class runs in the daemon and in the
simulator.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice

from mesh.protocol.core.context import Context
from mesh.protocol.core.service import Service
from mesh.protocol.effects import Effect, Subscribe
from mesh.protocol.events import Command, GossipReceived, InEvent, MessageReceived, Notice, culprit
from mesh.protocol.lifecycle import Lifecycle
from mesh.protocol.node.dispatch import Dispatch
from mesh.protocol.node.registry import Services
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.own_log_check import clean_mark
from mesh.protocol.topics import state_topic
from wire.errors import RemoteError
from wire.ids import PeerId
from wire.time import Instant

MAX_TIMERS = 4096  # per tick, so that timers cannot starve events


class Node:
    """A member's state machine: a loop over its services. `mesh.protocol.node.assembly` builds it from disk."""

    def __init__(self, context: Context, services: Iterable[Service]) -> None:
        self.context = context
        self.services = Services(services)
        self._dispatch = Dispatch(context, self.services)
        self._end_steps = [service.end_step for service in self.services.finishing]
        self._latest: Instant = context.started

    @property
    def lifecycle(self) -> Lifecycle:
        return self.context.lifecycle

    def begin(self, now: Instant) -> list[Effect]:
        out = Outbox()
        out.add(Subscribe(topic=state_topic(self.context.federation)))
        for service in self.services:
            service.begin(now, out)
        out.grew = True
        return self._finish(now, out)

    def handle(self, event: InEvent, now: Instant) -> list[Effect]:
        """Return the effects of `event`. Bad remote input causes a penalty and changes nothing else."""
        out = Outbox()
        try:
            match event:
                case MessageReceived():
                    self._dispatch.message(event.peer, event.channel, event.message, now, out)
                case GossipReceived():
                    self._dispatch.gossip(event.topic, event.message, now, out)
                case Command():
                    out.request = event.request_id, event.operation
                    self.services.commands[type(event.operation)](event.request_id, event.operation, now, out)
                case Notice():
                    self.services.notice(event.body, now, out)
                case _:
                    self.services.notice(event, now, out)
        except RemoteError as error:
            out.blame(culprit(event), error.offence, error.detail)
        return self._finish(now, out)

    def tick(self, now: Instant) -> list[Effect]:
        effects: list[Effect] = []
        timers, left = self.context.timers, MAX_TIMERS
        while left and (at := timers.next_deadline()) is not None and at <= now:  # `end_step` may set another timer
            out = Outbox()
            for call in islice(timers.due(now), left):
                left -= 1
                call(now, out)
                self._deliver(now, out)
            effects += self._finish(now, out)
        return effects

    def next_deadline(self) -> Instant | None:
        return self.context.timers.next_deadline()

    def check_gossip(self, forwarder: PeerId, topic: str, message: bytes) -> bool:
        return self._dispatch.check_gossip(forwarder, topic, message, self._latest)

    def stop(self, now: Instant) -> list[Effect]:
        out = Outbox()
        for service in self.services:
            service.stop(now, out)
        return out.effects

    def clean_mark(self) -> bytes:
        return clean_mark(self.context)

    def _finish(self, now: Instant, out: Outbox) -> list[Effect]:
        self._latest = now
        self._deliver(now, out)
        for end_step in self._end_steps:
            end_step(now, out)
            if out.grew or out.notices:
                self._deliver(now, out)
        return out.effects

    def _deliver(self, now: Instant, out: Outbox) -> None:
        """Tell the services about new blocks, then deliver the pending notices.

        Blocks come first, so that no service handles a notice while its view of the chain is outdated.
        """
        while out.grew or out.notices:
            if out.grew:
                out.grew = False
                for service in self.services:
                    service.chain_grew(now, out)
            else:
                self.services.notice(out.notices.pop(0), now, out)
