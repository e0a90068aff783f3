"""The rules that every replica of the shared log follows, whether or not it leads.

A replica accepts requests only from the leader that its chain names, and never from a term below its promise. Its
response follows the record that it depends on, so a promise or an acknowledgement is always durable.

A replica whose disk may have lost entries is *doubtful* until it has caught up with a leader. Its promise does not
count towards a majority, because it could hide a committed entry.
"""

from __future__ import annotations

from mesh.protocol.core.context import Context
from mesh.protocol.core.shared_leader import Leader
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.own_log_check import OwnLogCheck
from mesh.protocol.shared_log.interface import LogMachine
from mesh.protocol.shared_log.messages import (
    LogAck,
    LogAppend,
    LogEntries,
    LogFetch,
    LogPrepare,
    LogPromise,
    LogSlice,
)
from mesh.protocol.shared_log.peers import LogPeers
from mesh.protocol.shared_log.storage import LogStorage
from wire.ids import PeerId
from wire.time import Instant
from wire.types import MIB

SLICE_BYTES = 1 * MIB


class LogReplica:
    """This node's copy of the log, and its responses to the leader."""

    def __init__(self, context: Context, own_log: OwnLogCheck, peers: LogPeers) -> None:
        self._context = context
        self._own_log = own_log
        self._peers = peers
        self.storage = LogStorage()
        self.machine: LogMachine | None = None
        self.leader: Leader | None = None  # as the chain names it
        self.heard_at: Instant | None = None  # when that leader last showed that it is working
        self.is_current = False  # at the last LOG_APPEND, this replica had every committed entry
        self.is_fetching = False
        self.fetch_failures = 0  # since the last success
        self._leaving: dict[str, Instant] = {}  # voters that this node is about to remove, and until when
        self._has_noted_loss = False

    @property
    def is_covered(self) -> bool:
        """Whether the state machine's snapshot covers the entries that were trimmed."""
        return not self.storage.base or (self.machine is not None and self.machine.covers(self.storage.base))

    @property
    def is_incomplete(self) -> bool:
        return self.machine is not None and self.machine.is_incomplete()

    def mark_leaving(self, peer: str, until: Instant) -> None:
        self._leaving[peer] = until

    def leaving(self, now: Instant) -> tuple[str, ...]:
        if self._leaving:
            self._leaving = {peer: until for peer, until in self._leaving.items() if now < until}
        return tuple(self._leaving)

    def check_disk(self, out: Outbox) -> None:
        """Become doubtful if the disk was damaged, rolled back or replaced."""
        is_lost = self._own_log.forgetful and not self._has_noted_loss
        self._has_noted_loss |= is_lost
        if is_lost or self.storage.header.queen_term < self._context.me.term:
            self.storage.update(out, is_doubtful=True, queen_term=self._context.me.term)

    def promise(self, peer: PeerId, term: int, out: Outbox) -> bool:
        """Durably refuse all terms before `term`. Return False if `peer` may not lead in that term."""
        leader = self.leader
        is_named = leader is not None and (leader.peer, leader.term) == (peer, term)
        if not is_named or term < self.storage.header.promised or self.machine is None or not self._own_log.confirmed:
            return False
        self.check_disk(out)
        if term > self.storage.header.promised or not self.storage.header.refuses_older:
            self.storage.update(out, promised=term, refuses_older=True)
        return True

    def position(self) -> tuple[int, int]:
        return self.storage.last, self.storage.term_at(self.storage.last)

    def on_prepare(self, peer: PeerId, prepare: LogPrepare, now: Instant, out: Outbox) -> None:
        if self.promise(peer, prepare.term, out):
            if prepare.has_majority:
                self.heard_at = now
            header = self.storage.header
            state = *self.position(), self.storage.voters, header.is_doubtful, header.refuses_older
            self._peers.send(peer, LogPromise, prepare.term, *state, out=out)

    def on_fetch(self, peer: PeerId, fetch: LogFetch, now: Instant, out: Outbox) -> None:
        if self.promise(peer, fetch.term, out):
            part = self.storage.slice_after(fetch.after, SLICE_BYTES)
            self._peers.send(peer, LogEntries, fetch.term, part, out=out)

    def on_append(self, peer: PeerId, append: LogAppend, now: Instant, out: Outbox) -> None:
        if not self.promise(peer, append.term, out):
            return
        self.heard_at = now
        part, matches = append.part, self.accept(append.part, out)
        index = part.after + len(part.entries) if matches else self.storage.retry_point(part)
        is_incomplete = self.is_incomplete
        if matches and index >= append.last and self.storage.header.is_doubtful and not is_incomplete:
            self.storage.update(out, is_doubtful=False)
        # The acknowledgement goes first, because it proves the secret that `fetch_snapshot` relies on.
        state = matches, index, self.leaving(now), self.storage.header.refuses_older, is_incomplete
        self._peers.send(peer, LogAck, append.term, append.serial, *state, out=out)
        self.fetch_snapshot(peer, None if matches else part, now, out)
        self.is_current = matches and index >= append.commit and self.is_covered
        if matches:
            self.advance_commit(min(append.commit, index), now, out)

    def accept(self, part: LogSlice, out: Outbox) -> bool:
        """Store a slice of a better log. Return False if earlier entries or a snapshot are needed first."""
        assert self.machine is not None, "a replica without a state machine makes no promise"
        if not self.storage.connects(part):
            if part.base is None or not self.machine.covers(part.base.index):
                return False
            self.storage.reset(part.base, out)
        self.storage.merge(part, out)
        return True

    def fetch_snapshot(self, peer: PeerId, refused: LogSlice | None, now: Instant, out: Outbox) -> None:
        """Copy the peer's snapshot if ours is lost, or if the slice that `accept` has `refused` requires it."""
        assert self.machine is not None, "a replica without a state machine makes no promise"
        index = refused.base.index if refused is not None and refused.base is not None else self.storage.base
        if index and not self.is_fetching and not self.machine.covers(index):
            self.is_fetching = True
            self.machine.fetch(peer, index, self._on_fetched, now, out)

    def _on_fetched(self, has_succeeded: bool, now: Instant, out: Outbox) -> None:
        self.is_fetching = False
        self.fetch_failures = 0 if has_succeeded else self.fetch_failures + 1

    def advance_commit(self, index: int, now: Instant, out: Outbox) -> None:
        if index > self.storage.commit and self.machine is not None:
            self.storage.commit = index
            self.machine.committed(now, out)
