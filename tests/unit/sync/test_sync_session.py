"""Sync sessions handle each valid form of answer, and refuse each invalid one."""

from __future__ import annotations

import pytest

from crdt.owner_log import Limits
from crdt.sync.messages import Hello
from crdt.sync.session import BatchAccepted, SyncSession
from crdt.sync.shares import Shares
from tests.support.sync_pair import Pair, equal, fill
from wire import cbor
from wire.frame import unpack_message
from wire.types import MessageType

NO_BATCHES = Limits(retained_bytes=0)


def opened_by_the_left(pair: Pair) -> tuple[SyncSession, SyncSession]:
    """Return both sessions, after the right one has received the left one's HELLO."""
    left, right = pair.sessions()
    opening = left.generate_message()
    assert opening is not None
    right.receive_message(*unpack_message(opening))
    return left, right


def synced(batches: int) -> Pair:
    """Return a pair in which both hold the same log of wide batches. The left one can serve only its state."""
    pair = Pair(left=NO_BATCHES)
    fill(pair, pair.left, "alpha", batches, width=20)
    pair.sync()
    return pair


def test_two_empty_replicas_say_hello_and_bye() -> None:
    pair = Pair()
    sessions = pair.sessions()
    report = pair.sync(sessions=sessions)
    assert all(session.finished for session in sessions)
    assert set(report.codes) == {MessageType.SYNC_HELLO, MessageType.SYNC_BYE}


def test_without_batches_a_session_streams_the_state_and_ends() -> None:
    pair = Pair(left=NO_BATCHES)
    fill(pair, pair.left, "alpha", 3)
    sessions = pair.sessions()
    report = pair.sync(sessions=sessions)
    assert MessageType.SYNC_ENTRIES in report.codes
    assert (report.kinds(1), equal(pair)) == (["SnapshotInstalled"], True)
    assert all(session.finished for session in sessions)


def test_an_answering_hello_omits_the_rows_that_the_opener_sent() -> None:
    pair = Pair()
    fill(pair, pair.left, "alpha", 1)
    pair.sync()
    fill(pair, pair.right, "beta", 1)
    _, right = opened_by_the_left(pair)
    answer = right.generate_message()
    assert answer is not None
    said = cbor.decode_as(unpack_message(answer)[1], Hello)
    assert [row.author for row in said.rows] == [pair.ring.author("beta")]


def test_batches_flow_both_ways() -> None:
    pair = Pair()
    fill(pair, pair.left, "alpha", 3)
    fill(pair, pair.right, "beta", 2)
    report = pair.sync()
    assert equal(pair)
    assert report.kinds(0) == ["BatchAccepted"] * 2
    assert report.kinds(1) == ["BatchAccepted"] * 3


def test_lagging_peer_receives_only_missing_data() -> None:
    pair = Pair()
    fill(pair, pair.left, "alpha", 3)
    pair.sync()
    fill(pair, pair.left, "alpha", 2)
    assert len(pair.sync().kinds(1)) == 2
    assert equal(pair)


def test_one_side_may_open_and_the_other_only_answer() -> None:
    pair = Pair()
    fill(pair, pair.left, "alpha", 1)
    left, right = opened_by_the_left(pair)
    assert pair.sync(sessions=(left, right)).codes.count(MessageType.SYNC_HELLO) == 1, "an answer is not answered"
    assert equal(pair)
    assert left.finished
    assert right.finished


def test_large_state_is_sent_in_chunks_with_progress() -> None:
    pair = Pair(left=NO_BATCHES)
    fill(pair, pair.left, "alpha", 40, size=2000)
    shares = Shares()
    seen: list[tuple[int, int]] = []
    report = pair.sync(sessions=pair.sessions(shares), between=lambda: seen.append(shares.progress(pair.right)))
    assert report.codes.count(MessageType.SYNC_ENTRIES) > 2
    assert seen[-1] == (40, 40)
    assert len(set(seen)) > 3
    assert equal(pair)


def test_many_batches_are_split_across_messages() -> None:
    pair = Pair()
    for number in range(6):
        pair.write(pair.left, "alpha", {f"k{number}-{column}": b"x" * 10_000 for column in range(20)})
    report = pair.sync()
    assert report.codes.count(MessageType.SYNC_BATCHES) > 3
    assert report.kinds(1) == ["BatchAccepted"] * 6
    assert equal(pair)


@pytest.mark.long
def test_a_few_differences_in_a_large_state_cost_little() -> None:
    pair = Pair(left=NO_BATCHES)
    fill(pair, pair.left, "alpha", 100, width=100, size=100)
    pair.sync()
    for number in range(10):
        pair.write(pair.left, "alpha", {f"k{number}-{number}": b"changed"})
    report = pair.sync()
    assert report.kinds(1) == ["SnapshotInstalled"]
    assert MessageType.SYNC_TREE in report.codes
    assert report.size < 32 * 1024
    assert equal(pair)


