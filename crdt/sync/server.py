"""The responding half of a sync session.

It sends the requested batches if they are still retained. Otherwise, it sends a snapshot of the log's state.

`Want` requests are answered in order, within the flow-control credit that the peer granted. A slow peer therefore
uses no memory beyond its queued requests. Batches are preferred unless they are much larger than the state. A state
is streamed from a pinned copy of the entries, so it stays consistent while the log grows.

Tree requests are answered from the live trie. If the log has grown since the peer's request, the response is the new
head. If the log keeps growing, the server falls back to the copy that it pinned when it last announced the head, so
that the repair can finish.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property

from msgspec.structs import replace

from crdt.ops import Author
from crdt.owner_log import OwnerLog
from crdt.replica import Replica
from crdt.snapshot import trie_of
from crdt.sync.messages import (
    CREDIT,
    DATA_BYTES,
    MAX_ROWS,
    Batches,
    Credit,
    Entries,
    HeaderReply,
    HeaderRequest,
    Snapshot,
    Tree,
    TreeNode,
    TreeRequest,
    Want,
    pack,
)
from crdt.trie import Bucket, Trie
from wire.errors import Offence, ProtocolViolation

SMALL_STATE = 64 * 1024  # bytes; batches up to this total are always sent as batches, not as a snapshot
MAX_WANTS = 2 * MAX_ROWS
MAX_REQUESTS = 64  # header and tree requests waiting
MAX_PINNED = 4  # states
FOLLOWED = 4  # heads of one log that are announced before its pinned copy is served


@dataclass(slots=True)
class _Stream:
    """An outgoing stream of one log's entries, ascending by path."""

    log: OwnerLog
    seq: int
    entries: Iterator[bytes]


@dataclass
class _State:
    """A copy of a log's state, taken when the log's head was sent to the peer."""

    seq: int
    entries: dict[bytes, bytes]
    heads: int  # how many heads of this log were announced

    @cached_property
    def trie(self) -> Trie:
        return trie_of(self.entries)


