"""The lender's side of a deletion: erases all of a borrower's work from the lender's disk.

    stop its runs ──► forget its records ──► DeleteKept ──► delete its chunks ──► compact the journal ──► confirm

A deletion stays in the journal until its last step, so it starts over after a restart. Each step is idempotent. A
borrower can delete only its own work, because records are looked up by the peer ID of the requesting node.

The audit history of a blocked or expelled swarm is kept: the lender needs it to see how its API key was used.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial

from msgspec import Struct

from consensus.membership import MemberState
from lending.protocol.copies.quota import DiskQuota
from lending.protocol.effects.agent_io import DeleteKept, KeptDeleted
from lending.protocol.lender.roster import Covers
from lending.protocol.lender.runs import Runs
from lending.protocol.lender.state import LenderState
from lending.protocol.messages.senders import guarded
from lending.protocol.messages.task_messages import MAX_FORWARDS, CopiesDeleted, DeleteCopies
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Heard
from mesh.protocol.core.notices import CompactionDue, Departed
from mesh.protocol.core.service import Inbound, OnNotice, Service
from mesh.protocol.core.timers import Call
from mesh.protocol.effects import Instruct, RecordKind
from mesh.protocol.outbox import Outbox
from mesh.protocol.trace import TraceKind
from wire import cbor
from wire.ids import PeerId, SwarmId
from wire.time import Instant, seconds
from wire.types import MessageType

AGAIN = seconds(0.1)  # the initial retry delay while runs or agents are still using the files; it doubles each time
LONGEST_PAUSE = seconds(30)
BETWEEN = seconds(1)  # between two deletions, since each compacts the journal
BETWEEN_DEPARTED = seconds(0.02)  # the pause after a deletion that leaves its compaction to the next one


class Deletion(Struct, frozen=True, array_like=True):
    """The body of a DELETION record."""

    swarm: bytes
    peers: tuple[PeerId, ...]  # the swarm's nodes whose work is deleted
    asked: DeleteCopies | None = None  # None: all of their work
    keeps_results: bool = False  # the swarm has only expired, and would run its finished tasks again without them

    def covers(self) -> Covers:
        if (asked := self.asked) is None:
            return lambda peer, task, conversation: peer in self.peers
        tasks, conversations = frozenset(asked.tasks), frozenset(asked.conversations)
        return lambda peer, task, conversation: (
            peer in self.peers and (task in tasks or conversation in conversations)
        )


class Deletions(Service):
    """Performs deletions one at a time. A deletion that must wait does not block the others."""

    name = "deletions"

    def __init__(
        self,
        context: Context,
        direct: Direct,
        lender: LenderState,
        runs: Runs,
        quota: DiskQuota,
        has_erased: Callable[[PeerId, DeleteCopies, Call, Instant, Outbox], bool],
        remove_too: Callable[[Sequence[str], Call, Instant, Outbox], None],
    ) -> None:
        self._context = context
        self._direct = direct
        self._lender = lender
        self._runs = runs
        self._quota = quota
        # Pending deletions, with the directories found so far; the first is in progress.
        self._waiting: dict[Deletion, list[bytes]] = {}
        self._owes_compaction = False  # finished deletions still have records in the journal
        self._busy = False
        self._pause = AGAIN
        # A backup first erases its copy of the tasks, and then calls back.
        self._has_erased = has_erased
        # A queen removes the tasks that its predecessor has removed, and then calls back.
        self._remove_too = remove_too

    def messages(self) -> Mapping[MessageType, Inbound]:
        heard = {MessageType.DELETE_COPIES: Heard(DeleteCopies, self._on_request)}
        return self._direct.table(guarded(self._context, heard, {}))

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {KeptDeleted: self._on_kept_deleted, Departed: self._on_departed}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.DELETION:
            self._waiting[cbor.decode_as(body, Deletion)] = []
        return kind is RecordKind.DELETION

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.DELETION, cbor.encode_struct(deletion)) for deletion in self._waiting]

    def begin(self, now: Instant, out: Outbox) -> None:
        if self._waiting and not self._busy:
            self._next_after(AGAIN, now)

    def _on_departed(self, departed: Departed, now: Instant, out: Outbox) -> None:
        self._add(Deletion(departed.swarm, departed.peers, keeps_results=departed.may_return), now, out)

    def _on_request(self, peer: PeerId, asked: DeleteCopies, now: Instant, out: Outbox) -> None:
        if peer in self._context.successors():  # a replaced queen has nothing at a lender
            self._follow_predecessor(peer, asked, now, out)
            return
        if not self._has_erased(peer, asked, partial(self._on_request, peer, asked), now, out):
            return
        swarm = self._context.me.swarm if peer == self._context.me.peer else self._context.swarm_of(peer)
        # If the request is ignored because another deletion is pending, the borrower resends it.
        if swarm is not None and not any(peer in other.peers for other in self._waiting):
            self._add(Deletion(swarm, (peer, *self._context.speaks_for(peer)[1:]), asked), now, out)

    def _follow_predecessor(self, peer: PeerId, asked: DeleteCopies, now: Instant, out: Outbox) -> None:
        def confirm(then: Instant, late: Outbox) -> None:
            self._direct.send(peer, MessageType.COPIES_DELETED, CopiesDeleted(asked.request, ()), then, late)

        if any(backup.peer == peer for backup in self._context.own_backups()):
            self._remove_too(asked.tasks, confirm, now, out)

    def _add(self, deletion: Deletion, now: Instant, out: Outbox) -> None:
        if deletion not in self._waiting:
            self._waiting[deletion] = []
            out.persist(RecordKind.DELETION, cbor.encode_struct(deletion))
        if not self._busy:
            self._next_after(1, now)

    def _next_after(self, pause: Instant, now: Instant) -> None:
        self._busy = True
        self._context.timers.set(self.name, now + pause, self._forget_records)

    def _try_later(self, now: Instant, out: Outbox) -> None:
        if self._owes_compaction:
            self._request_compaction(out)
        first = next(iter(self._waiting))
        self._waiting[first] = self._waiting.pop(first)
        self._next_after(self._pause, now)
        self._pause = min(2 * self._pause, LONGEST_PAUSE)

    def _forget_records(self, now: Instant, out: Outbox) -> None:
        self._busy = bool(self._waiting)
        if not self._waiting:
            return
        (deletion, roots), lender = next(iter(self._waiting.items())), self._lender
        covers, asked = deletion.covers(), deletion.asked
        arriving = any(covers(one.borrower, "", one.conversation) for one in lender.roster.arriving.values())
        if not self._runs.cancel(covers, now, out) or arriving or lender.reviews.is_accepting(covers):
            self._try_later(now, out)
            return
        roots += lender.reviews.close_all(covers, now, out) if asked is None else lender.reviews.delete(covers)
        if not deletion.keeps_results:
            roots += lender.results.delete(covers)
            lender.outcomes.delete(covers, now)
        roots += self._quota.delete(covers)
        roots += lender.drafts.delete(covers, out) + lender.conversations.delete(covers, out, forwards=asked is None)
        if not self._keeps_history(SwarmId(deletion.swarm)):
            lender.history.delete_texts(
                deletion.swarm, lambda task: asked is None or covers(deletion.peers[0], task, ""), out
            )
        order = DeleteKept(
            borrower=deletion.swarm.hex(),
            conversations=None if asked is None else frozenset(asked.conversations),
            runs=(*lender.roster.runs, *lender.roster.stopping),
        )
        out.add(Instruct(order=order))

    def _keeps_history(self, swarm: SwarmId) -> bool:
        is_expelled = self._context.chain.member_state(swarm) is MemberState.EXPELLED
        return is_expelled or self._lender.entitlement.is_blocked(swarm)

    def _on_kept_deleted(self, deleted: KeptDeleted, now: Instant, out: Outbox) -> None:
        deletion, roots = next(iter(self._waiting.items()))
        if deleted.done:
            self._lender.files.delete(roots, partial(self._compact, deletion), now, out)
        else:
            self._try_later(now, out)

    def _compact(self, deletion: Deletion, now: Instant, out: Outbox) -> None:
        del self._waiting[deletion]
        out.trace(
            TraceKind.DELETION, swarm=self._context.name_of(SwarmId(deletion.swarm)), all=deletion.asked is None
        )
        if deletion.asked is None and self._waiting:  # many workers can expire together, and share one compaction
            self._owes_compaction = True
            self._next_after(BETWEEN_DEPARTED, now)
            return
        self._request_compaction(out)
        # The compaction runs at the end of this step.
        self._context.timers.set(self.name, now + 1, partial(self._confirm, deletion))

    def _request_compaction(self, out: Outbox) -> None:
        self._owes_compaction = False
        out.notify(CompactionDue())

    def _confirm(self, deletion: Deletion, now: Instant, out: Outbox) -> None:
        if deletion.asked is not None:
            moved_to = tuple(dict.fromkeys(self._lender.conversations.forwards(deletion.covers())))[:MAX_FORWARDS]
            answer = CopiesDeleted(deletion.asked.request, moved_to)
            self._direct.send(deletion.peers[0], MessageType.COPIES_DELETED, answer, now, out)
        self._pause = AGAIN
        self._next_after(BETWEEN, now)
