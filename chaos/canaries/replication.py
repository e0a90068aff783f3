"""Injected bugs in replication: batches are misapplied or never fetched, a buffer grows, or messages are lost."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

from chaos.canaries.catalog import canary
from chaos.canaries.patching import plant
from chaos.scenarios.actions import Publish, Subscribe
from chaos.scenarios.messaging import burst
from chaos.simulator.host import Running
from crdt.ops import Author
from crdt.owner_log import OwnerLog, Undo
from crdt.replica import Receipt, ReceiptStatus
from crdt.scan import effect_of
from mesh.protocol.messages import Ping
from mesh.protocol.peers.links import Link
from mesh.protocol.replication.anti_entropy import AntiEntropy
from mesh.protocol.replication.cursors import Cursor
from mesh.protocol.replication.subscriptions import Subscriptions, Unread
from wire.time import Instant
from zenmesh.results import Delivery


def _skip_removals(log: OwnerLog, ops: Sequence[bytes], seq: int, hlc: int) -> Undo:
    """Injected bug: apply a batch of operations to a log, but skip the operations that remove data."""
    return OwnerLog._change(log, [op for op in ops if effect_of(op)[1]], seq, hlc)


@canary("merge-forgets-remove", "removals in a batch are ignored")
def merge_forgets_remove(process: Running) -> None:
    """Injected bug: every node ignores the removals in a batch."""
    replica = process.node.context.replica
    room_for = replica.room_for

    def planted_log(_: object, author: Author) -> OwnerLog:
        log = room_for(author)
        plant(log._change, _skip_removals)
        return log

    plant(replica.room_for, planted_log)
    for log in replica.logs.values():
        plant(log._change, _skip_removals)


@canary("dedupe-missing", "a duplicate batch is applied again")
def dedupe_missing(process: Running) -> None:
    """Injected bug: a duplicate batch is treated as new."""
    replica = process.node.context.replica
    receive = replica.receive

    def receive_as_new(_: object, raw: bytes) -> Receipt:
        receipt = receive(raw)
        known = receipt.status is ReceiptStatus.DUPLICATE
        return replace(receipt, status=ReceiptStatus.APPLIED) if known else receipt

    plant(replica.receive, receive_as_new)


@canary("lost-wake-up", "a node never requests the batches that it missed")
def lost_wake_up(process: Running) -> None:
    """Injected bug: a node never starts an anti-entropy session, so it misses whatever gossip does not deliver."""
    doubts = process.node.services.find(AntiEntropy).scheduler
    plant(doubts.certain, lambda _, peer: None)
    plant(doubts.differs, lambda _, peer, root, now, patient=False: None)


@canary("unbounded-buffer", "a connection's old clock samples are never discarded")
def unbounded_buffer(process: Running) -> None:
    """Injected bug: a link keeps every sample of the peer's clock, so its buffer grows without limit."""
    links = process.node.context.links
    answer_of = links.pong

    def keeping(_: object, link: Link, pong: Ping, wall_ms: int, now: Instant) -> bool:
        before = list(link.clock_offsets_ms)
        known = answer_of(link, pong, wall_ms, now)
        link.clock_offsets_ms[:0] = before[: len(before) + 1 - len(link.clock_offsets_ms)] if known else []
        return known

    plant(links.pong, keeping)


# A subscriber pauses during a burst of messages.
OVERRUN = (Subscribe(at_ms=0, host="s2", pause_ms=10_000), Publish(at_ms=4_000, host="s1"), *burst("s1", 5_000))


@canary("silent-gap", "a subscriber is not told about the messages that it missed", agents=False, plot=OVERRUN)
def silent_gap(process: Running) -> None:
    """Injected bug: a lagging subscriber skips to the oldest retained message without being notified of the gap."""

    def deliver(service: Subscriptions, unread: Unread, prefix: str, cursor: Cursor) -> Iterator[Delivery]:
        return (item for item in Subscriptions._deliver(service, unread, prefix, cursor) if item["kind"] != "gap")

    plant(process.node.services.find(Subscriptions)._deliver, deliver)
