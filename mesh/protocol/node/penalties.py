"""Counts and logs protocol violations, and bans peers that commit too many. A banned non-member is disconnected.

A new term ends a member's ban, because the swarm's root key signed the term and the other voters approved it.
However, the member must sync before it can submit the new term, and a ban prevents syncing. So the ban is lifted as
soon as the member's HELLO claims a later term. That claim is unproven, so it lifts a ban only once per term.
"""

from __future__ import annotations

from collections.abc import Mapping

from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import Banned
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.effects import Penalize
from mesh.protocol.events import StreamOffence
from mesh.protocol.outbox import Outbox
from mesh.protocol.trace import TraceKind
from wire.errors import Offence
from wire.ids import PeerId, SwarmId
from wire.time import Instant


class Penalties(Service):
    """Records peers' offences."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._banned: dict[SwarmId, int] = {}  # banned members, with the term of the ban
        self._forgiven: set[SwarmId] = set()  # banned members whose HELLO has already lifted a ban

    def notices(self) -> Mapping[type, OnNotice]:
        return {StreamOffence: lambda event, now, out: out.blame(event.peer, event.offence, event.detail)}

    def end_step(self, now: Instant, out: Outbox) -> None:
        for peer, offence, detail in out.blamed:
            self.book(peer, offence, detail, now, out)
        for swarm, term in self._banned.items():
            link = self._context.links.of_swarm(swarm)
            if link is None or link.hello is None or link.hello.term <= term:
                continue
            if swarm not in self._forgiven and self._context.scores.banned(link.peer, now):
                self._forgiven.add(swarm)
                self._context.scores.forgive(link.peer)

    def book(self, peer: PeerId | None, offence: Offence, detail: str, now: Instant, out: Outbox) -> None:
        """Record a protocol offence: something that an honest node would never do.

        `peer` is None if the offender is unknown.
        """
        self._context.counters[f"offence_{offence}"] += 1
        if peer is None:
            return
        out.add(Penalize(peer=peer, offence=offence, detail=detail))
        out.trace(TraceKind.OFFENCE, peer=peer, offence=offence.value, detail=detail)
        if self._context.scores.penalize(peer, offence, now):
            self._context.counters["bans"] += 1
            out.trace(TraceKind.BANNED, peer=peer)
            swarm = self._context.swarm_of(peer)
            if swarm is None:
                out.disconnect(peer, f"banned: {detail}")
            else:
                self._banned[swarm] = self._context.author_of(swarm).term
                out.notify(Banned(swarm))

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """End the bans of members that have begun a new term."""
        for swarm, term in list(self._banned.items()):
            member = self._context.chain.member(swarm)
            if member is None or member.term != term:
                del self._banned[swarm]
                self._forgiven.discard(swarm)
                if member is not None:
                    self._context.scores.forgive(PeerId(member.peer))
