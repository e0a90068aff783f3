"""The search for the point where two logs diverge, alone and in sessions during which the log changes."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from crdt import batch as batches
from crdt import fork
from crdt.owner_log import Flag, OwnerLog
from crdt.replica import Replica
from crdt.sync.fork_search import ForkSearch
from crdt.sync.messages import HeaderReply, Wants, pack
from tests.support.replicas import LogWriter, fork_proof, parted, receiver
from tests.support.sync_pair import Pair, Report
from wire import cbor
from wire.errors import ProtocolViolation
from wire.frame import unpack_message
from wire.types import MessageType


def search_of(one: LogWriter, other: LogWriter, log: OwnerLog | None = None) -> ForkSearch:
    """Start a search in the first writer's log, from the second's newest header."""
    seq = min(len(one.batches), len(other.batches))
    return ForkSearch(log or one.log, batches.parse_header(other.envelope(seq)))


def run(search: ForkSearch, other: LogWriter, known_from: int = 1) -> list[int]:
    """Answer all queries from the headers that `other` still has. Return the queried batch numbers."""
    asked = []
    while (seq := search.next_seq()) is not None:
        asked.append(seq)
        known = seq >= known_from
        search.on_header(seq, batches.parse_header(other.envelope(seq)) if known else None)
    return asked


@pytest.mark.parametrize("common", [0, 1, 2, 5, 30, 31])
def test_the_first_difference_is_found_in_few_steps(common: int) -> None:
    one, other = parted(common, 32 - common, 32 - common)
    search = search_of(one, other)
    assert len(run(search, other)) <= 5
    assert search.proof() == fork_proof(one, other, common + 1)


def test_the_search_skips_the_headers_that_the_peer_has_forgotten() -> None:
    one, other = parted(2, 30, 30)
    search = search_of(one, other)
    run(search, other, known_from=20)
    assert search.proof() == fork_proof(one, other, 20)


def test_the_search_asks_for_no_header_that_we_have_forgotten() -> None:
    one, other = parted(2, 30, 30)
    one.log.forget(0)
    search = search_of(one, other)
    assert run(search, other) == []
    assert search.proof() == fork_proof(one, other, 32)


def test_headers_that_we_forget_during_the_search_are_not_compared() -> None:
    one, other = parted(2, 30, 30)
    search = search_of(one, other)
    asked = search.next_seq()
    assert asked is not None
    one.log.forget(0)
    search.on_header(asked, batches.parse_header(other.envelope(asked)))
    run(search, other)
    assert search.proof() == fork_proof(one, other, 32)


@pytest.mark.parametrize("cut", [3, 20], ids=["at the fork", "above it, by a proof that another found"])
def test_a_log_that_was_cut_meanwhile_proves_nothing_above_the_cut(cut: int) -> None:
    one, other = parted(2, 30, 30)
    search = search_of(one, other)
    one.replica.receive_fork(fork_proof(one, other, cut))
    assert search.proof() is None


def test_the_same_header_proves_nothing() -> None:
    one, _ = parted(3, 0, 0)
    assert search_of(one, one).proof() is None


# in sessions


class Race:
    """Two replicas whose logs diverge after the second batch."""

    def __init__(self) -> None:
        self.one, self.other = parted(2, 9, 9)
        self.pair = Pair()
        self.pair.ring = self.one.ring
        self.pair.left, self.pair.right = receiver(self.one, 11), receiver(self.other, 11)

    @property
    def replicas(self) -> tuple[Replica, Replica]:
        return self.pair.left, self.pair.right

    def sync_told(self, proof: bytes) -> Report:
        """Sync, and give `proof` to both replicas just before the first header is sent."""
        told = False

        def tell(side: int, message: bytes) -> bytes:
            nonlocal told
            if unpack_message(message)[0] == MessageType.SYNC_HEADER and not told:
                told = True
                for replica in self.replicas:
                    replica.receive_fork(proof)
            return message

        report = self.pair.sync(tamper=tell)
        assert told
        return report


def test_a_fork_that_others_proved_meanwhile_is_not_found_again() -> None:
    race = Race()
    report = race.sync_told(fork_proof(race.one, race.other, 3))
    assert "ForkFound" not in report.kinds(0) + report.kinds(1)
    for replica in race.replicas:
        assert (replica.logs[race.one.author].flag, replica.logs[race.one.author].seq) == (Flag.FORKED, 2)
    assert race.pair.left.root() == race.pair.right.root()


@pytest.mark.parametrize("step", [-1, 1])
def test_header_at_an_unrequested_position_is_refused(step: int) -> None:
    race = Race()

    def shift(side: int, message: bytes) -> bytes:
        code, payload = unpack_message(message)
        if side == 1 or code != MessageType.SYNC_HEADER:
            return message
        reply = cbor.decode_as(payload, HeaderReply)
        seq = reply.seq + step
        return message if reply.answered else pack(replace(reply, seq=seq, head=race.one.envelope(seq)))

    with pytest.raises(ProtocolViolation):
        race.pair.sync(tamper=shift)


def test_a_log_that_could_not_be_rewound_is_searched_without_a_second_finding() -> None:
    """Without the old batches the log cannot be cut. The search finds the difference again, but the fork is known."""
    race = Race()
    for replica in race.replicas:
        replica.logs[race.one.author].forget(0)
    report = race.sync_told(fork_proof(race.one, race.other, 3))
    assert "ForkFound" not in report.kinds(0) + report.kinds(1)
    for replica in race.replicas:
        assert fork.parse(replica.proofs[race.one.author]).seq == 3


def test_a_batch_that_contradicts_what_we_wrote_meanwhile_is_a_fork() -> None:
    """Two processes write as one author. One asks the other for the next batch, and writes before it arrives."""
    pair = Pair()
    pair.write(pair.left, "alpha", {"a": b"common"})
    pair.sync()
    pair.write(pair.left, "alpha", {"a": b"left"})
    wrote: list[bytes] = []

    def write(side: int, message: bytes) -> bytes:
        if side == 0 and unpack_message(message)[0] == MessageType.SYNC_BATCHES and not wrote:
            wrote.append(pair.write(pair.right, "alpha", {"a": b"right"}))
        return message

    report = pair.sync(tamper=write)
    author = pair.ring.author("alpha")
    assert report.kinds(1) == ["ForkFound"]
    assert (pair.right.logs[author].flag, pair.right.logs[author].seq) == (Flag.FORKED, 1)


def test_a_peer_that_forgot_the_header_leaves_the_search_to_another() -> None:
    """The peer reports that the logs diverge, but sends no header. That ends the query without a proof."""
    pair = Pair()
    pair.write(pair.left, "alpha", {"a": b"left"})
    pair.write(pair.left, "alpha", {"a": b"again"})
    author = pair.ring.author("alpha")

    def forget(side: int, message: bytes) -> bytes:
        if side == 0 and unpack_message(message)[0] == MessageType.SYNC_BATCHES:
            return pack(HeaderReply(swarm=author.swarm, term=1, seq=1, head=None, answered=1))
        return message

    sessions = pair.sessions()
    report = pair.sync(sessions=sessions, tamper=forget)
    assert all(session.finished for session in sessions)
    assert report.kinds(1) == []
    pair.sync()
    assert pair.left.root() == pair.right.root()


def test_a_comparison_with_an_empty_log_installs_the_state() -> None:
    """A peer may ask for a comparison even when it holds nothing."""
    pair = Pair()
    for number in range(30):
        pair.write(pair.left, "alpha", {f"k{number}-{column}": b"x" * 100 for column in range(9)})
    pair.left.logs[pair.ring.author("alpha")].forget(0)

    def compare(side: int, message: bytes) -> bytes:
        code, payload = unpack_message(message)
        if code != MessageType.SYNC_WANT:
            return message
        wants = cbor.decode_as(payload, Wants).wants
        unstreamed = [replace(want, stream=False) for want in wants]
        return pack(Wants(wants=tuple(unstreamed)))

    report = pair.sync(tamper=compare)
    assert report.kinds(1) == ["SnapshotInstalled"]
    assert MessageType.SYNC_TREE in report.codes
    assert pair.left.root() == pair.right.root()
