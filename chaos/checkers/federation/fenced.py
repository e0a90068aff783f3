"""Property S12: once a queen's term has ended, its further writes are rejected.

A node that has the block that closes a term stores no batches past that term's last sequence number. Two queens of a
swarm never acknowledge writes at the same time: once a write is acknowledged in one term, no write is acknowledged in
an earlier term. This is checked in true time, regardless of the nodes' clocks.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from chaos.checkers.base import Checker
from chaos.simulator.host import Running
from chaos.simulator.world import World
from crdt.owner_log import Flag
from crdt.replica import Row
from mesh.protocol.commands import Success
from mesh.protocol.effects import Effect, Reply
from wire.ids import SwarmId


class Fenced(Checker):
    """Checks that a swarm acknowledges no write in an old term once it has acknowledged a write in a newer term."""

    name = "fenced"
    judges = (Reply,)

    def __init__(self) -> None:
        self._promised: dict[SwarmId, int] = {}

    def grew(self, world: World, process: Running) -> Iterator[str]:
        return self._beyond(world, process, process.node.context.replica.rows())

    def changed(self, world: World, process: Running, rows: Sequence[Row]) -> Iterator[str]:
        return self._beyond(world, process, rows)

    def releasing(self, world: World, process: Running, effect: Effect) -> Iterator[str]:
        if not isinstance(effect, Reply) or not process.host.honest:
            return
        outcome = effect.at(process.host.clocks.monotonic(world.now))
        term = outcome.result.get("term") if isinstance(outcome, Success) and "durable" in outcome.result else None
        if not isinstance(term, int):
            return
        swarm = process.host.home.swarm
        latest = self._promised.setdefault(swarm, term)
        if term < latest:
            yield f"the node acknowledged a write in term {term} after a write was acknowledged in term {latest}"
        self._promised[swarm] = max(latest, term)

    @staticmethod
    def _beyond(world: World, process: Running, rows: Sequence[Row]) -> Iterator[str]:
        """Report any log in which the node has stored a batch beyond the last sequence number of a closed term.

        A term counts as closed only if the node's own chain already contains the block that closes it.
        """
        height = min(process.node.context.chain.height, world.ledger.height)
        everyone = world.ledger.state(height).membership.everyone
        for row in rows:
            member = everyone.get(row.swarm)
            close = member.terms[row.term].close if member is not None and row.term in member.terms else None
            if close is not None and row.flag is Flag.LIVE and row.seq > close[0]:
                name = world.owner(row.swarm).name
                yield (
                    f"the node stores batch {row.seq} from term {row.term} of {name}, although that term ended at"
                    f" batch {close[0]}"
                )
