"""The requesting half of a sync session: it fetches and verifies what the peer has and this node lacks.

For each log in which the peer's version vector is ahead of ours, it sends a request called a *want*. The response has
one of three forms:

- Batches, which are applied one by one.
- A stream of entries under a signed head. The entries are staged, and installed together once they match the head's
  state root.
- Only a head, whose trie is then compared with ours (`crdt.sync.repair`).

A header that conflicts with ours starts a search for the fork (`crdt.sync.fork_search`). Staged entries outlive the
session, so an interrupted full sync can resume.

Concurrent sessions divide the work (`crdt.sync.shares`). A session requests only logs that no other session is
fetching. Of those, it requests all logs of which this node has a partial copy, but only some of the logs that are
missing entirely. When the requested logs arrive, it requests more.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass

from crdt import fork
from crdt.batch import SignedHeader
from crdt.ops import Author, entry_digest, stamp_of
from crdt.owner_log import Flag, Limits, OwnerLog
from crdt.replica import Receipt, ReceiptStatus, Replica
from crdt.scan import place_of
from crdt.snapshot import encode_snapshot, install_state, trie_of
from crdt.sync.fork_search import ForkSearch
from crdt.sync.messages import (
    Batches,
    Entries,
    HeaderReply,
    HeaderRequest,
    Snapshot,
    Tree,
    VectorRow,
    Want,
    Wants,
    pack,
)
from crdt.sync.repair import Repair
from crdt.sync.shares import Shares, portion
from crdt.sync.staging import Staging
from crdt.trie import Trie
from wire.errors import BadSignature, Offence, ProtocolViolation, RemoteError
from wire.frame import pack_message
from wire.ids import ZERO_DIGEST
from wire.types import MessageType

FEW_ENTRIES = 4  # a state with this many times our entries is streamed rather than compared
MAX_RETARGETS = 16  # per repair: a log that grows faster than it is compared is left to the next session


@dataclass(frozen=True, slots=True, kw_only=True)
class BatchAccepted:
    """A batch was verified and applied. The caller must persist it."""

    author: Author
    seq: int
    batch: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotInstalled:
    """A whole log was verified and replaced. The caller must persist its snapshot, `blob`."""

    author: Author
    seq: int
    blob: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class ForkFound:
    """An author's log has forked. The caller must persist and gossip the proof in `receipt`."""

    receipt: Receipt


SyncEvent = BatchAccepted | SnapshotInstalled | ForkFound


@dataclass(slots=True)
class _Stream:
    """An incoming stream of entries for the staging area."""

    target: SignedHeader
    expected: int  # entries of the whole state
    last_path: bytes  # of the last entry received
    count: int = 0
    size: int = 0

    def take(self, entries: Sequence[bytes], limits: Limits) -> dict[bytes, bytes]:
        """Validate the next entries in the stream, and return them keyed by path.

        Raises ProtocolViolation if they are out of order, or if the stream exceeds the owner's quota.
        """
        taken: dict[bytes, bytes] = {}
        for entry in entries:
            path = place_of(entry)
            if path <= self.last_path:
                raise ProtocolViolation("streamed entries are not in ascending order")
            taken[path] = entry
            self.last_path = path
            self.size += len(entry)
        self.count += len(taken)
        if self.count > limits.entries_per_owner or self.size > limits.bytes_per_owner:
            raise ProtocolViolation("streamed state exceeds its owner's quota", Offence.QUOTA)
        return taken


