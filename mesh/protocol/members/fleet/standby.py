"""Offers this machine as a replacement voter. This service is active only with `--expect` and `--autopilot`.

The machine sends its offer to a voter only after syncing with that voter. A voter that receives an offer therefore
knows that the machine has an up-to-date copy of the voter's shared memory, and of the shared log if there is one.
"""

from __future__ import annotations

from msgspec.structs import replace

from mesh.protocol.core.context import Context
from mesh.protocol.core.service import Service
from mesh.protocol.members.fleet.holder import Holder
from mesh.protocol.members.fleet.observations import OFFER_PERIOD, PERIOD
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.anti_entropy import AntiEntropy
from mesh.protocol.shared_log.service import SharedLog
from wire.ids import PeerId
from wire.time import Instant
from wire.types import Channel, MessageType


class Standby(Service):
    """Tells the voters that this machine is ready to vote."""

    def __init__(self, context: Context, holder: Holder, sync: AntiEntropy, log: SharedLog) -> None:
        self._log = log
        self._context = context
        self._holder = holder
        self._sync = sync
        self._offered: dict[PeerId, Instant] = {}  # the last offer to each voter

    def begin(self, now: Instant, out: Outbox) -> None:
        if self._context.config.autopilot and self._context.config.expect:
            self._context.timers.set("standby", now + PERIOD, self._tick)

    def _tick(self, now: Instant, out: Outbox) -> None:
        context = self._context
        context.timers.set("standby", now + PERIOD, self._tick)
        if not self._holder.has_autopilot or self._holder.votes or not context.signing or not self._log.has_copy:
            return
        voters = [m for m in context.chain.members() if m.certified_weight and m.swarm != context.me.swarm]
        synced = [voter.peer for voter in voters if self._sync.has_synced_with(voter.peer)]
        self._offered = {peer: at for peer, at in self._offered.items() if peer in synced and now < at + OFFER_PERIOD}
        for peer in synced:
            if peer not in self._offered:
                self._offered[peer] = now
                offer = replace(self._holder.answer_to(peer), standby=True)
                out.send(peer, Channel.PRIORITY, MessageType.FLEET_ANSWER, offer)
