"""Checks that a process persists each batch of memory writes only once, even if it receives duplicates."""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checkers.base import Checker, PerProcess
from chaos.simulator.host import Running
from chaos.simulator.world import World
from crdt.batch import parse
from mesh.protocol.effects import Persist, RecordKind


class Once(Checker):
    """Checks that a process never persists the same batch of memory writes twice."""

    name = "once"

    def __init__(self) -> None:
        self._written: PerProcess[dict[bytes, None]] = PerProcess(dict)

    def persisted(self, world: World, process: Running, record: Persist) -> Iterator[str]:
        if record.kind is not RecordKind.BATCH:
            return
        signed = parse(record.body).signed
        written = self._written.of(process)
        if signed.hash in written:
            yield f"the node persisted batch {signed.header.seq} of {world.owner(signed.header.swarm).name} twice"
        written[signed.hash] = None
