"""Property S4: a node persists before it sends, and an acknowledged write is never lost.

A host may send its own batch, or announce it as its log head, only once the batch is durable. At the end of the run,
every acknowledged write must be readable on every healed host.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TypeVar

import cbor2
from msgspec import Struct

from chaos.checkers.base import Checker, PerProcess, current_queen
from chaos.simulator.host import Host, Running
from chaos.simulator.world import World
from crdt.batch import Header, parse, parse_header
from crdt.ops import Author
from crdt.sync.messages import Batches, Hello, Snapshot, VectorRow
from mesh.protocol.commands import FailureKind, MemoryPut, MemoryRemove, Operation, Success
from mesh.protocol.effects import Effect, Persist, Publish, RecordKind, Reply, Send, Subscribe
from mesh.protocol.messages import Heartbeat
from mesh.protocol.replication.memory import COLLECTION
from mesh.protocol.replication.own_log_check import OwnLogCheck
from wire import cbor, cose
from wire.frame import code_of, unpack_message
from wire.types import REGISTRY, MessageType

_StructT = TypeVar("_StructT", bound=Struct)
_Claim = Header | Heartbeat | VectorRow  # each of these names a log and its length


def _opened(raw: bytes, kind: MessageType, struct: type[_StructT]) -> _StructT:
    return cbor.decode_as(raw, struct, REGISTRY[kind].limit)


def _batches(raw: bytes) -> list[Header]:
    return [parse(one).signed.header for one in _opened(raw, MessageType.SYNC_BATCHES, Batches).batches]


def _snapshot(raw: bytes) -> list[Header]:
    return [parse_header(_opened(raw, MessageType.SYNC_SNAPSHOT, Snapshot).head).header]


def _vector(raw: bytes) -> Iterator[VectorRow]:
    """Decode the rows of a version vector. Validation is skipped for speed, because these messages are frequent."""
    return itertools.starmap(VectorRow, cbor2.loads(raw)[Hello.__struct_fields__.index("rows")])


# Maps each type of message to a function that extracts its claims about logs.
CLAIMS: dict[MessageType, Callable[[bytes], Iterable[_Claim]]] = {
    MessageType.BATCH: lambda raw: [parse(raw).signed.header],
    MessageType.HEARTBEAT: lambda raw: [cbor.decode_as(cose.parse(raw).payload, Heartbeat)],
    MessageType.SYNC_HELLO: _vector,
    MessageType.SYNC_BATCHES: _batches,
    MessageType.SYNC_SNAPSHOT: _snapshot,
}
_CLAIMS: dict[int, Callable[[bytes], Iterable[_Claim]]] = {kind.value: claims for kind, claims in CLAIMS.items()}
_Place = tuple[str, str]  # a host and a key


class DurableFirst(Checker):
    """Checks that a node sends its own batches only once they are durable.

    A batch counts as durable once it is persisted, or if it is found on disk at startup. The second case arises if
    the node crashes after a write but before the write is confirmed. Such a batch is durable, because the store syncs
    its files at startup.
    """

    name = "durable-first"
    judges = (Send, Publish, Subscribe)  # Subscribe marks the start of a process
    words = frozenset(_CLAIMS)

    def __init__(self) -> None:
        self._durable: dict[Author, int] = {}
        self._met: dict[str, Running] = {}  # by host

    def persisted(self, world: World, process: Running, record: Persist) -> None:
        self._meet(process)
        if record.kind is RecordKind.BATCH:
            header = parse(record.body).signed.header
            author = process.node.context.me.author
            if (header.swarm, header.term) == (author.swarm, author.term):
                self._durable[author] = max(self._durable.get(author, 0), header.seq)

    def releasing(self, world: World, process: Running, effect: Effect) -> Iterator[str]:
        self._meet(process)
        if not isinstance(effect, Send | Publish) or (claims := _CLAIMS.get(code_of(effect.message))) is None:
            return
        author = process.node.context.me.author
        for claim in claims(unpack_message(effect.message)[1]):
            mine = (claim.swarm, claim.term) == (author.swarm, author.term)
            if mine and claim.seq > self._durable.get(author, 0):
                yield f"batch {claim.seq} was sent before it was durable"

    def _meet(self, process: Running) -> None:
        if self._met.get(process.host.name) is not process:
            self._met[process.host.name] = process
            author = process.node.context.me.author
            head = process.node.context.replica.head(author)
            found = max(head.seq if head is not None else 0, process.node.services.find(OwnLogCheck).beyond)
            self._durable[author] = max(self._durable.get(author, 0), found)


class Acknowledged(Checker):
    """Records every acknowledged write, and checks at the end that all healed hosts have each key's last value."""

    name = "acknowledged"
    judges = (Reply,)

    def __init__(self) -> None:
        self._asked: PerProcess[dict[int, MemoryPut | MemoryRemove]] = PerProcess(dict)
        self._last: dict[_Place, tuple[int, MemoryPut | MemoryRemove]] = {}  # the last acknowledged write
        self._written: dict[_Place, tuple[int, int]] = {}  # the (term, seq) of the last acknowledged write
        self._unanswered: dict[_Place, dict[int, None]] = {}  # the writes whose outcome is unknown

    def asking(self, world: World, process: Running, request: int, operation: Operation) -> None:
        if isinstance(operation, MemoryPut | MemoryRemove):
            self._asked.of(process)[request] = operation
            self._unanswered.setdefault((process.host.name, operation.key), {})[request] = None

    def releasing(self, world: World, process: Running, effect: Effect) -> None:
        if isinstance(effect, Reply):
            operation = self._asked.of(process).pop(effect.request_id, None)
            if operation is not None:
                outcome = effect.at(process.host.clocks.monotonic(world.now))
                if isinstance(outcome, Success) or outcome.kind is not FailureKind.NO_QUORUM:  # that may take effect
                    self._answered(process, effect.request_id, operation, isinstance(outcome, Success))
                if isinstance(outcome, Success) and {"term", "seq"} <= set(outcome.result):
                    term, seq = outcome.result["term"], outcome.result["seq"]
                    self._written[process.host.name, operation.key] = int(str(term)), int(str(seq))

    def _answered(self, process: Running, request: int, operation: MemoryPut | MemoryRemove, done: bool) -> None:
        place = (process.host.name, operation.key)
        self._unanswered[place].pop(request, None)
        if done:
            self._last[place] = request, operation

    def _cut_off(self, world: World, owner: Host, key: str) -> bool:
        """Return True if an operator's new term has discarded the write. A backup's takeover never may."""
        nodes = (host for host in world.hosts.values() if host.home.swarm == owner.home.swarm)
        if world.scenario.backups and all(host.honest and not host.rotten for host in nodes):
            return False
        term, seq = self._written.get((owner.name, key), (0, 0))
        close = world.ledger.chain.close_of(owner.home.swarm, term)
        return close is not None and seq > close[0]

    def ended(self, world: World, core: Sequence[Host]) -> Iterator[str]:
        for (name, key), (request, operation) in self._last.items():
            owner = world.hosts[name]
            excused = not owner.honest or owner.rotten or max(self._unanswered[name, key], default=0) > request
            if (
                excused
                or self._cut_off(world, owner, key)
                or current_queen(world, owner) not in core
                or not world.member(owner)
            ):
                continue
            wanted = operation.value if isinstance(operation, MemoryPut) else None
            for host in core:
                if host.process is not None and host.honest and world.member(host):
                    found = host.process.node.context.replica.get(owner.home.swarm, COLLECTION, key)
                    if (None if found is None else found.value) != wanted:
                        yield f"{host.name} is missing an acknowledged write: {name}'s {key!r}"
