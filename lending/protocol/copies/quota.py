"""Enforces a borrower's disk quota in a pool (`Pool.keep_mib`), except for the part reserved for workspaces.

Each kind of data is handled differently when the quota is full:

- Unacknowledged results and changes awaiting review are never deleted. The borrower's next tasks are refused instead.
- Agent histories and changes that are not awaiting review are deleted, oldest first.
- The input and output files of tasks are only cached, in whatever space remains.

The newest item of each kind is kept regardless of size, so that a conversation can always continue.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TypeVar

from msgspec import Struct
from msgspec.structs import replace

from lending.protocol.coding.lender.conversations import Conversation
from lending.protocol.coding.lender.project.drafts import Draft
from lending.protocol.effects.agent_io import HISTORY_SHARE, KEEP_MIB, Pool, RunCopied, RunEnded
from lending.protocol.lender.notices import FilesCame, FilesMovedHere, KeptChanged
from lending.protocol.lender.roster import Covers, Run
from lending.protocol.lender.state import LenderState
from lending.protocol.messages.task_messages import CONVERSATION_S, TaskOrder, TaskResult
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.messages import Bytes32, Natural
from mesh.protocol.outbox import Outbox
from wire import cbor
from wire.ids import PeerId
from wire.time import Instant, seconds
from wire.types import MIB

MAX_COPIES = 1000  # per borrower and pool
MAX_ROOTS = 1024  # per copy
DELETE_WITHIN = seconds(60)  # excess data is deleted in batches, because each deletion reads many manifests
RETRY_AFTER_S = 5


class Copy(Struct, frozen=True, array_like=True, kw_only=True):
    """The body of a COPY record, which lists the cached directories that belong to one run or move.

    The record is written only in snapshots and on clean shutdown. If a crash loses it, the cached data has no known
    owner, and is erased the next time this node processes a deletion.
    """

    run: str  # the run name or move ID
    borrower: PeerId
    type: str
    task: str
    conversation: str
    ends_ms: Natural
    roots: tuple[Bytes32, ...] = ()
    size: Natural = 0

    def with_roots(self, roots: Iterable[bytes | None], size: int) -> Copy:
        joined = tuple(dict.fromkeys((*self.roots, *filter(None, roots))))
        return replace(self, roots=joined[-MAX_ROOTS:], size=self.size + size)


Kept = TypeVar("Kept", bound=Conversation | Draft | Copy)


class DiskQuota(Service):
    """Tracks who owns each cached directory, and enforces each borrower's quota.

    This service must receive notices before `Runs` does.
    """

    name = "copies"

    def __init__(self, context: Context, lender: LenderState) -> None:
        self._context = context
        self._lender = lender
        self._copies: dict[str, Copy] = {}  # by the name of the run, the oldest first
        self._excess: list[bytes] = []  # directories pending deletion
        lender.files.cache_found(lambda: [root for copy in self._copies.values() for root in copy.roots])

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {
            FilesCame: self._on_files,
            FilesMovedHere: self._on_moved_files,
            RunCopied: self._on_copied,
            RunEnded: self._on_ended,
            KeptChanged: self._trim,
        }

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.COPY:
            copy = cbor.decode_as(body, Copy)
            self._copies[copy.run] = copy
        return kind is RecordKind.COPY

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.COPY, cbor.encode_struct(copy)) for copy in self._copies.values()]

    def stop(self, now: Instant, out: Outbox) -> None:
        for kind, body in self.records():
            out.persist(kind, body)

    def refusal(self, borrower: PeerId, order: TaskOrder, pool: Pool) -> TaskResult | None:
        """Refuse a task while the borrower's quota is filled by data that this node may not delete."""
        if borrower == self._context.me.peer:
            return None
        drafts = self._lender.drafts.of_pool(borrower, pool.type) if pool.works_on else []
        waiting = sum(draft.size for draft in drafts if draft.waits and draft.conversation != order.conversation)
        room = max(MIB, self._room(pool.type))
        if waiting + self._lender.results.size(borrower, pool.type) <= room:
            return None
        full = f"exceed your disk quota of {room / MIB:,.1f} MiB at {self._context.me.name}"
        if waiting > room:
            why = (
                f"changes awaiting review {full}: wait for the review, or withdraw a change with `zenmesh"
                " conversation rm`"
            )
            return TaskResult(order.run, None, why)
        why = f"results that your node has not fetched {full}"
        return TaskResult(order.run, None, why, lost=True, trouble=True, retry_after_s=RETRY_AFTER_S)

    def delete(self, covers: Covers) -> list[bytes]:
        """Forget the cached copies that match the predicate `covers`, and return their directories for deletion.

        The result also includes any directories that were evicted earlier to enforce a quota and have not been
        deleted yet.
        """
        found = [copy for copy in self._copies.values() if covers(copy.borrower, copy.task, copy.conversation)]
        return self._excess + [root for copy in found for root in self._copies.pop(copy.run).roots]

    def _copy_of(self, run: Run, now: Instant) -> Copy:
        return self._copy(run.name, run.borrower, run.pool.type, run.order.task, run.order.conversation, now)

    def _copy(self, name: str, borrower: PeerId, type_: str, task: str, conversation: str, now: Instant) -> Copy:
        ends_ms = self._context.wall_ms(now) + CONVERSATION_S * 1000
        new = Copy(run=name, borrower=borrower, type=type_, task=task, conversation=conversation, ends_ms=ends_ms)
        return self._copies.setdefault(name, new)

    def _note(self, name: str, roots: Iterable[bytes | None], size: int, now: Instant, out: Outbox) -> None:
        run = self._lender.roster.runs.get(name)
        if (copy := self._copies.get(name) if run is None else self._copy_of(run, now)) is not None:
            self._copies[name] = copy.with_roots(roots, size)
            out.notify(KeptChanged(copy.borrower, copy.type))

    def _on_files(self, came: FilesCame, now: Instant, out: Outbox) -> None:
        self._copy_of(came.run, now)  # its run may have ended
        self._note(came.run.name, [came.root], came.size, now, out)

    def _on_moved_files(self, came: FilesMovedHere, now: Instant, out: Outbox) -> None:
        copy = self._copy(came.move.hex(), came.borrower, came.type, came.task, came.conversation, now)
        # The rounds of a move share most of their chunks.
        self._note(copy.run, [came.root], max(0, came.size - copy.size), now, out)

    def _on_copied(self, copied: RunCopied, now: Instant, out: Outbox) -> None:
        self._note(copied.run, [copied.root], copied.size, now, out)

    def _on_ended(self, ended: RunEnded, now: Instant, out: Outbox) -> None:
        if any(roots := (*ended.packed, ended.files, ended.output_files, ended.state)):
            self._note(ended.run, roots, ended.files_size + ended.state_size, now, out)

    def _room(self, type_: str) -> int:
        pool = self._lender.roster.pools.get(type_)
        return (KEEP_MIB if pool is None else pool.keep_mib) * MIB // HISTORY_SHARE

    def _trim(self, changed: KeptChanged, now: Instant, out: Outbox) -> None:
        """Trim a borrower's data in a pool to its quota. Conversations have priority over cached copies."""
        heir_of = self._context.successor_of
        borrower = heir_of(changed.borrower)
        copies = [
            one for one in self._copies.values() if (heir_of(one.borrower), one.type) == (borrower, changed.type)
        ]
        roots, room = self._trim_conversations(borrower, changed.type, out)
        if changed.replaced and not any(changed.replaced in copy.roots for copy in copies):
            roots.append(changed.replaced)  # its turn was removed or trimmed, so no later deletion would name it
        roots += self._trim_copies(copies, room - self._lender.results.size(borrower, changed.type), now)
        if roots and not self._excess:
            self._context.timers.set(self.name, now + DELETE_WITHIN, self._delete_excess)
        self._excess += roots

    def _trim_conversations(self, borrower: PeerId, type_: str, out: Outbox) -> tuple[list[bytes], int]:
        """Delete a borrower's oldest idle agent histories and drafts until the rest fit in its disk quota.

        Return the root hashes of the deleted items, and the space that remains.
        """
        lender = self._lender
        histories, drafts = lender.conversations.of_pool(borrower, type_), lender.drafts.of_pool(borrower, type_)
        busy = {one.conversation for one in drafts if one.waits or lender.roster.has_turn(*one.key)}
        room = self._room(type_) - sum(one.size for one in drafts if one.conversation in busy)
        kept: list[Conversation | Draft] = [*histories, *(one for one in drafts if one.conversation not in busy)]
        old, room = _beyond(room, kept)
        lender.conversations.end([one for one in old if isinstance(one, Conversation)], out)
        lender.drafts.end([one for one in old if isinstance(one, Draft)], out)
        roots = (one.state if isinstance(one, Conversation) else one.changes for one in old)
        return list(filter(None, roots)), room

    def _trim_copies(self, copies: list[Copy], room: int, now: Instant) -> list[bytes]:
        """Drop the cached copies that have expired, exceed MAX_COPIES, or do not fit in `room` bytes.

        Return their root hashes.
        """
        too_large, _ = _beyond(room, copies)
        expired = [copy for copy in copies if copy.ends_ms <= self._context.wall_ms(now)]
        roots: list[bytes] = []
        for copy in (*too_large, *copies[:-MAX_COPIES], *expired):
            if copy.run in self._copies and copy.run not in self._lender.roster.runs:
                roots += filter(None, self._copies.pop(copy.run).roots)
        return roots

    def _delete_excess(self, now: Instant, out: Outbox) -> None:
        roots, self._excess = self._excess, []
        self._lender.files.delete(roots, None, now, out)


def _beyond(room: int, kept: list[Kept]) -> tuple[list[Kept], int]:
    """Fill `room` with the newest items first. Return the items that do not fit, and the space that remains.

    The newest item of each type is always kept.
    """
    beyond, kinds, left = [], set[type](), room
    for one in sorted(kept, key=lambda one: one.ends_ms)[::-1]:
        room -= one.size
        if room < 0 and type(one) in kinds:
            beyond.append(one)
        else:
            left -= one.size
        kinds.add(type(one))
    return beyond, left
