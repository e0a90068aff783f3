"""Tracks how long each voter has been offline, and suggests expelling a voter after a long absence.

Votes are never removed automatically. The start of an absence is stored on disk, because an absence can last for days
and this node may restart in the meantime. The node checks infrequently, so a short absence is not recorded.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec import Struct

from mesh.protocol.core.context import Context
from mesh.protocol.core.reachability import reach
from mesh.protocol.core.service import Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.governance.expiry import DAY_MS
from mesh.protocol.messages import Bytes16, Natural
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire import cbor
from wire.ids import SwarmId
from wire.time import Instant
from zenmesh.codes import Code, Coded


class Absence(Struct, frozen=True, array_like=True):
    """The body of an ABSENCE record."""

    swarm: Bytes16
    since_ms: Natural | None = None  # None: the absence is over


class Absences(Service):
    """Tracks the voters to which this node has no link."""

    name = "absences"

    def __init__(self, context: Context) -> None:
        self._context = context
        self._since_ms: dict[SwarmId, int] = {}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.ABSENCE:
            self._note(cbor.decode_as(body, Absence))
        return kind is RecordKind.ABSENCE

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.ABSENCE, cbor.encode_struct(Absence(*row))) for row in self._since_ms.items()]

    def begin(self, now: Instant, out: Outbox) -> None:
        self._look_later(now)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        if link.queen and link.swarm in self._since_ms:
            self._save(Absence(link.swarm), out)

    def warnings(self, now: Instant) -> Iterator[str]:
        context, wall_ms = self._context, self._context.wall_ms(now)
        if not self._since_ms or not context.chain.governed or reach(context, now).refusal:
            return  # an expulsion requires a quorum
        home = context.config.home_option
        for swarm in self._away():
            name, days = context.name_of(swarm), (wall_ms - self._since_ms.get(swarm, wall_ms)) // DAY_MS
            if days >= context.config.long_absence_days:
                yield (
                    Coded(
                        Code.MEMBER_ABSENT,
                        f"this node has not been able to reach {name} for {days} days. If it is permanently gone,"
                        f" run `zenmesh federation expel {name} --reason gone{home}` and have all voters approve it."
                        f" If it is just frequently offline, run `zenmesh federation demote {name}{home}`",
                    )
                )

    def _away(self) -> list[SwarmId]:
        return [swarm for swarm in self._context.voters_near() if self._context.links.of_swarm(swarm) is None]

    def _look_later(self, now: Instant) -> None:
        self._context.timers.set(self.name, now + self._context.config.absence_interval, self._look)

    def _look(self, now: Instant, out: Outbox) -> None:
        self._look_later(now)
        away = self._away()
        for swarm in sorted(self._since_ms.keys() ^ away):
            self._save(Absence(swarm, self._context.wall_ms(now) if swarm in away else None), out)

    def _save(self, absence: Absence, out: Outbox) -> None:
        self._note(absence)
        out.persist(RecordKind.ABSENCE, cbor.encode_struct(absence))

    def _note(self, absence: Absence) -> None:
        if absence.since_ms is None:
            self._since_ms.pop(SwarmId(absence.swarm), None)
        else:
            self._since_ms[SwarmId(absence.swarm)] = absence.since_ms
