"""Injected bugs that skip checking signatures, future timestamps, or the hashes in version vectors."""

from __future__ import annotations

from typing import TypeVar

from msgspec import structs

from chaos.canaries.catalog import WITH_A_LIAR, canary
from chaos.canaries.patching import plant
from chaos.simulator.host import Running
from crdt.replica import Receipt
from crdt.sync.messages import Hello, VectorRow, Want, Wants
from crdt.sync.session import SyncEvent, SyncSession, _Heard
from mesh.protocol.replication.anti_entropy import AntiEntropy, _Active
from mesh.protocol.replication.writer import Writer
from wire.ids import PeerId
from wire.time import Instant

Said = TypeVar("Said", VectorRow, Want)


WITH_MUCH_TO_SAY = 10  # swarms; corruption rarely hits a batch's signature, so that bug needs heavy traffic


@canary("signature-not-checked", "every signature is accepted", swarms=WITH_MUCH_TO_SAY)
def signature_not_checked(process: Running) -> None:
    """Injected bug: every signature is accepted without verification."""
    process.node.context.replica.verify = lambda public, message, signature: True


@canary("clock-from-the-future", "the clock accepts timestamps far in the future")
def clock_from_the_future(process: Running) -> None:
    """Injected bug: a node advances its clock to every batch's timestamp, even one far in the future."""
    replica, clock = process.node.context.replica, process.node.services.find(Writer)._clock
    receive = replica.receive

    def adopting(_: object, raw: bytes) -> Receipt:
        receipt = receive(raw)
        head = replica.head(receipt.author)
        clock.observe(0 if head is None else head.hlc)
        return receipt

    plant(replica.receive, adopting)


def _hello_without_hashes(session: SyncSession, hello: Hello) -> None:
    SyncSession._on_hello(
        session, structs.replace(hello, rows=tuple(_with_local_hash(session, row) for row in hello.rows))
    )


def _message_without_hashes(session: SyncSession, message: _Heard) -> list[SyncEvent]:
    if isinstance(message, Wants):
        message = structs.replace(message, wants=tuple(_with_local_hash(session, want) for want in message.wants))
    return SyncSession._on_message(session, message)


def _with_local_hash(session: SyncSession, said: Said) -> Said:
    """Injected bug: replace the log hash that a peer reported with the local hash, so that the two always match."""
    log = session._replica.logs.get(said.author)
    mine = log.head_at(said.seq) if log is not None else None
    return said if mine is None else structs.replace(said, hash=mine.hash)


@canary(
    "version-vector-ignores-hash",
    "two logs of the same length are assumed to have the same contents",
    swarms=WITH_A_LIAR,
)
def vector_ignores_hash(process: Running) -> None:
    """Injected bug: version vectors are compared by sequence number only, not by hash."""
    syncing = process.node.services.find(AntiEntropy)
    prepared = syncing._prepared

    def planted_session(_: object, peer: PeerId, now: Instant) -> _Active:
        active = prepared(peer, now)
        plant(active.session._on_hello, _hello_without_hashes)
        plant(active.session._on_message, _message_without_hashes)
        return active

    plant(syncing._prepared, planted_session)
