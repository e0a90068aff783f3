"""Decides which lenders may run a task that names none: this swarm, its fleet, and the trusted lenders.

Trust belongs to the swarm, so the queen's list is replicated to its backups. The list combines this node's
configuration with what it has inherited: the configurations of earlier queens, and the lenders that had run the
swarm's tasks before it was upgraded from 0.11. `trust/remove` removes an inherited entry.

Removed entries are remembered, because the permits of running tasks and the configurations of backups may still
list them. Past lenders are added only if the daemon has stored `UPGRADE_SNAPSHOT`, so a lost snapshot adds nobody.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress

from msgspec import Struct

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.config import config_of
from lending.protocol.effects.archive_io import Search
from mesh.protocol.commands import Outcome, ServiceOperation, Success, operation
from mesh.protocol.core.context import Context
from mesh.protocol.core.names import ambiguity, swarm_named, unique_name
from mesh.protocol.core.notices import TrustChanged
from mesh.protocol.core.service import OnCommand, OnNotice, Service, reply_immediately
from mesh.protocol.effects import RecordKind
from mesh.protocol.outbox import Outbox
from mesh.protocol.trace import TraceKind
from wire import cbor
from wire.errors import StoreError
from wire.ids import PeerId, SwarmId
from wire.time import Instant
from zenmesh import results

EVERY_MEMBER = "*"
_UPGRADE = ""  # in place of a node: the source of the past lenders


class TrustConfigured(Struct, frozen=True, array_like=True):
    """The runtime has read `trusted` from config.toml again."""

    trusted: tuple[str, ...]


class _Saved(Struct, frozen=True, array_like=True):
    """The body of a TRUSTED_LENDERS record. It replaces any earlier one."""

    entries: tuple[tuple[str, str], ...]  # the node that configured the entry; a name, an ID or `EVERY_MEMBER`
    removed: tuple[tuple[str, str], ...] = ()  # at another queen, so they no longer count in that node's config.toml
    withdrawn: tuple[str, ...] = ()  # the entries that were once in the list, and have not been added again
    writer: str = ""  # the node that saved this record, or `_UPGRADE`


_UPGRADING = _Saved((), writer=_UPGRADE)
UPGRADE_SNAPSHOT = cbor.encode([[int(RecordKind.TRUSTED_LENDERS), cbor.encode_struct(_UPGRADING)]])


@operation("trust/remove")
class RemoveTrust(ServiceOperation):
    """Stop trusting a lender that an upgrade or an earlier queen added. The others are listed in config.toml."""

    swarm: str
    """The lender's name or ID, or `*`."""


