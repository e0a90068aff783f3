"""Injected bugs in agent moves: an agent is handed off too early, started too early, or resumed from old state."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from msgspec import Struct, structs

from chaos.canaries.catalog import canary
from chaos.canaries.voting import VoteBeforeFsync
from chaos.scenarios.actions import Crash, Move, Start
from chaos.simulator.chunk_store import SimulatedChunks
from chaos.simulator.host import Running
from chaos.simulator.rules import Rules
from lending.protocol.effects.chunk_io import StoreDelta
from lending.protocol.migration.target import Arrivals
from lending.storage.chunks import MissingChunk
from mesh.protocol.effects import RecordKind
from mesh.storage.store import Recovered
from zenmesh.common.manifest import Entry

MOVED = (  # agents move between swarms all the time, and every node restarts
    *(Move(at_ms=2_000 + 400 * number, host=f"s{1 + number % 3}") for number in range(100)),
    *(Crash(at_ms=10_000 + 5_000 * number, host=f"s{1 + number % 3}") for number in range(9)),
    *(Start(at_ms=10_500 + 5_000 * number, host=f"s{1 + number % 3}") for number in range(9)),
)


@canary("handoff-before-fsync", "HANDOFF is sent before it is durable", agents=True, plot=MOVED)
class HandoffBeforeFsync(VoteBeforeFsync):
    """Injected bug: a node sends the HANDOFF message before it has written the handoff record to disk."""

    kinds = (RecordKind.MOVE,)


@canary("started-before-handoff", "the destination starts an agent before HANDOFF", agents=True, plot=MOVED)
def started_before_handoff(process: Running) -> None:
    """Injected bug: a move's destination starts the agent once its files arrive, without waiting for HANDOFF."""
    arrivals: Any = process.node.services.find(Arrivals)

    def start(arrival: Any, now: int) -> None:
        def take(then: int, out: Any) -> None:
            if arrival.request.move in arrivals._arrivals and arrival.staged is not None and not arrival.ours:
                staged = structs.replace(arrival.staged, epoch=arrival.request.lease.epoch + 1)
                arrivals._take(arrival, staged, then, out)

        arrivals._context.timers.set("eager", now + 1, take)

    arrivals._ask_later = start


class _Stale(SimulatedChunks):
    """A chunk store that skips fetching the last missing file, and reuses the previous version of that file."""

    _before: Mapping[bytes, Entry] = {}

    def carry_out(self, order: Struct) -> Struct | None:
        if isinstance(order, StoreDelta):
            order = structs.replace(order, delta=structs.replace(order.delta, parts=order.delta.parts[:-1]))
        return super().carry_out(order)

    def missing(self, root: bytes) -> list[bytes]:
        names = super().missing(root)
        try:
            entries = {entry.path: entry for entry in self.entries(root)}
        except MissingChunk:
            return names
        if not names:
            self._before = entries
        return names[:-1] if self._before else names

    def content(self, entry: Entry) -> bytes:
        try:
            return super().content(entry)
        except MissingChunk:
            return super().content(self._before[entry.path])


@canary("stale-chunk", "an incremental copy keeps a stale chunk", agents=True, plot=MOVED)
def stale_chunk(process: Running) -> None:
    """Injected bug: when an agent's files are copied incrementally, a stale chunk from the previous copy is kept."""
    process.workers.shelf = _Stale(process.host.disk)


@canary("old-epoch-accepted", "a restart resumes agents that had moved away", agents=True, plot=MOVED)
class OldEpochAccepted(Rules):
    """Injected bug: a restarted node forgets its handoffs, and resumes agents that have moved to another node."""

    def opened(self, found: Recovered) -> Recovered:
        return replace(found, records=[record for record in found.records if record.kind != RecordKind.MOVE])

    def booted(self, process: Running) -> None:
        arrivals: Any = process.node.services.find(Arrivals)
        for arrival in arrivals._arrivals.values():
            arrivals._context.timers.set(("resume", arrival.request.move), 1, partial(arrivals._resume, arrival))
