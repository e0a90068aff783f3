"""Repairs of large differences: entries come in several messages and rounds, while the log grows."""

from __future__ import annotations

from crdt.owner_log import Limits
from crdt.sync.messages import DATA_BYTES, MAX_PATHS, Entries
from tests.support.sync_pair import Pair
from wire import cbor
from wire.frame import unpack_message
from wire.types import MessageType

SIZE = 14_000  # bytes of a large value


def behind(changes: int, size: int) -> Pair:
    """The right replica holds the left one's large log, except for the last `changes` values."""
    pair = Pair(left=Limits(retained_bytes=0))
    for number in range(6):
        pair.write(pair.left, "alpha", {f"k{number}-{column}": b"x" for column in range(120)})
    pair.sync()
    names = [f"k{number}-{column}" for number in range(6) for column in range(120)][:changes]
    step = max(1, 150_000 // size)
    for first in range(0, changes, min(step, 200)):
        pair.write(pair.left, "alpha", dict.fromkeys(names[first : first + min(step, 200)], b"y" * size))
    return pair


def test_repair_entries_are_split_across_messages() -> None:
    pair = behind(40, SIZE)
    report = pair.sync()
    assert report.codes.count(MessageType.SYNC_ENTRIES) > 40 * SIZE // DATA_BYTES > 1
    assert report.kinds(1) == ["SnapshotInstalled"]
    assert pair.left.root() == pair.right.root()


def test_entries_are_not_fetched_again_when_the_log_grows_during_a_repair() -> None:
    pair = behind(MAX_PATHS + 100, 10)
    fetched: list[bytes] = []
    moved: list[bytes] = []

    def note(side: int, message: bytes) -> bytes:
        code, payload = unpack_message(message)
        if side == 0 and code == MessageType.SYNC_ENTRIES:
            fetched.extend(cbor.decode_as(payload, Entries).entries)
            if not moved:
                moved.append(pair.write(pair.left, "alpha", {"new": b"z"}))
        return message

    report = pair.sync(tamper=note)
    assert moved
    assert report.kinds(1) == ["SnapshotInstalled"]
    assert pair.left.root() == pair.right.root()
    assert len(fetched) == len(set(fetched)) == MAX_PATHS + 100 + 1


def test_peer_that_missed_repeated_overwrites_gets_the_latest_values() -> None:
    pair = Pair()
    for value in (b"a", b"b", b"c", b"d"):
        pair.write(pair.left, "alpha", {f"k{number}": value * SIZE for number in range(9)})
        if value == b"a":
            pair.sync()
    report = pair.sync()
    assert report.kinds(1) == ["SnapshotInstalled"]
    assert report.size < 10 * SIZE
    assert pair.left.root() == pair.right.root()
