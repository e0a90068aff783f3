"""Measures how long each member has been absent or ready to vote, as observed by one voter.

Time counts only while this voter is running and can reach a quorum. So a voter that was partitioned off, suspended or
restarted does not mistake its own absence for that of the others. The wall clock is never used.
"""

from __future__ import annotations

from consensus.clock import WINDOW_MS
from consensus.governance.autopilot import can_expire, can_take_vote
from consensus.membership import VOTING, Member
from mesh.protocol.core.context import Context
from mesh.protocol.core.reachability import in_reach, quorate
from wire.ids import SwarmId
from wire.time import Instant, seconds

PERIOD = seconds(1)  # between two observations
OFFER_PERIOD = seconds(5)  # a standby machine repeats its offer to vote at this interval
_OFFER_LIFE = 3 * OFFER_PERIOD
_BLOCKS_BEHIND = 8  # a machine that lacks more blocks has not caught up


class Observations:
    """One voter's view of the other members. `absent` and `stable` map members to durations."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._last: Instant = context.started
        self._offers: dict[SwarmId, Instant] = {}  # when each standby machine last offered to vote
        self.absent: dict[SwarmId, int] = {}  # voters that cannot vote, and workers that are unreachable
        self.stable: dict[SwarmId, int] = {}  # standby machines that have been healthy without interruption

    def offered(self, swarm: SwarmId, now: Instant) -> None:
        """Record that `swarm` has offered to become a voter.

        If the link to that swarm is not being pinged, send a ping now to learn the swarm's current chain height.
        """
        self._offers[swarm] = now
        if (link := self._context.links.of_swarm(swarm)) is not None and link.resting:
            self._context.links.ask(link.peer, now)

    def disconnected(self, swarm: SwarmId) -> None:
        self._offers.pop(swarm, None)
        self.stable.pop(swarm, None)

    def clear(self) -> None:
        self.absent, self.stable = {}, {}

    def update(self, now: Instant) -> None:
        """Update how long each member has been absent or ready to vote.

        A member's duration is discarded as soon as it is no longer absent, or no longer ready.
        """
        context = self._context
        elapsed, self._last = min(now - self._last, 2 * PERIOD), now
        if not self.is_trustworthy(now):
            elapsed = 0
        members = context.chain.members()
        self.absent = {m.swarm: self.absent.get(m.swarm, 0) + elapsed for m in members if self._is_absent(m, now)}
        self.stable = {m.swarm: self.stable.get(m.swarm, 0) + elapsed for m in members if self._is_standby(m, now)}

    def is_trustworthy(self, now: Instant) -> bool:
        """Whether this node can reach a quorum.

        Without a quorum, members may only appear absent because this node itself is offline.
        """
        return quorate(self._context, now)

    def _is_absent(self, member: Member, now: Instant) -> bool:
        if member.certified_weight:
            return member.state not in VOTING or not in_reach(self._context, member.swarm, now)
        return can_expire(member) and not in_reach(self._context, member.swarm, now)

    def _is_standby(self, member: Member, now: Instant) -> bool:
        context = self._context
        offered, link = self._offers.get(member.swarm), context.links.of_swarm(member.swarm)
        if offered is None or link is None or link.clock_offset_ms is None:
            return False
        return (
            now < offered + _OFFER_LIFE
            and can_take_vote(member, context.chain_ms(now))
            and in_reach(context, member.swarm, now)
            and abs(link.clock_offset_ms) <= WINDOW_MS
            and link.quorate is not False
            and link.height + _BLOCKS_BEHIND >= context.chain.height
        )
