"""One replica of the shared log: what it stores, what it restores, and whose promises it trusts."""

from __future__ import annotations

import pytest

from mesh.protocol.outbox import Outbox
from mesh.protocol.shared_log.messages import LogBase, LogEntry, LogPromise, LogSlice, LogVoters
from mesh.protocol.shared_log.recovery import is_fenced
from mesh.protocol.shared_log.storage import LogStorage
from wire.errors import ProtocolViolation

A, B, C, D = (letter * 52 for letter in "abcd")
THREE = LogVoters((A, B, C))


def log_with(*terms: int) -> tuple[LogStorage, Outbox]:
    storage, out = LogStorage(), Outbox()
    for term in terms:
        storage.append(LogEntry(term, b"x"), out)
    return storage, out


def terms_of(storage: LogStorage) -> list[int]:
    return [storage.term_at(index) for index in range(storage.base + 1, storage.last + 1)]


def restored(bodies) -> LogStorage:
    storage = LogStorage()
    for body in bodies:
        storage.restore(body)
    return storage


def test_a_conflicting_entry_is_replaced_with_its_successors_and_a_late_duplicate_removes_nothing() -> None:
    storage, out = log_with(1, 1, 2, 2, 2)
    storage.merge(LogSlice(1, 1, (LogEntry(1, b"x"), LogEntry(3, b"y"))), out)
    assert terms_of(storage) == [1, 1, 3]
    storage.merge(LogSlice(0, 0, (LogEntry(1, b"x"),)), out)
    assert terms_of(restored(effect.body for effect in out.effects)) == [1, 1, 3]


def test_a_committed_entry_is_never_replaced() -> None:
    storage, out = log_with(1, 1)
    storage.commit = 2
    with pytest.raises(ProtocolViolation):
        storage.merge(LogSlice(1, 1, (LogEntry(2, b"y"),)), out)
    with pytest.raises(ProtocolViolation):
        storage.reset(LogBase(2, 2), out)
    assert terms_of(storage) == [1, 1]


def test_replacing_a_change_of_voters_restores_the_earlier_voters() -> None:
    storage, out = LogStorage(), Outbox()
    storage.append(LogEntry(1, voters=THREE), out)
    storage.append(LogEntry(1, voters=LogVoters((A, B, D), THREE.current)), out)
    storage.merge(LogSlice(1, 1, (LogEntry(2, b"x"),)), out)
    storage.commit = 2
    storage.trim(2, 0, out)
    assert (storage.base, storage.voters, storage.settled_voters) == (2, THREE, (A, B, C))


def test_records_that_a_snapshot_includes_or_that_follow_a_lost_one_are_skipped() -> None:
    storage, out = log_with(1, 1, 1)
    storage.merge(LogSlice(1, 1, (LogEntry(2, b"y"),)), out)
    storage.update(out, promised=7)
    journal = [effect.body for effect in out.effects]
    after_compaction = restored([body for _, body in storage.records()] + journal[:3])
    assert (terms_of(after_compaction), after_compaction.header.promised) == ([1, 2], 7)
    assert terms_of(restored([journal[0], *journal[2:]])) == [1]


def test_a_slice_is_limited_in_size_but_never_empty_and_names_the_base() -> None:
    storage, out = LogStorage(), Outbox()
    for _ in range(5):
        storage.append(LogEntry(1, bytes(1000)), out)
    storage.commit = 5
    storage.trim(3, 1500, out)
    assert [len(storage.slice_after(2, size).entries) for size in (0, 1, 2500, 9000)] == [0, 1, 2, 3]
    assert (storage.slice_after(0, 1).base, storage.slice_after(3, 1).base) == (LogBase(2, 1), None)


@pytest.mark.parametrize(
    ("voters", "reliable", "doubtful", "expected"),
    [
        (THREE, [A, B], [], True),
        (THREE, [A, D], [], False),
        (THREE, [A], [B], False),
        (THREE, [A], [B, C], True),
        (LogVoters((A, B, D), (A, B, C)), [A, D], [], False),
        (LogVoters((A, B, D), (A, B, C)), [A, C, D], [], True),
        (LogVoters((A, B)), [A], [], False),
        (LogVoters(()), [A, B, C], [], False),
    ],
)
def test_a_new_leader_needs_a_reliable_majority_of_each_set(voters, reliable, doubtful, expected) -> None:
    promises = {peer: LogPromise(b"", 1, 0, 0, None, peer in doubtful) for peer in reliable + doubtful}
    assert is_fenced(voters, promises) is expected
