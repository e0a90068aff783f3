"""Compaction limits the disk use of a running node.

The journal grows with every batch. At a size limit, each changed log gets a new snapshot and the journal is dropped.
Only a bounded number of batches is kept in memory (`crdt.owner_log`). A peer that needs older batches receives a
snapshot.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from consensus import checkpoint
from crdt.ops import Author
from crdt.snapshot import encode_snapshot
from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import CompactionDue
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.effects import Compact, Persist, SaveFile
from mesh.protocol.events import DamageFound
from mesh.protocol.messages import BlockRecord
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.anti_entropy import owner_file
from mesh.protocol.shared_log.service import SharedLog
from mesh.protocol.trace import TraceKind
from wire import cbor
from wire.time import Instant

CHAIN_FILE = "chain"
CHECKPOINT_FILE = "checkpoint"  # the state after most of the blocks: a start resumes from it


class Compaction(Service):
    """Counts the bytes written to the journal, and compacts the journal into snapshots."""

    def __init__(self, context: Context, services: Sequence[Service], log: SharedLog) -> None:
        self._context = context
        self._services = services
        self._log = log
        self._written = 0
        self._grew = True  # the chain may have a new checkpoint

    def count_earlier(self, records: Iterable[tuple[int, bytes]]) -> None:
        """Count the journal records from earlier runs towards the compaction limit.

        Without this, a node that restarts often would never reach the limit.
        """
        self._written += sum(len(body) for _, body in records)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        self._grew = True

    def notices(self) -> Mapping[type, OnNotice]:
        return {
            DamageFound: lambda found, now, out: self.repair(found.path, found.detail, out),
            CompactionDue: self._on_due,
        }

    def _on_due(self, due: CompactionDue, now: Instant, out: Outbox) -> None:
        self._written = self._context.config.compact_bytes

    def end_step(self, now: Instant, out: Outbox) -> None:
        """Count the journal bytes of this step, and compact once they reach the limit."""
        if not out.effects:
            return
        if self._grew:
            self._grew = False
            self._save_checkpoint(out)
        for effect in out.effects:
            if type(effect) is Persist:
                self._written += len(effect.body)
        if self._written >= self._context.config.compact_bytes:
            self._compact(dict(self._context.replica.dirty), out)

    def _save_checkpoint(self, out: Outbox) -> None:
        chain = self._context.chain
        newest = chain.checkpoints.newest(chain.height)
        if newest is not None and newest != chain.checkpoints.saved:
            chain.checkpoints.saved = newest
            out.add(SaveFile(name=CHECKPOINT_FILE, data=checkpoint.encode(chain.saved(newest)), durable=False))

    def repair(self, path: str, detail: str, out: Outbox) -> None:
        """Rewrite all snapshots from memory, to repair corruption that the background scrub found."""
        out.trace(TraceKind.DAMAGE, path=path, detail=detail)
        self._context.counters["damage_found"] += 1
        self._log.storage.packs.distrust()
        self._compact(dict.fromkeys(self._context.replica.logs), out)

    def _compact(self, authors: Iterable[Author], out: Outbox) -> None:
        replica = self._context.replica
        snapshots = {owner_file(author): encode_snapshot(replica, author) for author in sorted(authors)}
        snapshots[CHAIN_FILE] = encode_chain(self._context)
        log, pack_bytes = self._log, self._context.config.compact_bytes // 2
        for service in self._services:
            if service.name:
                records = log.storage.compact(pack_bytes, out) if service is log else service.records()
                snapshots[service.name] = service.encode_snapshot(records)
        out.add(Compact(snapshots=snapshots))
        log.storage.packs.empty_unused(out)
        replica.dirty.clear()
        self._written = 0
        self._context.counters["compactions"] += 1


def encode_chain(context: Context) -> bytes:
    return cbor.encode([cbor.encode_struct(BlockRecord(*record)) for record in context.chain.records()])
