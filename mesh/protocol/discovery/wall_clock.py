"""Tracks the wall clock, and warns when a member's clock differs from it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from mesh.protocol.core.context import Context, WallReading
from mesh.protocol.core.notices import ClockSet
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.events import WallClock
from mesh.protocol.outbox import Outbox
from wire.time import Instant
from zenmesh.codes import Code, Coded

WARNING_MS = 1_000
_ROUND_TRIPS = 3  # a margin, because the median offset and the average round trip hide some slow responses


def is_measured(offset_ms: int, round_trip_ms: float) -> bool:
    """Whether a measured clock offset can be trusted.

    A large offset is not trusted if it could be explained by a slow round trip, caused for example by disk waits.
    """
    return abs(offset_ms) <= WARNING_MS or abs(offset_ms) > _ROUND_TRIPS * round_trip_ms


class Clock(Service):
    """Keeps the wall clock reading in `Context.wall` up to date."""

    def __init__(self, context: Context) -> None:
        self._context = context

    def notices(self) -> Mapping[type, OnNotice]:
        return {WallClock: self._read}

    def _read(self, event: WallClock, now: Instant, out: Outbox) -> None:
        context = self._context
        if not context.wall.near(event.ms, now):
            context.links.forget_clocks()  # they were measured against the old time
        if not context.wall.holds(event.ms, now):
            out.notify(ClockSet())
        context.wall = WallReading(event.ms, now)

    def warnings(self, now: Instant) -> Iterator[str]:
        for link in self._context.links.members():
            offset = link.clock_offset_ms
            if offset is not None and abs(offset) > WARNING_MS and is_measured(offset, (link.rtt or 0) / 1000):
                name = self._context.name_of_peer(link.peer)
                yield Coded(
                    Code.CLOCK_DIFFERS,
                    f"the clock of {name} differs from this node's by {offset / 1000:+.1f} s: check NTP on both"
                    " machines",
                )
