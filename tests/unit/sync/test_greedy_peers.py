"""A peer that asks for the most that a sync session allows costs only bounded memory, disk and time."""

from __future__ import annotations

import pytest

from crdt import batch as batches
from crdt import fork
from crdt.batch import Header
from crdt.ops import Author
from crdt.owner_log import Limits
from crdt.replica import ReceiptStatus, Replica
from crdt.sync.messages import HeaderReply, Hello, Snapshot, TreeRequest, VectorRow, Want, Wants, pack
from crdt.sync.session import SnapshotInstalled, SyncEvent, SyncSession
from crdt.sync.staging import Staging
from tests.support.replicas import put
from tests.support.sync_pair import FEDERATION, Pair
from wire import cbor
from wire.errors import ProtocolViolation
from wire.frame import unpack_message
from wire.ids import Digest
from wire.time import HLC_MAX
from wire.types import MessageType


class Greedy:
    """One side of a session. The test sends it arbitrary messages."""

    def __init__(self, replica: Replica, *rows: VectorRow) -> None:
        self.session = SyncSession(replica, Staging(), epoch=0, height=0, nonce=9)
        self.events: list[SyncEvent] = []
        self.say(pack(Hello(nonce=5, answers=0, epoch=0, height=0, root=bytes(32), rows=rows)))

    def say(self, message: bytes) -> list[int]:
        """Send a message, and return the types of the answers."""
        self.events += self.session.receive_message(*unpack_message(message))
        return [unpack_message(answer)[0] for answer in iter(self.session.generate_message, None)]


def head(pair: Pair, author: Author, seq: int, root: bytes, ops: bytes = bytes(32)) -> bytes:
    """Return a validly signed header for a batch that does not exist."""
    header = Header(
        federation=FEDERATION,
        swarm=author.swarm,
        term=author.term,
        seq=seq,
        prev_hash=bytes(32),
        hlc=10_000 + seq,
        ops_hash=ops,
        state_root=root,
    )
    envelope = cbor.decode(batches.build(header, b"\x80", pair.ring.keys[author]))
    assert isinstance(envelope, list)
    return bytes(envelope[0])


def proof(pair: Pair, author: Author, seq: int) -> bytes:
    return fork.build(*(head(pair, author, seq, bytes(32), bytes([number]) * 32) for number in (1, 2)))


def test_repeated_snapshot_heads_install_a_log_only_once() -> None:
    pair = Pair()
    pair.write(pair.left, "mallory", {f"k{number}": b"v" for number in range(99)})
    author = pair.ring.author("mallory")
    root = pair.left.logs[author].trie.root
    row = VectorRow(swarm=author.swarm, term=1, seq=99, hash=Digest(bytes(32)), root=root, flag=0)
    greedy = Greedy(pair.left, row)
    for seq in range(2, 30):
        greedy.say(pack(Snapshot(head=head(pair, author, seq, root), entries=1, streamed=False)))
    assert [type(event) for event in greedy.events] == [SnapshotInstalled]


def test_unrequested_headers_are_not_kept() -> None:
    pair = Pair()
    for number in range(8):
        pair.write(pair.left, "mallory", {f"k{number}": b"v"})
    author = pair.ring.author("mallory")
    held = pair.left.logs[author].head_at(8)
    assert held is not None
    greedy = Greedy(pair.left)
    for _ in range(99):
        reply = HeaderReply(swarm=author.swarm, term=1, seq=8, head=held.envelope, answered=1)
        assert greedy.say(pack(reply)) in ([], [MessageType.SYNC_CREDIT]), "nothing is searched for"


def test_log_is_served_only_once_per_session() -> None:
    pair = Pair()
    pair.write(pair.left, "alpha", {"k": b"v"})
    author = pair.ring.author("alpha")
    want = Want(swarm=author.swarm, term=1, seq=0, hash=bytes(32), anew=True, stream=True, after=b"\xff" * 32)
    greedy = Greedy(pair.left)
    answers = greedy.say(pack(Wants(wants=(want,) * 4000)))
    assert answers.count(MessageType.SYNC_SNAPSHOT) == 1
    assert greedy.say(pack(Wants(wants=(want,)))) == [MessageType.SYNC_BATCHES], "which holds none"


def test_trie_node_is_served_only_once() -> None:
    pair = Pair()
    pair.write(pair.left, "alpha", {"k": b"v" * 9_000})
    author = pair.ring.author("alpha")
    path = next(iter(pair.left.logs[author].entries))
    request = TreeRequest(swarm=author.swarm, term=1, seq=1, prefixes=(b"",) * 256, paths=(path,) * 512)
    greedy = Greedy(pair.left)
    greedy.session.receive_message(*unpack_message(pack(request)))
    assert sum(map(len, iter(greedy.session.generate_message, None))) < 12_000


@pytest.mark.parametrize("retained", [10**6, 0], ids=["as a batch", "as a state"])
def test_writes_stamped_by_a_fast_clock_sync_as_batches_and_as_state(retained: int) -> None:
    pair = Pair(left=Limits(retained_bytes=retained))
    author = pair.ring.author("mallory")
    pair.left.compose(author, [put("k")], HLC_MAX >> 1, pair.ring.keys[author])
    pair.sync()
    assert pair.left.root() == pair.right.root()


def test_one_swarm_with_many_terms_leaves_room_for_the_others() -> None:
    pair = Pair(left=Limits(owners=8, terms=2))
    for term in range(1, 9):
        pair.left.receive_fork(proof(pair, pair.ring.author("mallory", term), 1))
    with pytest.raises(ProtocolViolation, match="log quota"):
        pair.left.receive_fork(proof(pair, pair.ring.author("mallory", 9), 1))
    for name in ("alpha", "beta"):
        pair.write(pair.left, name, {"k": b"v"})
        pair.write(pair.left, name, {"k": b"v"}, term=2)
    assert len(pair.left.logs) == 12


def test_fork_proofs_beyond_the_end_of_a_log_count_only_once() -> None:
    pair = Pair()
    author = pair.ring.author("mallory")
    pair.write(pair.left, "mallory", {"k": b"v"})
    found = [pair.left.receive_fork(proof(pair, author, 10**9 - number)).status for number in range(9)]
    assert found == [ReceiptStatus.FORKED] + [ReceiptStatus.DUPLICATE] * 8
    assert pair.left.receive_fork(proof(pair, author, 1)).status is ReceiptStatus.FORKED
