"""Chooses which links to probe in a large federation, so that idle cost does not grow with the member count.

All other links *rest*: they stay open, but this node does not ping them. In every period, a node probes:

- its neighbour on each side in the order of peer IDs, and the next peer too if that neighbour is silent, so that two
  nodes are always watching each member;
- the links that something currently depends on (`_needed`).

It also probes one resting link every two periods, in shuffled rounds as SWIM does (Das et al. 2002). This detects a
network path that is broken between only two members.

A node whose neighbour misses a ping sends PROBE_ALARM to all members, and each of them probes that neighbour itself.
So no node suspects a member based only on another node's report. Several silent links may indicate a partition, so
the node then probes `SAMPLE` more links for each silent one. A partition is therefore detected in a few rounds, while
two independent failures cost only a few pings.

Alarms from all nodes count against one shared rate limit. No alarms are sent while responses are slow, because on
overloaded machines they would add to the delays that they report. Without an alarm, other nodes learn of a silent
voter a few periods later, from indirect probes and accusations.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from consensus.clock import WINDOW_MS
from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import PingMissed, Probed
from mesh.protocol.core.reachability import quorate
from mesh.protocol.core.service import Inbound, OnNotice, Service
from mesh.protocol.messages import ProbeRequest
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.peers.rate_limit import RateLimit
from wire.ids import PeerId, SwarmId
from wire.time import SECOND, Instant
from wire.types import Channel, MessageType

TIMER = "watchlist"
PARTITION = 2  # this many silent links suggest a partition: each side watches at least this many nodes on the other
SAMPLE = 8
SWEEP_PERIODS = 2
CLOCK_JUMP_MS = 1_000
ALARMS = 4  # maximum alarms in one burst
ALARM_PERIODS = 10  # probe periods between further alarms, across all nodes


class Watchlist(Service):
    """Chooses which links are probed every period, and which rest."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._ring: list[PeerId] = []  # empty in a small federation
        self._round: list[PeerId] = []  # still to be swept
        self._alarm_cost = ALARM_PERIODS * context.config.profile.probe
        self._alarms = RateLimit(burst=(ALARMS - 1) * self._alarm_cost, rate=SECOND)

    def messages(self) -> Mapping[MessageType, Inbound]:
        return {MessageType.PROBE_ALARM: Inbound(ProbeRequest, self._on_alarm)}

    def notices(self) -> Mapping[type, OnNotice]:
        return {Probed: self._probed, PingMissed: self._missed}

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        self._arrange(now)

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        self._arrange(now)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        context = self._context
        mine = context.chain.member(context.me.swarm)
        context.links.fenced = mine is not None and bool(mine.backups) and context.backup() is None
        self._arrange(now)

    def _arrange(self, now: Instant) -> None:
        context = self._context
        queens = [link for link in context.links.members() if link.queen]
        queens.sort(key=lambda link: (link.peer < context.me.peer, link.peer))
        large = len(queens) > context.config.probed_links
        self._ring = [*_up_to_an_answer(queens), *_up_to_an_answer(reversed(queens))] if large else []
        self._wake_needed(now)
        if context.timers.when(TIMER) is None:
            self._set_timer(now)

    def _needed(self, link: Link, now: Instant) -> bool:
        """Return True if the link must be probed every period."""
        context = self._context
        if not self._ring or link.peer in self._ring:
            return True
        if link.is_watched(now) or link.swarm == context.me.swarm:
            return True
        if context.links.slow and not context.links.fenced:
            return False  # other links are not probed while answers are slow
        if _clock_in_doubt(link):
            return True
        if link.swarm is None or not (context.links.fenced or link.quorate is False):
            return False
        # A queen with backups needs fresh pongs from the voters. A voter that reported no quorum may have one by now.
        votes = link.queen and context.chain.validators().position(link.swarm) is not None
        return votes and (context.links.fenced or quorate(context, now))

    def _probed(self, probed: Probed, now: Instant, out: Outbox) -> None:
        if probed.pong and len(self._ring) > 2:
            self._arrange(now)  # a silent neighbour may be back
        if probed.pong and not self._needed(probed.link, now):
            self._context.links.rest(probed.link, now)

    def _wake_needed(self, now: Instant) -> None:
        links = self._context.links
        for link in links.resting():
            if self._needed(link, now):
                links.ask(link.peer, now)
        silent = sum(link.missed > 0 for link in links.members())
        if silent >= PARTITION:
            lately = now - links.stretched(self._context.config.profile.contact_window) // 2
            stale = [link for link in links.resting() if link.last_heard < lately]
            for link in self._context.rng.sample(stale, max(0, SAMPLE * silent - (links.established - len(stale)))):
                links.ask(link.peer, now)

    def _set_timer(self, now: Instant) -> None:
        if self._ring:
            self._context.timers.set(TIMER, now + SWEEP_PERIODS * self._context.links.timeout, self._sweep)

    def _sweep(self, now: Instant, out: Outbox) -> None:
        context = self._context
        self._set_timer(now)
        self._wake_needed(now)
        if not self._round:
            self._round = context.rng.shuffled([link.peer for link in context.links.resting()])
        if self._round:
            context.links.ask(self._round.pop(), now)

    # alarms

    def _missed(self, missed: PingMissed, now: Instant, out: Outbox) -> None:
        context, silent = self._context, missed.link
        self._arrange(now)
        if silent.swarm is None or silent.peer not in self._ring or silent.alarmed:
            return
        if context.links.slow or not self._count_alarm(now):
            return
        silent.alarmed = True
        for link in self._context.links.members() if context.backup() is None else ():
            if link is not silent:
                out.send(link.peer, Channel.PRIORITY, MessageType.PROBE_ALARM, ProbeRequest(swarm=silent.swarm))

    def _on_alarm(self, link: Link, alarm: ProbeRequest, now: Instant, out: Outbox) -> None:
        links = self._context.links
        silent = links.of_swarm(SwarmId(alarm.swarm))
        if silent is None or silent is link or not link.queen:
            return
        self._count_alarm(now)
        if silent.resting and now - silent.last_heard >= links.timeout:
            silent.missed_elsewhere = True
            links.ask(silent.peer, now)

    def _count_alarm(self, now: Instant) -> bool:
        """Count an alarm from any node against the shared rate limit. Return False if the limit has been reached."""
        if self._alarms.wait(now):
            return False
        self._alarms.spend(self._alarm_cost, now)
        return True


def _up_to_an_answer(links: Iterable[Link]) -> Iterator[PeerId]:
    """Yield the peers of `links` in order, up to and including the first one that is answering pings."""
    for link in links:
        yield link.peer
        if not link.missed:
            return


def _clock_in_doubt(link: Link) -> bool:
    """Whether the peer's clock offset is unknown, has just jumped, or is too large for the peer to vote."""
    usual = link.clock_offset_ms
    return usual is None or abs(link.clock_offsets_ms[-1] - usual) > CLOCK_JUMP_MS or abs(usual) > WINDOW_MS
