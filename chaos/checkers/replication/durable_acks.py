"""Property S4: a node acknowledges another node's batches only once they are durable on its own disk.

A log's owner relies on these acknowledgements (HELD, and `yours` in HELLO) to decide that a write is replicated, that
startup is safe, and that old batches may be pruned. The acknowledged data must therefore survive a power cut. The
version vectors used for anti-entropy are not checked. No node treats them as acknowledgements, and the next round
corrects a vector that lists batches that were lost.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

import cbor2

from chaos.checkers.base import Checker
from chaos.simulator.host import Running
from chaos.simulator.world import World
from crdt.batch import SignedHeader, parse, parse_header
from crdt.ops import Author
from mesh.protocol.effects import Effect, Persist, RecordKind, SaveFile, Send, Subscribe
from mesh.protocol.messages import Held, HeldRow, Hello
from wire import cbor
from wire.frame import code_of, unpack_message
from wire.ids import SwarmId
from wire.types import REGISTRY, MessageType


class _End(NamedTuple):
    """The last batch that a host has stored for one log."""

    seq: int
    hash: bytes


def _yours(raw: bytes) -> Iterable[HeldRow]:
    row = cbor.decode_as(raw, Hello, REGISTRY[MessageType.HELLO].limit).yours
    return () if row is None else (row,)


def _held(raw: bytes) -> Iterable[HeldRow]:
    return cbor.decode_as(raw, Held, REGISTRY[MessageType.HELD].limit).rows


_OWNER_LOG = "owner-"  # the file name prefix of log snapshots
_WORDS: dict[int, Callable[[bytes], Iterable[HeldRow]]] = {
    MessageType.HELLO.value: _yours,
    MessageType.HELD.value: _held,
}


class DurableAcks(Checker):
    """Tracks how much of each log is durable on each host.

    This includes what the host read at startup, and the batches and snapshots that it has written since.
    """

    name = "holding"
    judges = (Subscribe, SaveFile, Send)  # Subscribe marks the start of a process
    words = frozenset(_WORDS)

    def __init__(self) -> None:
        self._ends: dict[str, dict[Author, _End]] = {}  # by host

    def persisted(self, world: World, process: Running, record: Persist) -> None:
        if record.kind is RecordKind.BATCH:
            self._holds(process, parse(record.body).signed)

    def releasing(self, world: World, process: Running, effect: Effect) -> Iterator[str]:
        if isinstance(effect, Send):
            if words := _WORDS.get(code_of(effect.message)):
                yield from self._judged(world, process, words(unpack_message(effect.message)[1]))
        elif isinstance(effect, SaveFile):
            if effect.name.startswith(_OWNER_LOG):
                self._installs(process, effect.data)
        else:
            rows = process.node.context.replica.rows()
            self._ends[process.host.name] = {row.author: _End(row.seq, row.hash) for row in rows}

    def _judged(self, world: World, process: Running, rows: Iterable[HeldRow]) -> Iterator[str]:
        ends = self._ends.get(process.host.name, {})
        for row in rows:
            end = ends.get(Author(SwarmId(row.swarm), row.term), _End(0, b""))
            whose = world.owner(row.swarm).name
            if row.seq > end.seq:
                yield f"the node acknowledged batch {row.seq} of {whose}, but its last durable batch is {end.seq}"
            elif row.seq and row.seq == end.seq and row.head != end.hash:
                yield (
                    f"the node acknowledged one version of batch {row.seq} of {whose}, but persisted a different"
                    " version"
                )

    def _installs(self, process: Running, blob: bytes) -> None:
        envelope = cbor2.loads(blob)[3]
        if envelope is not None:
            self._holds(process, parse_header(envelope))

    def _holds(self, process: Running, signed: SignedHeader) -> None:
        ends = self._ends.setdefault(process.host.name, {})
        header = signed.header
        if header.seq >= ends.get(signed.author, _End(0, b"")).seq:
            ends[signed.author] = _End(header.seq, signed.hash)
