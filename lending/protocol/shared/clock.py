"""The fleet's clock, which dates and expires shared tasks in place of the leader's wall clock.

It runs on the monotonic clock, and is corrected only by a majority of the voters: forwards to a time that a majority
has reached, or backwards to a time that a majority has not passed. Every majority includes a correct clock, so a
minority of wrong clocks never moves it away from the correct ones. For example, if one of three voters is offline and
another jumps ahead, it keeps running at its previous time.

Every node keeps this clock, so that a successor does not have to wait for readings.
"""

from __future__ import annotations

from collections.abc import Mapping

from consensus.clock import WINDOW_MS
from mesh.protocol.core.context import FUTURE_MS, Context, WallReading
from mesh.protocol.core.notices import Probed
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.events import WallClock
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.shared_log.service import SharedLog
from wire.ids import PeerId
from wire.time import MILLISECOND, Instant


class FleetClock(Service):
    """Keeps `reading`, which is the `Context.wall` of the fleet's borrower."""

    def __init__(self, context: Context, log: SharedLog) -> None:
        self._context = context
        self._log = log
        self.reading = WallReading(context.wall.ms, context.wall.at)
        self._is_set = False  # a majority has agreed on the time since this node started
        self._gives_way = False

    @property
    def obstacle(self) -> str:
        """Why this node's clocks keep it from leading, or ""."""
        if self._gives_way:
            return "this node's clock differs from those of the other voters: check NTP"
        return "" if self._is_set else "the clocks of a majority of the voters must agree: check NTP on each voter"

    def require_own_clock(self, now: Instant) -> bool:
        """Return whether this node's wall clock is right. If not, let another voter lead, if one can be chosen."""
        self._gives_way = self._should_give_way(now)
        return self._is_own_clock_right(now)

    def _is_own_clock_right(self, now: Instant) -> bool:
        return abs(self._context.wall_ms(now) - self.reading.now(now)) <= FUTURE_MS

    def _should_give_way(self, now: Instant) -> bool:
        """Whether this node's clock is wrong, and the voters whose clocks are right form the chain's quorum."""
        if self._is_own_clock_right(now):
            return False
        context, current = self._context, self.reading.now(now)
        voters = context.chain.validators()
        times = {
            one.swarm: self._time_of(context.chain.state.membership.everyone[one.swarm].peer, now)
            for one in voters.validators
        }
        return voters.is_quorum(
            swarm for swarm, time in times.items() if time and time[0] - FUTURE_MS <= current <= time[1] + FUTURE_MS
        )

    def notices(self) -> Mapping[type, OnNotice]:
        return dict.fromkeys((Probed, WallClock), lambda notice, now, out: self._correct(now))

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        self._correct(now)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        if not self._is_set and self._log.leader() is not None:
            self._context.links.ask(link.peer, now + 1)  # the first ping would otherwise wait for a probe period

    def _correct(self, now: Instant) -> None:
        if self._log.secret is None:
            return
        self._gives_way = self._gives_way and self._should_give_way(now)
        voters = self._log.voters()
        ranges = [found for voter in voters if (found := self._time_of(PeerId(voter), now))]
        if len(ranges) < (majority := len(voters) // 2 + 1):
            return
        reached = sorted(earliest for earliest, _ in ranges)[-majority]
        not_passed = sorted(latest for _, latest in ranges)[majority - 1]
        self._is_set |= not_passed - reached <= WINDOW_MS
        if not reached <= (current := self.reading.now(now)) <= not_passed:
            self.reading.ms, self.reading.at = max(reached, min(current, not_passed)), now

    def _time_of(self, voter: PeerId, now: Instant) -> tuple[int, int] | None:
        """Return the earliest and the latest time that a voter's clock can show now, or None if it is unknown."""
        if voter == self._context.me.peer:
            return self._context.wall_ms(now), self._context.wall_ms(now)
        if (link := self._context.links.get(voter)) is None or link.clock is None:
            return None
        ms, asked, answered = link.clock
        return ms + (now - answered) // MILLISECOND, ms + (now - asked) // MILLISECOND + 1