class TrustedLenders(Service):
    """Tracks the configuration's `trusted` list, and keeps the inherited entries."""

    name = "trusted-lenders"
    is_journaled = False

    def __init__(self, context: Context, store: TaskStore) -> None:
        self._context = context
        self._store = store
        self._configured = config_of(context).trusted
        self._saved: _Saved | None = None
        self._swarms: set[SwarmId] | None = set()  # None: every member
        self._withdrawn: set[SwarmId] | None = set()

    def commands(self) -> Mapping[type, OnCommand]:
        return {RemoveTrust: reply_immediately(self._remove)}

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {TrustConfigured: self._on_configured}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.TRUSTED_LENDERS:
            self._saved = cbor.decode_as(body, _Saved)
        return kind is RecordKind.TRUSTED_LENDERS

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [] if self._saved is None else [(RecordKind.TRUSTED_LENDERS, cbor.encode_struct(self._saved))]

    def begin(self, now: Instant, out: Outbox) -> None:
        if self._saved != _UPGRADING:
            self._save(self._inherited(), out)
            return
        past = sorted(set(self._past_lenders()) - {self._context.me.swarm})
        self._save([(_UPGRADE, swarm.hex()) for swarm in past], out)
        if past:
            why = "they ran this swarm's tasks before the upgrade: see `zenmesh trust`"
            out.trace(TraceKind.TRUSTED, lenders=", ".join(map(self._context.name_of, past)), reason=why)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        self._resolve(out)

    def status(self, now: Instant) -> Mapping[str, object]:
        # Clients compare these with the members' names, so a name that a later member has reused is omitted.
        entries = (entry for _, entry in self._entries() if not ambiguity(self._context.chain, entry))
        return {"trusted": sorted(set(map(self._name_of, entries)))}

    def trusts(self, swarm: SwarmId | None) -> bool:
        return self._swarms is None or swarm in self._swarms or self._context.is_in_fleet(swarm)

    def is_withdrawn(self, swarm: SwarmId) -> bool:
        """Return True if the user has stopped trusting this swarm."""
        return (self._withdrawn is None or swarm in self._withdrawn) and not self.trusts(swarm)

    def _on_configured(self, notice: TrustConfigured, now: Instant, out: Outbox) -> None:
        self._configured = notice.trusted
        self._save(self._inherited(), out)

    def _remove(self, asked: RemoveTrust, now: Instant, out: Outbox) -> Outcome:
        inherited, name = self._inherited(), self._name_of(asked.swarm)
        kept = [(node, entry) for node, entry in inherited if self._name_of(entry) != name]
        self._save(kept, out, [row for row in inherited if row not in kept])
        return Success(result=results.TrustRemoved(removed=kept != inherited))

    def _past_lenders(self) -> Iterator[SwarmId]:
        """Yield the swarms that hold or have run a task."""
        context, tasks = self._context, self._store.all_active()
        for member in context.chain.members():
            with suppress(StoreError):
                tasks += self._store.search(Search(swarm=member.name), 1)
        # A task from before 0.3 has no attempts until the store has begun.
        lenders = (peer for task in tasks for peer in (task.lender, *(one.lender for one in task.attempts)))
        return filter(None, (context.swarm_behind(PeerId(peer)) for peer in lenders))

    def _entries(self) -> tuple[tuple[str, str], ...]:
        return () if self._saved is None else self._saved.entries

    def _inherited(self) -> list[tuple[str, str]]:
        return [row for row in self._entries() if row[0] != self._context.me.peer]

    def _save(self, inherited: list[tuple[str, str]], out: Outbox, dropped: Iterable[tuple[str, str]] = ()) -> None:
        me, earlier = self._context.me.peer, self._saved or _Saved(())
        own = [(me, entry) for entry in self._configured]
        if earlier.writer != me:  # this node has taken over, so the former queen's removals override its file
            names = set(map(self._name_of, earlier.withdrawn))
            dropped = [row for row in own if self._name_of(row[1]) in names and row not in earlier.removed]
        removed = tuple(row for row in (*earlier.removed, *dropped) if row[0] != me or row in own)
        entries = (*inherited, *(row for row in own if row not in removed))
        names = {self._name_of(entry) for _, entry in entries}
        former = {*earlier.withdrawn, *(entry for _, entry in earlier.entries)}
        saved = _Saved(entries, removed, tuple(sorted(one for one in former if self._name_of(one) not in names)), me)
        if saved != self._saved:
            self._saved = saved
            self.save_snapshot(out)
        self._resolve(out)

    def _resolve(self, out: Outbox) -> None:
        before = self._swarms, self._withdrawn
        self._swarms = self._swarms_of([entry for _, entry in self._entries()])
        self._withdrawn = self._swarms_of(self._saved.withdrawn if self._saved else ())
        if (self._swarms, self._withdrawn) != before and not before[1] == self._withdrawn == set():
            out.notify(TrustChanged())

    def _swarms_of(self, entries: Sequence[str]) -> set[SwarmId] | None:
        return None if EVERY_MEMBER in entries else {swarm_named(self._context.chain, one) for one in entries}

    def _name_of(self, entry: str) -> str:
        """Return the name for an ID, if it is unambiguous. Return any other entry unchanged."""
        swarm = swarm_named(self._context.chain, entry)
        return unique_name(self._context.chain, swarm) if entry.lower() == swarm.hex() else entry
