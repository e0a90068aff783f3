"""Replicas with all logs show the same shared values, and these follow from what each writer had seen.

Logs arrive in any order and in parts, nodes restart from saved state, and full logs are compacted. The model records
only each change and the changes that its author had seen.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from hypothesis import example, given
from hypothesis import strategies as st

from crdt.ops import Author, Op, OpKind
from crdt.replica import Replica
from crdt.shared import COUNTS, SETS, VALUES, Kind, Shared
from crdt.snapshot import encode_snapshot, load_snapshot
from tests.support.replicas import deliver, replica_of
from tests.support.sync_pair import Ring

KEY = "k"
AUTHORS = (("alpha", 1), ("beta", 1), ("beta", 2), ("gamma", 1))
ELEMENTS = (b"1", b"2", b"3")


@dataclass(frozen=True)
class Change:
    """A change, its timestamp order `where`, and the numbers of the changes that its author had seen."""

    what: str
    value: bytes | int
    where: tuple[int, Author]
    seen: frozenset[int]


class ClockedWriter:
    """A writer with its own replica. The test chooses its clock's value for each write."""

    def __init__(self, ring: Ring, name: str, term: int) -> None:
        self.ring, self.author = ring, ring.author(name, term)
        self.replica = replica_of(ring)
        self.batches: list[bytes] = []

    @property
    def shared(self) -> Shared:
        return self.replica.shared

    def write(self, make: Callable[[int], list[Op]], at: Op, clock: int) -> int:
        """Write as a node does, with a stamp above all that are visible at `at`. Return the stamp."""
        head = self.replica.head(self.author)
        stamp = max(clock, (head.hlc if head else 0) + 1, self.shared.newest([at], 1 << 63) + 1)
        ops = make(stamp)
        if ops:
            self.batches.append(self.replica.compose(self.author, ops, stamp, self.ring.keys[self.author]))
        return stamp

    def change(self, what: str, value: bytes | int, clock: int) -> int:
        shared, author = self.shared, self.author
        match what, value:
            case "put", bytes():
                op = Op(collection=VALUES, key=KEY, kind=OpKind.PUT, value=value, observed=())
                return self.write(lambda stamp: [op], op, clock)
            case "delete", _:
                op = shared.delete(author, KEY)
                return self.write(lambda stamp: [op], op, clock)
            case "add", bytes():
                op = Op(collection=SETS, key=KEY, kind=OpKind.ADD, value=value, observed=())
                return self.write(lambda stamp: [op], op, clock)
            case "discard", bytes():
                op = shared.discard(author, KEY, value)
                return self.write(lambda stamp: [op], op, clock)
            case "clear", _:
                op = Op(collection=SETS, key=KEY, kind=OpKind.PUT, value=shared.clear(KEY), observed=())
                return self.write(lambda stamp: [op], op, clock)
            case "count", int():
                op = Op(collection=COUNTS, key=KEY, kind=OpKind.PUT, value=b"", observed=())
                return self.write(lambda stamp: [counted(shared.add(author, KEY, value, stamp))], op, clock)
            case _:
                op = counted(shared.uncount(author, KEY))
                return self.write(lambda stamp: [op], op, clock)

    def tidy(self) -> None:
        """Compact the log, and check that no visible value changes."""
        before, ops = picture(self.replica), list(self.shared.obsolete_entry_ops(self.author, 1 << 63))
        for op in ops:
            self.write(lambda stamp, op=op: [op], op, 0)  # type: ignore[misc]
        assert picture(self.replica) == before

    def restart(self) -> None:
        before, saved = picture(self.replica), [encode_snapshot(self.replica, one) for one in self.replica.logs]
        self.replica = replica_of(self.ring)
        for blob in saved:
            load_snapshot(self.replica, blob)
        assert picture(self.replica) == before


def counted(value: bytes) -> Op:
    return Op(collection=COUNTS, key=KEY, kind=OpKind.PUT, value=value, observed=())


def picture(replica: Replica) -> tuple[object, ...]:
    """Return everything that users can read at `KEY`."""
    shared = replica.shared
    return shared.kind(KEY), shared.value(KEY), shared.elements(KEY), shared.count(KEY), list(shared.keys())


changes = st.one_of(
    st.tuples(st.just("put"), st.sampled_from(ELEMENTS)),
    st.tuples(st.just("delete"), st.just(0)),
    st.tuples(st.sampled_from(["add", "add", "discard"]), st.sampled_from(ELEMENTS)),
    st.tuples(st.just("clear"), st.just(0)),
    st.tuples(st.just("count"), st.integers(-3, 5)),
    st.tuples(st.just("uncount"), st.just(0)),
    st.tuples(st.just("read"), st.integers(0, 3)),
    st.tuples(st.just("read"), st.integers(0, 3)),
    st.tuples(st.sampled_from(["tidy", "restart"]), st.just(0)),
)
stories = st.lists(st.tuples(st.integers(0, 3), changes, st.integers(0, 40)), max_size=40)


