"""Maintains the entries that the node itself keeps in its swarm's log, such as its catalog.

No request waits for these writes, so the writes are deferred until the node is in sync with a majority. By then, a
node whose home was rolled back has recovered its own log, so writing to the log cannot fork it.
"""

from __future__ import annotations

from collections.abc import Mapping

from crdt.ops import Op, OpKind
from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import OwnEntryWanted, SigningChanged
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.lifecycle import Lifecycle
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.anti_entropy import AntiEntropy
from mesh.protocol.replication.writer import Writer
from wire.time import Instant, seconds

RETRY = seconds(10)  # after a refused write: the log is full, or no quorum answers


class OwnEntries(Service):
    """Writes the node's own entries, skipping those that already have the desired value."""

    def __init__(self, context: Context, writer: Writer, sync: AntiEntropy) -> None:
        self._context = context
        self._writer = writer
        self._sync = sync
        self._wanted: dict[tuple[str, str], OwnEntryWanted] = {}
        self._due = False

    def notices(self) -> Mapping[type, OnNotice]:
        return {OwnEntryWanted: self._want, SigningChanged: lambda changed, now, out: self._check(now, out)}

    def end_step(self, now: Instant, out: Outbox) -> None:
        context = self._context
        if self._due and context.signing and context.lifecycle is Lifecycle.OPERATIONAL and not self._cut_off():
            self._due = False
            ops = [op for op in map(self._change, self._wanted.values()) if op is not None]
            if ops and not self._writer.write_now(ops, now, out):
                context.timers.set("own entries", now + RETRY, self._check)

    def _cut_off(self) -> bool:
        """Whether the federation has other members, but this node is not in sync with any of them.

        The lifecycle state does not show this, because a sole voter is OPERATIONAL even when it is isolated.
        """
        context = self._context
        return context.population() > 1 and not (context.links.others(context.me.swarm) and self._sync.in_step())

    def _want(self, entry: OwnEntryWanted, now: Instant, out: Outbox) -> None:
        self._wanted[entry.collection, entry.key] = entry
        self._check(now, out)

    def _check(self, now: Instant, out: Outbox) -> None:
        self._due = True

    def _change(self, entry: OwnEntryWanted) -> Op | None:
        """Return the op that sets the entry to its desired value, or None if it already has that value."""
        replica, me = self._context.replica, self._context.me
        found = replica.get(me.swarm, entry.collection, entry.key)
        if entry.value == (None if found is None else found.value):
            return None
        if entry.value is not None:
            return Op(entry.collection, entry.key, OpKind.PUT, entry.value, ())
        observed = replica.observed(me.author, entry.collection, entry.key)
        return Op(entry.collection, entry.key, OpKind.DEL, None, observed)