class Puller:
    """Fetches the data that one peer has and this node lacks."""

    def __init__(self, replica: Replica, staging: Staging, shares: Shares) -> None:
        self._replica = replica
        self._staging = staging
        self._shares = shares
        self._ahead: dict[Author, VectorRow] = {}  # logs in which the peer is ahead, not requested yet
        self.left: dict[Author, int] = {}  # logs left for other sessions to fetch, with the peer's seq
        self._outgoing: deque[bytes] = deque()
        self._wanted: dict[Author, Want] = {}
        self._unanswered = 0
        self._stream: _Stream | None = None
        self._repairs: dict[Author, Repair] = {}
        self._retargets = 0
        self._search: ForkSearch | None = None
        self._searched: HeaderRequest | None = None
        self._conflicts: deque[SignedHeader] = deque()
        self._settled: dict[Author, None] = {}  # logs that are finished; a further head without entries is ignored
        self._shown: dict[Author, None] = {}  # logs for which the peer sent a conflicting header
        self.failure: RemoteError | None = None  # an invalid batch that followed accepted ones

    @property
    def done(self) -> bool:
        """Whether this node has nothing left to request from the peer, and is not waiting for a response."""
        return self._idle and not self._ahead and not self._outgoing

    @property
    def _idle(self) -> bool:
        """Whether the peer has answered all requests so far."""
        searching = self._search is not None or self._conflicts
        return not (self._unanswered or self._stream or self._repairs or searching)

    @property
    def asked(self) -> bool:
        """Whether the peer had any data that this node needed, including data that another session is fetching."""
        return bool(self._wanted or self.left)

    def next_message(self) -> bytes | None:
        if self._ahead and self._idle and not self._outgoing:
            self._ask()
        return self._outgoing.popleft() if self._outgoing else None

    def end(self) -> None:
        """Release this session's logs, so that other sessions can fetch what is still missing."""
        self._shares.release(self)

    # comparing

    def compare(self, rows: Sequence[VectorRow]) -> None:
        """Compare the peer's version vector with ours.

        Record which logs we need to fetch, and queue any fork proofs that the peer is missing.
        """
        theirs = {(row.swarm, row.term): row for row in rows}
        for author, proof in self._replica.proofs.items():
            row = theirs.get(author)
            if row is None or row.flag != Flag.FORKED or row.seq >= fork.parse(proof).seq:
                self._outgoing.append(pack_message(MessageType.FORK, proof))
        for row in theirs.values():
            log = self._replica.logs.get(row.author)
            if self._want(row, log) is not None:
                self._ahead[row.author] = row
                self._shares.miss(row.author, log.seq if log is not None else 0, row.seq)

    def _ask(self) -> None:
        """Request the missing logs that no other session is fetching.

        If there are no such logs, this session makes no further requests.
        """
        wants: list[Want] = []
        whole: list[Want] = []
        for author, row in list(self._ahead.items()):
            log = self._replica.logs.get(author)
            want = self._want(row, log)
            if want is None:
                del self._ahead[author]
            elif self._shares.free(author, self):
                (wants if log is not None else whole).append(want)
        wants += portion(whole)
        if not wants:
            self.left = {author: row.seq for author, row in self._ahead.items()}
            self._ahead = {}
            return
        for want in wants:
            del self._ahead[want.author]
            self._wanted[want.author] = want
        self._shares.take([want.author for want in wants], self)
        self._unanswered = len(wants)
        self._outgoing.append(pack(Wants(wants=tuple(wants))))

    def _want(self, row: VectorRow, log: OwnerLog | None) -> Want | None:
        """Build the `Want` request for a log, given the peer's `row` and our `log`.

        Return None if nothing is needed.
        """
        if log is not None and log.cut is None and (row.seq, row.hash) == (log.seq, log.head_hash):
            return None  # the common case
        author = row.author
        if self._replica.key_ring.queen_key(*author) is None:
            return None
        held = log.seq if log is not None else 0
        from_start = False
        if log is not None and log.cut is not None:
            from_start = log.stranded and row.seq <= log.cut
            conflicting = row.seq == held and row.hash != log.head_hash  # a fork earlier than the proven one
            if not from_start and not conflicting and (held >= log.cut or row.seq <= held):
                return None
        elif row.seq < held:
            return None
        staged = self._staging.last_path(author)
        return Want(
            swarm=author.swarm,
            term=author.term,
            seq=0 if from_start else held,
            hash=ZERO_DIGEST if from_start or log is None else log.head_hash,
            anew=from_start,
            stream=staged is not None or log is None or len(log.entries) * FEW_ENTRIES < 64,
            after=staged or b"",
        )

    # answers

    def on_batches(self, message: Batches) -> list[SyncEvent]:
        """Apply batches in log order, stopping at the first invalid one (see `failure`)."""
        self._answered(message.answered)
        events: list[SyncEvent] = []
        for batch in message.batches:
            try:
                receipt = self._replica.receive(batch)
            except RemoteError as error:
                self.failure = error
                break
            if receipt.status is ReceiptStatus.APPLIED:
                events.append(BatchAccepted(author=receipt.author, seq=receipt.seq, batch=batch))
            elif receipt.status is ReceiptStatus.FORKED:
                events.append(ForkFound(receipt=receipt))
        return events

    def on_snapshot(self, message: Snapshot) -> list[SyncEvent]:
        """Handle a log's signed head.

        The peer sends a head in two cases: when it responds with a snapshot instead of batches, and when the log has
        grown during a repair.
        """
        signed = self._replica.verify_head(message.head)
        if signed is None or signed.author not in self._wanted:
            raise ProtocolViolation("received the head of a log that was not requested")
        author = signed.author
        repair = self._repairs.get(author)
        if author in self._settled and not message.streamed:
            self._answered(1)
            return []
        if repair is not None:
            self._retargets += 1
            if self._retargets > MAX_RETARGETS:
                del self._repairs[author]
                self._settled[author] = None
                return []
            repair.retarget(signed)
            return self._advance(author)
        if message.streamed:
            after = self._wanted[author].after
            self._stream = _Stream(signed, message.entries, after)
            if not after:
                self._staging.begin(author, self._stream)
            return []
        self._answered(1)
        log = self._replica.logs.get(author)
        staged = self._staging.entries(author)
        trie = Trie() if log is None else log.trie.copy()
        trie.update({path: entry_digest(entry) for path, entry in staged.items()})
        return self._repair(signed, ({} if log is None else log.entries) | staged, trie)

    def on_entries(self, message: Entries) -> list[SyncEvent]:
        """Handle received entries. They are either part of a stream, or the response to a repair request."""
        repair = self._repairs.get(message.author)
        if repair is not None:
            self._staging.add(message.author, repair.on_entries(message), self._replica.limits)
            return self._advance(message.author)
        stream = self._stream
        if stream is None or stream.target.author != message.author or stream.target.header.seq != message.seq:
            raise ProtocolViolation("received entries that were not requested")
        taken = stream.take(message.entries, self._replica.limits)
        self._staging.add(message.author, taken, self._replica.limits, stream)
        self._shares.staged(message.author, len(self._staging.entries(message.author)), stream.expected)
        if not message.last:
            return []
        self._stream = None
        self._answered(1)
        return self._finish_stream(stream)

    def on_tree(self, message: Tree) -> list[SyncEvent]:
        """Handle the trie nodes that a repair requested."""
        repair = self._repairs.get(message.author)
        if repair is None:
            raise ProtocolViolation("received trie nodes that were not requested")
        repair.on_tree(message)
        return self._advance(message.author)

    def on_header(self, message: HeaderReply) -> list[SyncEvent]:
        """Handle a header: either a conflicting header sent instead of batches, or a reply in a fork search."""
        signed = None if message.head is None else self._replica.verify_head(message.head)
        if signed is not None and (signed.author != message.author or signed.header.seq != message.seq):
            raise ProtocolViolation("the batch header does not match the author and sequence number in its message")
        if message.answered:
            self._answered(message.answered)
            if signed is not None:
                if signed.author not in self._replica.logs:
                    raise ProtocolViolation("received a header for a log that this node does not have")
                if signed.author in self._wanted and signed.author not in self._shown:
                    self._shown[signed.author] = None
                    self._conflicts.append(signed)
        elif self._search is not None and _names(self._searched, message):
            self._search.on_header(message.seq, signed)
            self._searched = None
        else:
            raise ProtocolViolation("received a header that was not requested")
        return self._continue_search()

    # finishing

    def _answered(self, wants: int) -> None:
        """Subtract `wants` from the number of unanswered requests.

        The number never goes below zero, so stray answers from an earlier session are ignored.
        """
        self._unanswered -= min(wants, self._unanswered)

    def _finish_stream(self, stream: _Stream) -> list[SyncEvent]:
        author = stream.target.author
        entries = dict(self._staging.entries(author))
        trie = trie_of(entries)
        if trie.root == stream.target.header.state_root or not self._advances(stream.target):
            return self._install(stream.target, entries, trie)
        if self._staging.whole(author, stream):
            self._staging.drop(author)
            raise BadSignature("streamed entries do not match the signed state root", Offence.ROOT)
        return self._repair(stream.target, entries, trie)  # the staged entries mix versions of the log

    def _repair(self, target: SignedHeader, base: dict[bytes, bytes], trie: Trie) -> list[SyncEvent]:
        self._repairs[target.author] = Repair(target, base, trie, self._replica.limits)
        return self._advance(target.author)

    def _advance(self, author: Author) -> list[SyncEvent]:
        repair = self._repairs[author]
        if repair.waiting:
            return []
        if repair.complete:
            del self._repairs[author]
            entries = repair.result()
            return self._install(repair.target, entries, trie_of(entries))
        self._outgoing.append(pack(repair.next_request()))
        return []

    def _install(self, target: SignedHeader, entries: dict[bytes, bytes], trie: Trie) -> list[SyncEvent]:
        author = target.author
        self._settled[author] = None
        self._staging.drop(author)
        if not self._advances(target):
            return []  # the log arrived by another route meanwhile, or was cut
        if any(stamp_of(entry) > target.header.hlc for entry in entries.values()):
            raise ProtocolViolation("entry is newer than the head of its log")
        install_state(self._replica, target, entries, trie)
        blob = encode_snapshot(self._replica, author)
        return [SnapshotInstalled(author=author, seq=self._log(author).seq, blob=blob)]

    def _continue_search(self) -> list[SyncEvent]:
        events: list[SyncEvent] = []
        while self._searched is None and (self._search is not None or self._conflicts):
            if self._search is None:
                conflicting = self._conflicts.popleft()
                self._search = ForkSearch(self._log(conflicting.author), conflicting)
            author = self._search.author
            seq = self._search.next_seq()
            if seq is not None:
                self._searched = HeaderRequest(swarm=author.swarm, term=author.term, seq=seq)
                self._outgoing.append(pack(self._searched))
                return events
            proof = self._search.proof()
            self._search = None
            if proof is None:
                continue
            receipt = self._replica.receive_fork(proof)
            if receipt.status is ReceiptStatus.FORKED:
                self._outgoing.append(pack_message(MessageType.FORK, proof))
                events.append(ForkFound(receipt=receipt))
        return events

    def _advances(self, target: SignedHeader) -> bool:
        return self._replica.advances(target.author, target.header.seq)

    def _log(self, author: Author) -> OwnerLog:
        return self._replica.logs[author]


def _names(request: HeaderRequest | None, reply: HeaderReply) -> bool:
    return request is not None and (request.author, request.seq) == (reply.author, reply.seq)