class Server:
    """Serves one peer's sync requests."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._wants: deque[Want] = deque()
        self._asked: dict[Author, None] = {}
        self._heard = 0  # the number of wants received
        self._again = 0  # repeated wants that are not answered yet
        self._requests: deque[TreeRequest | HeaderRequest] = deque()
        self._ready: deque[bytes] = deque()
        self._stream: _Stream | None = None
        self._pinned: dict[Author, _State] = {}
        self._credit = CREDIT

    def want(self, wants: Sequence[Want]) -> None:
        """Queue the peer's `Want` requests. Raises ProtocolViolation if there are too many.

        A second request for the same log in one session gets an empty response.
        """
        self._heard += len(wants)
        if self._heard > MAX_WANTS:
            raise ProtocolViolation(
                f"the peer exceeded the limit of {MAX_WANTS} log requests per sync session", Offence.FLOOD
            )
        for want in wants:
            if want.author in self._asked:
                self._again += 1
            else:
                self._asked[want.author] = None
                self._wants.append(want)

    def request(self, request: TreeRequest | HeaderRequest) -> None:
        """Queue a tree or header request. Raises ProtocolViolation if too many requests are already queued."""
        if len(self._requests) >= MAX_REQUESTS:
            raise ProtocolViolation(
                f"the peer exceeded the limit of {MAX_REQUESTS} concurrent sync requests", Offence.FLOOD
            )
        self._requests.append(request)

    def credit(self, credit: Credit) -> None:
        """Add the flow-control credit that the peer has granted, which allows more data messages to be sent."""
        self._credit = min(self._credit + credit.messages, CREDIT)

    def next_message(self) -> bytes | None:
        """Return the next message for the peer; None if there is none, or no credit is left."""
        while not self._ready:
            if self._credit == 0 or not self._work():
                return None
        return self._ready.popleft()

    def _work(self) -> bool:
        """Queue the next response for the peer. Return False if there is nothing left to respond to."""
        if self._stream is not None:
            self._stream_entries(self._stream)
        elif self._requests:
            request = self._requests.popleft()
            if isinstance(request, TreeRequest):
                self._answer_tree(request)
            else:
                self._answer_header(request, 0)
        elif self._wants or self._again:
            self._answer_wants()
        else:
            return False
        return True

    # wants

    def _answer_wants(self) -> None:
        """Answer as many `Want` requests as fit into one SYNC_BATCHES message.

        A request that requires a header or a snapshot is answered in a separate message.
        """
        batches: list[bytes] = []
        size, answered, self._again = 0, self._again, 0
        while self._wants and size < DATA_BYTES:
            want = self._wants[0]
            log = self._whole_log(want.author)
            if log is not None and not self._batches_answer(log, want):
                break
            room = DATA_BYTES - size
            taken, whole = _take(log, want.seq + 1, room) if log is not None else ([], True)
            batches += taken
            size += sum(map(len, taken))
            self._wants.popleft()
            if not whole:
                last = want.seq + len(taken)
                self._wants.appendleft(_from(want, last, log))
                break
            answered += 1
        if batches or answered:
            self._data(Batches(batches=tuple(batches), answered=answered))
        else:
            self._answer_otherwise(self._wants.popleft())

    def _batches_answer(self, log: OwnerLog, want: Want) -> bool:
        """Whether the response to `want` should be batches, rather than a header or a snapshot."""
        if want.anew or want.seq > log.seq:
            return want.seq > log.seq
        if want.seq + 1 < log.first_retained:
            return False
        before = log.head_at(want.seq)
        if want.seq and (before is None or before.hash != want.hash):
            return False
        return sum(map(len, log.batches_from(want.seq + 1))) <= max(2 * log.size, SMALL_STATE)

    def _answer_otherwise(self, want: Want) -> None:
        """Answer a request that cannot be served with batches.

        If the peer's batch at `want.seq` conflicts with ours, send our header for that batch. Otherwise send a
        snapshot of the log.
        """
        log = self._replica.logs[want.author]
        held = log.head_at(want.seq)
        if held is not None and held.hash != want.hash and not want.anew:
            self._answer_header(want, 1)
            return
        self._tell_head(log, want.stream)
        if want.stream:
            pinned = [log.entries[path] for path in sorted(log.entries) if path > want.after]
            self._stream = _Stream(log, log.seq, iter(pinned))

    def _stream_entries(self, stream: _Stream) -> None:
        entries: list[bytes] = []
        size = 0
        last = True
        for entry in stream.entries:
            entries.append(entry)
            size += len(entry)
            if size >= DATA_BYTES:
                last = False
                break
        author = stream.log.author
        message = Entries(swarm=author.swarm, term=author.term, seq=stream.seq, last=last, entries=tuple(entries))
        self._data(message)
        if last:
            self._stream = None

    # requests

    def _answer_header(self, request: HeaderRequest | Want, answered: int) -> None:
        log = self._replica.logs.get(request.author)
        held = log.head_at(request.seq) if log is not None else None
        envelope = None if held is None else held.envelope
        self._data(HeaderReply(request.swarm, request.term, request.seq, envelope, answered))

    def _answer_tree(self, request: TreeRequest) -> None:
        log = self._whole_log(request.author)
        if log is None:
            raise ProtocolViolation("received a tree request for a log that this node does not have")
        entries, trie = log.entries, log.trie
        if log.seq != request.seq:
            state = self._pinned.get(request.author)
            if state is None or state.seq != request.seq or state.heads < FOLLOWED:
                self._tell_head(log, False)
                return
            entries, trie = state.entries, state.trie
        if request.prefixes:
            nodes = tuple(_node(trie, prefix) for prefix in dict.fromkeys(request.prefixes))
            self._data(Tree(swarm=request.swarm, term=request.term, seq=request.seq, nodes=nodes))
        if request.paths:
            held = [entries[path] for path in dict.fromkeys(request.paths) if path in entries]
            self._stream = _Stream(log, request.seq, iter(held))

    def _tell_head(self, log: OwnerLog, streamed: bool) -> None:
        """Send a log's signed head, and keep a copy of the log's current entries for later requests.

        If `streamed` is true, the entries will follow as a stream. Otherwise the peer fetches them with tree
        requests.
        """
        assert log.head is not None, "a servable log must have a head"
        self._data(Snapshot(head=log.head.envelope, entries=len(log.entries), streamed=streamed))
        before = self._pinned.pop(log.author, None)
        self._pinned[log.author] = _State(log.seq, dict(log.entries), 1 if before is None else before.heads + 1)
        if len(self._pinned) > MAX_PINNED:
            del self._pinned[next(iter(self._pinned))]

    def _whole_log(self, author: Author) -> OwnerLog | None:
        """Return `author`'s log if it can be served, or None.

        An empty or stranded log has no signed state root to serve.
        """
        log = self._replica.logs.get(author)
        return None if log is None or log.head is None or log.stranded else log

    def _data(self, message: Batches | Entries | HeaderReply | Snapshot | Tree) -> None:
        self._credit -= 1
        self._ready.append(pack(message))


def _take(log: OwnerLog, first: int, room: int) -> tuple[list[bytes], bool]:
    """Return as many batches as fit into `room` bytes, starting at sequence number `first`.

    The second return value is True if the batches reach the end of the log.

    The first batch is returned even if it is larger than `room`.
    """
    taken: list[bytes] = []
    for batch in log.batches_from(first):
        if taken and room < len(batch):
            return taken, False
        taken.append(batch)
        room -= len(batch)
    return taken, True


def _from(want: Want, seq: int, log: OwnerLog | None) -> Want:
    """Return a copy of `want` that requests only the batches after `seq`."""
    held = log.head_at(seq) if log is not None else None
    assert held is not None, "the batch that was just sent must still be retained"
    return replace(want, seq=seq, hash=held.hash, anew=False)


def _node(trie: Trie, prefix: bytes) -> TreeNode:
    if any(step > 15 for step in prefix):
        raise ProtocolViolation("trie prefix contains a nibble outside the range 0 to 15")
    below = trie.below(tuple(prefix))
    if isinstance(below, Bucket):
        return TreeNode(prefix=prefix, children=(), entries=below.entries)
    return TreeNode(prefix=prefix, children=below.children, entries=())
