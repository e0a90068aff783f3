"""Decides when to refuse a borrower even though agents are free.

The possible reasons are a drain, the pool's schedule, an exhausted quota, an upstream API error, or a clean stop.
"""

from __future__ import annotations

from typing import NamedTuple

from lending.protocol.common.schedule import DAY_S, Zone, parse_schedule
from lending.protocol.costs.spending import Limits, Quota, micro_usd
from lending.protocol.costs.usage import DAY_MS, Ledger
from lending.protocol.effects.agent_io import Pool
from mesh.protocol.core.context import Context
from mesh.protocol.core.sendable import clipped
from wire.ids import PeerId
from wire.time import Instant

DRAINING_REASON = "the node is draining and is not accepting new tasks"
STOPPING_REASON = "the node is stopping"

_NEVER_MS = 1 << 62
_WEEKDAYS = ("Thu", "Fri", "Sat", "Sun", "Mon", "Tue", "Wed")  # 1970 began on a Thursday


class Pause(NamedTuple):
    """Why a borrower cannot currently use a pool, and until when."""

    reason: str
    until_ms: int
    is_upstream: bool = False  # `reason` may quote the model server

    @property
    def resumes_ms(self) -> int:
        """The end time that is reported to borrowers, or 0 if the pause is indefinite."""
        return 0 if self.until_ms == _NEVER_MS else self.until_ms


class Availability:
    """Computes borrowers' pauses from the wall clock. Schedules and quotas do not apply to this node's own tasks."""

    def __init__(self, context: Context, ledger: Ledger) -> None:
        self._context = context
        self._ledger = ledger
        self.zone = Zone()
        self._pauses: dict[tuple[PeerId, str], Pause] = {}  # per borrower, so that one cannot pause the others
        self.draining = False
        self.drained_until: Instant = 0  # the end of the last drain
        self.stops_ms = 0  # while a clean stop waits for once-only actions, the latest end of that wait

    def pause(self, peer: PeerId, pool: Pool, now: Instant, *, is_resumed: bool = False) -> Pause | None:
        """Return the pause that keeps `peer` from using the pool now, if any.

        The quota does not pause a resumed task, which may no longer need the model. The gateway still enforces it.
        """
        wall_ms = self._context.wall_ms(now)
        if not self.is_open(peer, pool, now):
            opens_ms = self.changes_ms(pool, now) or 0
            hours, cost = clipped(pool.available, 200), pool.cost_milli / 1000
            reason = (
                f"the pool is available only {hours}; the next window opens {self._clock(opens_ms)}, at a cost of"
                f" {cost:g} an hour"
            )
            return Pause(reason, opens_ms)
        quota = None if is_resumed else self.quota(peer, pool, now)
        if quota and (limit := quota.limits.reached_by(quota.spent)):
            renews_ms = (quota.day + 1) * DAY_MS
            used_up = f"the daily quota of {limit} is used up until {self._clock(renews_ms)}"
            return Pause(f"{used_up}. To raise it, the lender can {_how_to_raise(quota, pool)}", renews_ms)
        pause = self._pauses.get((peer, pool.type))
        if pause is not None and wall_ms < pause.until_ms:
            return pause
        return Pause(STOPPING_REASON, self.stops_ms) if self.stops_ms else None

    def is_open(self, peer: PeerId, pool: Pool, now: Instant) -> bool:
        """Return True if the pool's schedule allows `peer` to use it now."""
        if not pool.available or peer == self._context.me.peer:
            return True
        return parse_schedule(pool.available).is_open(self.zone.local_s(self._context.wall_ms(now) // 1000))

    def changes_ms(self, pool: Pool, now: Instant) -> int | None:
        """Return when the pool next opens or closes."""
        if not pool.available:
            return None
        at_s = parse_schedule(pool.available).next_change_s(self._context.wall_ms(now) // 1000, self.zone)
        return None if at_s is None else at_s * 1000

    def hours_from(self, peer: PeerId, pool: Pool, wall_ms: int) -> tuple[int, int | None]:
        """Return the start and end of the pool's first open period at or after `wall_ms`.

        The end is None if the pool never closes for this peer.
        """
        if not pool.available or peer == self._context.me.peer:
            return wall_ms, None
        schedule, zone, opens_s = parse_schedule(pool.available), self.zone, wall_ms // 1000
        if not schedule.is_open(zone.local_s(opens_s)):
            opens_s = schedule.next_change_s(opens_s, zone) or opens_s
        closes_s = schedule.next_change_s(opens_s, zone)
        return max(wall_ms, opens_s * 1000), None if closes_s is None else closes_s * 1000

    def quota(self, peer: PeerId, pool: Pool, now: Instant) -> Quota | None:
        """Return the borrower's limits and usage for today, or None if the pool does not use a model API."""
        if not pool.model_api:
            return None
        day, spent = self._context.wall_ms(now) // DAY_MS, self._ledger.usage_today(peer, pool.type, now)
        if peer == self._context.me.peer:
            return Quota("", day, Limits(), spent)
        limits = Limits(pool.tokens_per_day or None, micro_usd(pool.usd_per_day) or None, pool.unpriced_quota or None)
        return Quota((self._context.swarm_behind(peer) or b"").hex(), day, limits, spent)

    def pause_after_error(self, peer: PeerId, pool: Pool, why: str, wait_s: int, now: Instant) -> Pause:
        """Pause this borrower's use of the pool after an upstream API error that the task did not cause."""
        until_ms = self._context.wall_ms(now) + wait_s * 1000
        pause = self._pauses[peer, pool.type] = Pause(clipped(why, 512), until_ms, is_upstream=True)
        return pause

    def pause_until_fixed(self, peer: PeerId, pool: Pool, why: str) -> Pause:
        """Pause this borrower's use of the pool indefinitely, after an upstream error that waiting will not fix."""
        reason = f"{clipped(why, 480)}; the lender must fix this"
        pause = self._pauses[peer, pool.type] = Pause(reason, _NEVER_MS, is_upstream=True)
        return pause

    def reconfigured(self) -> None:
        """Clear the pauses caused by upstream errors, because the new configuration may have fixed the API key."""
        self._pauses.clear()

    def _clock(self, wall_ms: int) -> str:
        """Format a time like "Mon 19:00 UTC+02:00"."""
        offset_s = self.zone.local_s(wall_ms // 1000) - wall_ms // 1000
        day, time_s = divmod(wall_ms // 1000 + offset_s, DAY_S)
        zone = f"{'+' if offset_s > 0 else '-'}{_hours(abs(offset_s))}" if offset_s else ""
        return f"{_WEEKDAYS[day % 7]} {_hours(time_s)} UTC{zone}"


def _how_to_raise(quota: Quota, pool: Pool) -> str:
    """Return the instruction that raises the first limit that `quota` has reached."""
    if Limits(tokens=quota.limits.tokens).reached_by(quota.spent):
        return f"run `zenmesh lend {pool.type} --tokens-per-day N`"
    if Limits(micro_usd=quota.limits.micro_usd).reached_by(quota.spent):
        return f"run `zenmesh lend {pool.type} --usd-per-day N`"
    return "increase the pool's unpriced_quota in config.toml"


def _hours(seconds: int) -> str:
    return f"{seconds // 3600:02}:{seconds // 60 % 60:02}"