def play(story: list[tuple[int, tuple[str, bytes | int], int]]) -> tuple[list[ClockedWriter], list[Change]]:
    """Run the steps. Return the writers and their changes."""
    ring = Ring()
    writers = [ClockedWriter(ring, name, term) for name, term in AUTHORS]
    history: list[Change] = []
    places: dict[tuple[Author, int], int] = {}  # the index in `history` of each change, by author and batch number
    for who, (what, value), number in story:
        clocked = writers[who]
        if what == "read" and isinstance(value, int):
            deliver(clocked.replica, writers[value].batches[:number])
        elif what == "tidy":
            clocked.tidy()
        elif what == "restart":
            clocked.restart()
        else:
            held = {author: log.seq for author, log in clocked.replica.logs.items()}
            seen = frozenset(change for (author, seq), change in places.items() if seq <= held.get(author, 0))
            stamp = clocked.change(what, value, number)
            places[clocked.author, len(clocked.batches)] = len(history)
            history.append(Change(what, value, (stamp, clocked.author), seen))
    return writers, history


@given(story=stories, data=st.data())
def test_all_replicas_eventually_show_the_same_values(
    story: list[tuple[int, tuple[str, bytes | int], int]], data: st.DataObject
) -> None:
    writers, _ = play(story)
    written = [batch for clocked in writers for batch in clocked.batches]
    for batch in data.draw(st.permutations(written)):
        for clocked in writers:
            clocked.replica.receive(batch)
    last = replica_of(writers[0].ring)
    for replica in (last, *(clocked.replica for clocked in writers)):
        deliver(replica, written)
        assert picture(replica) == picture(last)


@given(story=stories)
@example(story=[(0, ("add", b"3"), 0), (1, ("add", b"3"), 0), (1, ("clear", 0), 0)])  # clear saw one of two adds
@example(
    story=[
        (0, ("add", b"3"), 0),
        (1, ("read", 0), 9),
        (1, ("add", b"3"), 0),
        (0, ("read", 1), 9),
        (0, ("tidy", 0), 0),  # compaction drops writer 0's addition, because writer 1's has the same element
        (3, ("read", 1), 9),
        (3, ("clear", 0), 0),
    ]
)
def test_shared_values_follow_from_what_each_writer_had_observed(
    story: list[tuple[int, tuple[str, bytes | int], int]],
) -> None:
    writers, history = play(story)
    replica = replica_of(writers[0].ring)
    deliver(replica, [batch for clocked in writers for batch in clocked.batches])
    shared = replica.shared
    _check_count(shared, history)
    _check_place(history, "put", ["delete"], lambda value: shared.value(KEY) == value, shared.value(KEY) is None)
    for element in ELEMENTS:
        about = [c for c in history if c.value == element or c.what == "clear"]
        inside = element in shared.elements(KEY)
        cleared = {number for change in about if change.what == "clear" for number in change.seen}
        standing = [c for c in about if c.what != "clear" and history.index(c) not in cleared]
        _check_place(standing, "add", ["discard"], lambda _, inside=inside: inside, True)  # type: ignore[misc]
        removals = [change for change in about if change.what in ("discard", "clear")]
        assert not inside or not _all_seen(history, about, "add", removals)


def _check_count(shared: Shared, history: list[Change]) -> None:
    """Assert that the counter is the sum of the additions that no removal of the counter had seen."""
    removed = {number for change in history if change.what == "uncount" for number in change.seen}
    left = [c.value for number, c in enumerate(history) if c.what == "count" and number not in removed]
    assert shared.count(KEY) == sum(value for value in left if isinstance(value, int))


def _check_place(
    changes: list[Change], write: str, removals: list[str], shows: Callable[[bytes | int], bool], nothing: bool
) -> None:
    """Assert that the newest change is visible if it is a write, and that nothing is visible without changes."""
    about = [change for change in changes if change.what in (write, *removals)]
    newest = max(about, key=lambda change: change.where, default=None)
    if newest is None:
        assert nothing
    elif newest.what == write:
        assert shows(newest.value)


def _all_seen(history: list[Change], about: list[Change], write: str, removals: list[Change]) -> bool:
    seen = {number for removal in removals for number in removal.seen}
    return all(number in seen for number, change in enumerate(history) if change.what == write and change in about)


def test_a_count_hides_a_set_and_a_set_hides_a_value() -> None:
    clocked = ClockedWriter(Ring(), "alpha", 1)
    for what, value, kind in (("put", b"1", Kind.VALUE), ("add", b"2", Kind.SET), ("count", 3, Kind.COUNT)):
        assert isinstance(value, bytes | int)
        clocked.change(what, value, 0)
        assert clocked.shared.kind(KEY) is kind
        assert list(clocked.shared.keys("k")) == [(KEY, kind)]
        assert list(clocked.shared.keys("other")) == []