def test_repair_drops_what_was_deleted_and_adds_what_is_new() -> None:
    pair = synced(10)
    pair.write(pair.left, "alpha", {f"k{number}-0": None for number in range(10)})
    pair.write(pair.left, "alpha", {f"new-{number}": b"n" for number in range(30)})
    assert pair.sync().kinds(1) == ["SnapshotInstalled"]
    assert equal(pair)


def test_a_repair_removes_all_entries_of_an_emptied_log() -> None:
    pair = synced(3)
    for number in range(3):
        pair.write(pair.left, "alpha", {f"k{number}-{column}": None for column in range(20)})
    pair.sync()
    assert equal(pair)
    assert not pair.right.logs[pair.ring.author("alpha")].entries


def test_a_log_syncs_if_its_head_changed_and_its_entries_did_not() -> None:
    pair = synced(3)
    pair.write(pair.left, "alpha", {"fleeting": b"1"})
    pair.write(pair.left, "alpha", {"fleeting": None})
    pair.sync()
    assert equal(pair)


def test_a_log_that_grows_while_it_is_compared_is_followed() -> None:
    pair = synced(50)
    pair.write(pair.left, "alpha", {"k1-1": b"changed"})
    left = [3]

    def grow() -> None:
        if left[0]:
            left[0] -= 1
            pair.write(pair.left, "alpha", {f"k2-{left[0]}": b"later"})

    pair.sync(between=grow)
    pair.sync()
    assert equal(pair)


def test_constantly_changing_log_is_deferred_to_the_next_session() -> None:
    pair = synced(50)
    pair.write(pair.left, "alpha", {"k1-1": b"changed"})
    sessions = pair.sessions()
    pair.sync(sessions=sessions, between=lambda: pair.write(pair.left, "alpha", {"k2-2": b"again"}))
    assert sessions[1].finished
    pair.sync()
    assert equal(pair)


def test_an_interrupted_full_sync_resumes() -> None:
    pair = Pair(left=NO_BATCHES)
    fill(pair, pair.left, "alpha", 100, width=10, size=2000)
    whole = Pair(left=NO_BATCHES)
    fill(whole, whole.left, "alpha", 100, width=10, size=2000)
    entries: list[int] = []
    first = pair.sync(
        tamper=lambda side, message: entries.append(side) or message,  # type: ignore[func-returns-value]
        stop=lambda: pair.staging[1].last_path(pair.ring.author("alpha")) is not None and len(entries) > 8,
    )
    second = pair.sync()
    assert equal(pair)
    assert first.codes.count(MessageType.SYNC_ENTRIES) >= 1
    assert second.size < whole.sync().size


def test_staged_entries_of_an_older_state_are_repaired() -> None:
    pair = Pair(left=NO_BATCHES)
    fill(pair, pair.left, "alpha", 100, width=10, size=2000)
    author = pair.ring.author("alpha")
    pair.sync(stop=lambda: pair.staging[1].last_path(author) is not None)
    for number in range(100):
        pair.write(pair.left, "alpha", {f"k{number}-0": b"changed"})
    report = pair.sync()
    assert MessageType.SYNC_TREE in report.codes
    assert equal(pair)


def test_a_log_of_an_unknown_author_is_not_wanted() -> None:
    pair = Pair()
    fill(pair, pair.left, "alpha", 1)
    del pair.ring.keys[pair.ring.author("alpha")]
    sessions = pair.sessions()
    report = pair.sync(sessions=sessions)
    assert report.events == ([], [])
    assert all(session.finished for session in sessions)


def test_batches_already_received_another_way_are_not_reported_as_new() -> None:
    pair = Pair()
    batches = [pair.write(pair.left, "alpha", {f"k{n}": b"x"}) for n in range(3)]
    arrived = False

    def arrive(side: int, message: bytes) -> bytes:
        nonlocal arrived
        if side == 0 and unpack_message(message)[0] == MessageType.SYNC_BATCHES:
            arrived = True
            for batch in batches[:2]:
                pair.right.receive(batch)
        return message

    report = pair.sync(tamper=arrive)
    assert arrived
    assert [event.seq for event in report.events[1] if isinstance(event, BatchAccepted)] == [3]
    assert equal(pair)


def test_a_state_that_arrived_as_batches_meanwhile_is_not_installed_again() -> None:
    pair = Pair(left=NO_BATCHES)
    batches = [pair.write(pair.left, "alpha", {f"k{n}": b"x"}) for n in range(3)]
    report = pair.sync(between=lambda: [pair.right.receive(batch) for batch in batches] and None)
    assert report.kinds(1) == []
    assert equal(pair)
