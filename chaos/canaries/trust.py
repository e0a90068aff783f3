"""Injected bugs that skip checking signatures, future timestamps, or the hashes in version vectors."""

from __future__ import annotations

from typing import TypeVar

from msgspec import structs

from chaos.canaries.patching import plant
from chaos.simulator.host import Running
from chaos.simulator.rules import Rules
from crdt.replica import Receipt
from crdt.sync.messages import Hello, VectorRow, Want, Wants
from crdt.sync.session import SyncEvent, SyncSession, _Heard
from mesh.protocol.replication.anti_entropy import AntiEntropy, _Active
from mesh.protocol.replication.writer import Writer
from wire.ids import PeerId
from wire.time import Instant

Said = TypeVar("Said", VectorRow, Want)


class SignatureNotChecked(Rules):
    """Injected bug: every signature is accepted without verification."""

    def booted(self, process: Running) -> None:
        process.node.context.replica.verify = lambda public, message, signature: True


class ClockFromTheFuture(Rules):
    """Injected bug: a node advances its clock to every batch's timestamp, even one far in the future."""

    def booted(self, process: Running) -> None:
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


class VectorIgnoresHash(Rules):
    """Injected bug: version vectors are compared by sequence number only, not by hash."""

    def booted(self, process: Running) -> None:
        syncing = process.node.services.find(AntiEntropy)
        prepared = syncing._prepared

        def planted_session(_: object, peer: PeerId, now: Instant) -> _Active:
            active = prepared(peer, now)
            plant(active.session._on_hello, _hello_without_hashes)
            plant(active.session._on_message, _message_without_hashes)
            return active

        plant(syncing._prepared, planted_session)
