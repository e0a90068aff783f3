"""The backup's side of replication: stores the queen's parcels and applies its deletions.

A parcel is stored and confirmed only after its directories have arrived, so the copy is always a past state of the
queen, with all its files.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from lending.protocol.backups.copy import Copy
from lending.protocol.backups.messages import MAX_PARCEL, Parcel, WorkCopied, WorkCopy, own_log_heads
from lending.protocol.backups.sessions import lacks_session
from lending.protocol.backups.stream import directories
from lending.protocol.borrower.records.store import TaskStore, checksum
from lending.protocol.messages.task_messages import DeleteCopies
from lending.protocol.transfers.files import Files
from lending.protocol.transfers.service import NOT_OFFERED
from mesh.protocol.core.context import Context
from mesh.protocol.core.eligible_backups import lists_eligible, why_no_takeover
from mesh.protocol.core.notices import CompactionDue
from mesh.protocol.core.service import Inbound, Service
from mesh.protocol.core.timers import Call
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire import cbor
from wire.errors import ProtocolViolation, RemoteError, StoreError
from wire.ids import PeerId
from wire.time import Instant, seconds
from wire.types import Channel, MessageType

FETCHES = 8  # concurrent directory fetches
AGAIN = seconds(5)


RemoveCopies = Callable[[Sequence[str], Sequence[bytes], Call, Instant, Outbox], None]  # see `Removals`


@dataclass(slots=True, eq=False)
class _Incoming:
    sender: PeerId
    stream: bytes
    number: int = 0  # the number of the next expected part
    answer: WorkCopied | None = None  # the answer to the previous part, in case that is resent
    data: bytearray = field(default_factory=bytearray)
    parcel: Parcel | None = None  # a complete parcel whose directories are still being fetched
    roots: list[bytes] = field(default_factory=list)
    unasked: list[bytes] = field(default_factory=list)
    fetching: int = 0
    here: set[bytes] = field(default_factory=set)  # the open tasks' directories that are already stored
    missing: set[bytes] = field(default_factory=set)  # the directories that the queen itself does not have
    wanted: set[str] = field(default_factory=set)  # the tasks requested for an unfinished copy, until they arrive


class _Standing(NamedTuple):
    """Whether the queen waits for this backup in one epoch, before rules 9, when any backup may take over."""

    epoch: int
    awaited_until_ms: int  # 0 if its queen does not wait for it


def reaches_other_voters(context: Context) -> bool:
    """Return True if this node is connected to enough other voters to confirm a takeover in its swarm."""
    chain, member = context.chain, context.chain.member(context.me.swarm)
    others = (chain.member(one.swarm) for one in chain.validators().validators if one.swarm != context.me.swarm)
    linked = [one for one in others if one is not None and context.links.of_swarm(one.swarm) is not None]
    carriers = (contact.carrier for one in linked if (contact := context.dialer.contacts().get(one.peer)))
    needs_queen = member is not None and all(carrier == member.peer for carrier in carriers)  # as its only relay
    return not needs_queen and chain.validators().is_quorum(one.swarm for one in linked)


class Receiver(Service):
    """Handles WORK_COPY messages: reassembles each parcel, fetches its directories and stores it."""

    def __init__(
        self,
        context: Context,
        copy: Copy,
        store: TaskStore,
        files: Files,
        remove_copies: RemoveCopies,
    ) -> None:
        self._context = context
        self._copy = copy
        self._store = store
        self._files = files
        self._remove_copies = remove_copies
        self._incoming: dict[PeerId, _Incoming] = {}
        self._removed: set[str] = set()  # the parcel in flight may still contain these tasks
        self._is_quoted = False  # True if records may contain text from a removed task until the next snapshot
        self._erased = b""  # the last completed deletion request
        self._term = 0  # the swarm's, as last seen in the chain
        self._standing: _Standing | None = None
        self._awaited_from = 0  # the chain height from which the queen waits for this backup
        files.keep_found("parcel", lambda now: [root for one in self._incoming.values() for root in one.roots])

    def messages(self) -> Mapping[MessageType, Inbound]:
        return {MessageType.WORK_COPY: Inbound(WorkCopy, self._on_part)}

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        self._report_voters(now, out)

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        self._report_voters(now, out)

    def begin(self, now: Instant, out: Outbox) -> None:
        self._follow_term(out)
        self._follow_standing(now, out)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        self._follow_term(out)
        self._follow_standing(now, out)
        self._report_voters(now, out)

    def _follow_term(self, out: Outbox) -> None:
        """Start over in each new term. If a node is queen again, its stream may have begun before this block."""
        context, member = self._context, self._context.chain.member(self._context.me.swarm)
        before, self._term = self._term, 0 if member is None else member.term
        if 0 < before < self._term and context.backup() is not None and lists_eligible(context):
            self._copy.mark_outdated(out)
            self._start_over(out)

    def _follow_standing(self, now: Instant, out: Outbox) -> None:
        """Before rules 9, wait for a new copy if a takeover has just become possible.

        Until then, or in an epoch that this node has skipped, the queen may not have waited for this backup.
        """
        context, before, self._standing = self._context, self._standing, None
        backup, member = context.backup(), context.chain.member(context.me.swarm)
        if member is None or member.peer == context.me.peer or lists_eligible(context):
            return
        until_ms = 0 if backup is None or why_no_takeover(context, member) else backup.not_after_ms
        self._standing = _Standing(context.chain.epoch, until_ms)
        if before is None or not until_ms:
            return
        was_ignored = before.awaited_until_ms <= context.chain_ms(now) < until_ms
        if was_ignored or context.chain.epoch > before.epoch + 1:
            self._awaited_from = context.chain.height
            self._copy.mark_partial(out)
            self._start_over(out)

    def _start_over(self, out: Outbox) -> None:
        for incoming in self._incoming.values():
            _answer(incoming.sender, WorkCopied(incoming.stream, incoming.number, unknown=True), out)
        self._incoming.clear()

    def _report_voters(self, now: Instant, out: Outbox) -> None:
        """Tell the queen if this backup has become able or unable to take over, by repeating the last answer."""
        for incoming in self._incoming.values():
            if incoming.answer is not None and incoming.answer.lacks_voters != (lacks := self._lacks_voters()):
                incoming.answer = replace(incoming.answer, lacks_voters=lacks)
                _answer(incoming.sender, incoming.answer, out)
        if self._lacks_voters():  # no event reports that a relayed connection has become direct
            self._context.timers.set("voters", now + AGAIN, self._report_voters)

    def _lacks_voters(self) -> bool:
        return self._context.backup() is not None and not reaches_other_voters(self._context)

    def _is_queen(self, peer: PeerId) -> bool:
        """Return True if this node is a backup, and `peer` is its queen."""
        member = self._context.chain.member(self._context.me.swarm)
        return self._context.backup() is not None and member is not None and member.peer == peer

    def _on_part(self, link: Link, part: WorkCopy, now: Instant, out: Outbox) -> None:
        if part.extras and link.peer in self._context.successors():  # it accepts no copy until this is answered
            _answer(link.peer, WorkCopied(part.stream, part.number), out)
        if part.extras or not self._is_queen(link.peer):
            return  # one side may be missing a block, and the sender will resend the part
        if link.height < self._awaited_from:
            self._context.links.ask(link.peer, now + 1)
            return
        incoming = self._incoming.get(link.peer)
        if incoming is None or incoming.stream != part.stream:
            if part.number:
                _answer(link.peer, WorkCopied(part.stream, part.number, unknown=True), out)
                return
            incoming = self._incoming[link.peer] = _Incoming(link.peer, part.stream)
        if incoming.answer is not None and incoming.answer.number == part.number:
            _answer(link.peer, incoming.answer, out)
        elif part.number == incoming.number and incoming.parcel is None:
            try:
                self._take(incoming, part, now, out)
            except RemoteError:
                del self._incoming[link.peer]
                raise

    def _take(self, incoming: _Incoming, part: WorkCopy, now: Instant, out: Outbox) -> None:
        if len(incoming.data) + len(part.data) > MAX_PARCEL:
            raise ProtocolViolation(f"parcel exceeds the limit of {MAX_PARCEL} bytes")
        incoming.data += part.data
        if not part.last:
            self._confirm(incoming, (), out)
            return
        incoming.parcel, incoming.data = cbor.decode_as(bytes(incoming.data), Parcel, MAX_PARCEL), bytearray()
        incoming.roots = directories(self._store, incoming.parcel, now)
        known = incoming.here | incoming.missing if incoming.roots else set()
        incoming.unasked = [root for root in incoming.roots if root not in known]
        self._fetch(incoming, now, out)

    def _fetch(self, incoming: _Incoming, now: Instant, out: Outbox) -> None:
        while incoming.unasked and incoming.fetching < FETCHES:
            incoming.fetching += 1
            self._ask(incoming, incoming.unasked.pop(), now, out)
        if not incoming.fetching:
            self._store_parcel(incoming, now, out)

    def _ask(self, incoming: _Incoming, root: bytes, now: Instant, out: Outbox) -> None:
        self._files.fetch(root, incoming.sender, partial(self._fetched, incoming, root), now, out)

    def _fetched(self, incoming: _Incoming, root: bytes, error: str, now: Instant, out: Outbox) -> None:
        """Handle the result of a directory fetch.

        A failed fetch is retried, so a backup with a full disk confirms nothing. Only a directory that the queen
        itself does not have is skipped.
        """
        if self._incoming.get(incoming.sender) is not incoming:
            return
        is_cut_off = error and not self._context.links.is_established(incoming.sender)
        if is_cut_off or not self._is_queen(incoming.sender):
            del self._incoming[incoming.sender]
            return
        if error and not error.endswith(NOT_OFFERED):
            self._context.timers.set(
                ("parcel", incoming.sender, root), now + AGAIN, partial(self._ask, incoming, root)
            )
            return
        incoming.fetching -= 1
        incoming.missing |= {root} if error else set()
        try:
            self._fetch(incoming, now, out)
        except RemoteError as invalid:
            del self._incoming[incoming.sender]
            out.blame(incoming.sender, invalid.offence, invalid.detail)

    def _store_parcel(self, incoming: _Incoming, now: Instant, out: Outbox) -> None:
        parcel, roots, removed = incoming.parcel, incoming.roots, self._removed
        assert parcel is not None, "expected a pending parcel after fetching its directories"
        incoming.parcel, incoming.roots, self._removed = None, [], set()
        self._copy.store(parcel, removed, incoming.wanted, now, out)
        if parcel.snapshot is not None and self._is_quoted:
            self._is_quoted = False
            out.notify(CompactionDue())
        if roots or incoming.here:
            incoming.here = incoming.here.union(roots) & self._copy.roots()
        sessions = tuple(index for index, one in enumerate(parcel.sessions) if lacks_session(self._store, *one))
        wanted = tuple(id_ for id_, sum_ in parcel.listed if self._lacks(id_, sum_))
        incoming.wanted.update(wanted if self._context.lacks_copy else ())
        self._confirm(incoming, wanted, out, sessions)

    def _lacks(self, id_: str, sum_: int) -> bool:
        with suppress(StoreError):
            return (task := self._store.get(id_)) is None or sum_ != checksum(task)
        return True

    def _confirm(
        self, incoming: _Incoming, wanted: tuple[str, ...], out: Outbox, sessions: tuple[int, ...] = ()
    ) -> None:
        answer = WorkCopied(incoming.stream, incoming.number, wanted, len(incoming.missing), wanted_sessions=sessions)
        incoming.answer = replace(answer, lacks_voters=self._lacks_voters(), log=own_log_heads(self._context))
        incoming.number += 1
        _answer(incoming.sender, incoming.answer, out)

    def has_erased(self, peer: PeerId, asked: DeleteCopies, then: Call, now: Instant, out: Outbox) -> bool:
        """Handle a request to delete this node's replicas of some tasks. Return True if no replicas are left.

        If replicas remain, start erasing them, and call `then` when they are gone.
        """
        # The previous queen sent the request to this node.
        inherited = peer == self._context.me.peer and self._has_copy(asked)
        if asked.request == self._erased or not (inherited or self._is_queen(peer)):
            return True

        def done(later: Instant, late: Outbox) -> None:
            self._erased = asked.request
            then(later, late)

        self._is_quoted = True
        self._removed.update(asked.tasks)
        self._remove_copies(asked.tasks, self._copy.drop(asked.tasks, out), done, now, out)
        return False

    def _has_copy(self, asked: DeleteCopies) -> bool:
        with suppress(StoreError):
            return any(task.copied for task in map(self._store.get, asked.tasks) if task is not None)
        return False


def _answer(sender: PeerId, answer: WorkCopied, out: Outbox) -> None:
    out.send(sender, Channel.MESH, MessageType.WORK_COPIED, answer)
