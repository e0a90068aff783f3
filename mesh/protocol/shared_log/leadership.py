"""The second phase of a term: the leader replicates its entries, commits them, and changes the log's voters.

An entry is committed once a majority has it on disk, and it or a later entry is from this term. Several messages can
be in flight to each follower, and the entries that accumulate meanwhile share the next message.

A *barrier* waits until the log so far is committed, and until a majority has acknowledged a message that was sent
after the barrier. The second condition stops a deposed leader from answering out of its stale state, without relying
on clocks.

A follower that is behind, or is copying the snapshot, needs entries that the leader has trimmed. They are kept
in memory only. On disk, they would slow down every compaction and preserve the data of removed tasks.

The log's voters follow the chain's voters by joint consensus (Raft, section 6): one entry requires a majority of both
sets, and the next one completes the change.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from mesh.protocol.core.context import Context
from mesh.protocol.core.shared_leader import MAX_VOTERS
from mesh.protocol.core.timers import Call
from mesh.protocol.outbox import Outbox
from mesh.protocol.shared_log.messages import LogAck, LogAppend, LogEntry, LogVoters
from mesh.protocol.shared_log.peers import LogPeers
from mesh.protocol.shared_log.replica import SLICE_BYTES, LogReplica
from mesh.protocol.shared_log.storage import MemoryLog
from mesh.protocol.trace import TraceKind
from wire.ids import PeerId
from wire.time import Instant, seconds

WINDOW = 3  # unacknowledged messages per follower; even the largest ones fit in the link's queue together
KEEP_FOR_SILENT = seconds(60)  # after this long without a response, no entries are kept for a follower


@dataclass(slots=True)
class _Follower:
    """What the leader knows about another replica."""

    sent: int  # the next message continues after this entry
    match: int = 0  # its disk has the leader's log up to this entry
    is_probing: bool = True  # no entries are sent until it confirms `sent`
    rewound: int = 0  # the serial at which `sent` was last lowered; older refusals are obsolete
    asked: int = 0  # the serial of the last message to it
    acked: int = 0  # the serial of the last message that it answered
    acked_at: Instant | None = None
    in_flight: deque[int] = field(default_factory=deque)
    leaving: tuple[str, ...] = ()
    reported: int = 0  # the index in its last acknowledgement
    is_incomplete: bool = False
    copying: int = 0  # the position of the last snapshot that it was sent


class _Barrier(NamedTuple):
    """A call that waits for the commit of entry `last`, and for acknowledgements of messages after `serial`."""

    last: int
    serial: int
    then: Call


class Leadership:
    """Replicates the log during one term."""

    def __init__(
        self, context: Context, term: int, voters: LogVoters, replica: LogReplica, peers: LogPeers, out: Outbox
    ) -> None:
        self._context = context
        self.term = term
        self._replica = replica
        self._storage = replica.storage
        self._sendable = MemoryLog(replica.storage)  # the same entries, and the trimmed ones that a follower needs
        self._peers = peers
        self._followers: dict[str, _Follower] = {}
        self._standbys: dict[str, None] = {}
        self._barriers: deque[_Barrier] = deque()
        self._serial = 0
        self._recent_commit = 0  # the commit index at the last heartbeat
        self._voters = voters
        self._voters_index = self.append(LogEntry(term, voters=voters), out)

    def append(self, entry: LogEntry, out: Outbox) -> int:
        self._sendable.append(entry, out)
        return self._storage.append(entry, out)

    def barrier(self, then: Call) -> None:
        self._barriers.append(_Barrier(self._storage.last, self._serial, then))

    def add_standby(self, peer: PeerId) -> None:
        self._standbys[peer] = None

    def forget(self, peer: PeerId) -> None:
        """Drop all knowledge of a replica whose link has closed. It may return with less on its disk."""
        self._standbys.pop(peer, None)
        self._followers.pop(peer, None)

    @property
    def followers(self) -> list[PeerId]:
        return [PeerId(peer) for peer in self._followers]

    def hears_majority(self, now: Instant) -> bool:
        return self._voters.have_majority(self._responsive(now))

    # trimming

    def keep_after(self, peer: PeerId, position: int) -> None:
        if (follower := self._followers.get(peer)) is not None:
            follower.copying = position

    def trim(self, now: Instant, out: Outbox) -> None:
        """Forget the entries that were trimmed from the disk, unless a follower can still continue with them."""
        log, trimmed = self._sendable, self._storage.base
        log.commit = self._storage.commit
        log.trim(trimmed, self._context.config.shared_log_catch_up_bytes, out)
        positions = (
            max(one.reported, one.copying)
            for one in self._followers.values()
            if one.acked_at is not None and now < one.acked_at + KEEP_FOR_SILENT
        )
        log.trim(min((one for one in positions if log.base <= one < trimmed), default=trimmed), 0, out)

    # sending

    def heartbeat(self, now: Instant, out: Outbox) -> None:
        wanted = {*self._voters.everyone, *self._peers.chain_voters(), *self._standbys} - {self._context.me.peer}
        self._followers = {
            peer: self._followers.get(peer) or _Follower(self._storage.last)
            for peer in sorted(wanted)
            if self._peers.is_linked(peer)
        }
        self._change_voters(now, out)
        self._recent_commit = self._storage.commit
        for peer, follower in self._followers.items():
            self._send(peer, follower, out)
        self.flush(now, out)

    def flush(self, now: Instant, out: Outbox) -> None:
        """Commit what a majority has, release the barriers that allows, and send what the followers lack."""
        self._commit(now, out)
        awaited = self._barriers[-1].serial if self._barriers else -1
        for peer, follower in self._followers.items():
            while self._has_room(follower) and (follower.sent < self._storage.last or follower.asked <= awaited):
                self._send(peer, follower, out)

    def _has_room(self, follower: _Follower) -> bool:
        return not follower.is_probing and len(follower.in_flight) < WINDOW

    def _send(self, peer: str, follower: _Follower, out: Outbox) -> None:
        storage, has_room = self._storage, self._has_room(follower)
        part = self._sendable.slice_after(follower.sent, SLICE_BYTES if has_room else 0)
        self._serial = follower.asked = self._serial + 1
        follower.sent = part.after + len(part.entries)
        if has_room:
            follower.in_flight.append(self._serial)
        state = storage.commit, storage.last, storage.header.refuses_older
        self._peers.send(peer, LogAppend, self.term, self._serial, part, *state, out=out)

    def on_ack(self, peer: PeerId, ack: LogAck, now: Instant, out: Outbox) -> None:
        follower = self._followers.get(peer)
        if follower is None or ack.term != self.term or not follower.acked < ack.serial <= follower.asked:
            return
        follower.acked, follower.acked_at, follower.leaving = ack.serial, now, ack.leaving
        follower.reported, follower.is_incomplete = ack.index, ack.is_incomplete
        while follower.in_flight and follower.in_flight[0] <= ack.serial:
            follower.in_flight.popleft()
        if ack.matches:
            follower.match = max(follower.match, min(ack.index, self._storage.last))
            follower.is_probing &= ack.serial <= follower.rewound
        elif ack.serial > follower.rewound:
            # If there is no earlier point to try, the follower is copying the snapshot, and heartbeats poll it.
            has_earlier_point = max(ack.index, self._sendable.base) < follower.sent
            follower.sent, follower.match = min(ack.index, follower.sent), min(ack.index, follower.match)
            follower.is_probing, follower.rewound = True, self._serial
            follower.in_flight.clear()
            if has_earlier_point:
                self._send(peer, follower, out)
        self.flush(now, out)

    # committing

    def _commit(self, now: Instant, out: Outbox) -> None:
        storage = self._storage
        # This node's own entries count, because its records are durable before any later effect.
        stored = self._majority_value(storage.last, lambda follower: follower.match)
        if stored > storage.commit and storage.term_at(stored) == self.term:
            self._replica.advance_commit(stored, now, out)
        if self._voters.old and self._voters_index <= storage.commit:
            self._set_voters(LogVoters(self._voters.current), out)
        confirmed = self._majority_value(self._serial + 1, lambda follower: follower.acked)
        for _ in range(len(self._barriers)):  # a barrier that one of these calls adds waits for the next flush
            if self._barriers[0].last > storage.commit or self._barriers[0].serial >= confirmed:
                break
            self._barriers.popleft().then(now, out)

    def _majority_value(self, own: int, value_of: Callable[[_Follower], int]) -> int:
        """Return the highest value that a majority of each set of voters has reached."""
        values = {peer: value_of(follower) for peer, follower in self._followers.items()}
        values[self._context.me.peer] = own
        return min(sorted(values.get(peer, 0) for peer in one)[(len(one) - 1) // 2] for one in self._voters.sets)

    # changing the voters

    def _change_voters(self, now: Instant, out: Outbox) -> None:
        """Start a change once the new set has the log, so that commits do not have to wait for a copy."""
        if self._voters.old or self._voters_index > self._storage.commit:
            return
        responsive, caught_up = self._responsive(now), self._caught_up(now)
        requests = (one.leaving for peer, one in self._followers.items() if peer in responsive)
        leaving = set(self._replica.leaving(now)).union(*requests)
        wanted = tuple(peer for peer in self._peers.chain_voters() if peer not in leaving)
        is_copying = any(peer in responsive - caught_up for peer in wanted if peer not in self._voters.current)
        is_ready = LogVoters(wanted).have_majority(caught_up) and not is_copying
        if wanted != self._voters.current and len(wanted) <= MAX_VOTERS and is_ready:
            self._set_voters(LogVoters(wanted, self._voters.current), out)

    def _set_voters(self, voters: LogVoters, out: Outbox) -> None:
        self._voters = voters
        self._voters_index = self.append(LogEntry(self.term, voters=voters), out)
        if not voters.old:
            names = ",".join(sorted(self._context.name_of_peer(PeerId(peer)) for peer in voters.current))
            out.trace(TraceKind.SHARED_LOG, step="voters", term=self.term, voters=names)

    def _responsive(self, now: Instant) -> set[str]:
        lately = now - self._context.config.profile.contact_window
        others = (
            peer for peer, one in self._followers.items() if one.acked_at is not None and one.acked_at >= lately
        )
        return {self._context.me.peer, *others}

    def _caught_up(self, now: Instant) -> set[str]:
        needed = max(1, self._recent_commit)
        behind = {peer for peer, one in self._followers.items() if one.match < needed or one.is_incomplete}
        return self._responsive(now) - behind - ({self._context.me.peer} if self._replica.is_incomplete else set())
