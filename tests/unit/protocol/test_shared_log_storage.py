"""One replica of the shared log: what it stores, what it restores, and whose promises it trusts."""

from __future__ import annotations

from types import MappingProxyType

import pytest

from mesh.protocol.effects import SaveFile
from mesh.protocol.outbox import Outbox
from mesh.protocol.shared_log.messages import LogBase, LogEntry, LogPromise, LogSlice, LogVoters
from mesh.protocol.shared_log.recovery import is_fenced
from mesh.protocol.shared_log.storage import LogStorage
from wire.errors import ProtocolViolation, RemoteError

A, B, C, D = (letter * 52 for letter in "abcd")
THREE = LogVoters((A, B, C))


def log_with(*terms: int) -> tuple[LogStorage, Outbox]:
    storage, out = LogStorage(), Outbox()
    for term in terms:
        storage.append(LogEntry(term, b"x"), out)
    return storage, out


def terms_of(storage: LogStorage) -> list[int]:
    return [storage.term_at(index) for index in range(storage.base + 1, storage.last + 1)]


def restored(bodies, files=MappingProxyType({})) -> LogStorage:
    storage = LogStorage()
    storage.packs.find(files)
    for body in bodies:
        storage.restore(body, files)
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


def compact(storage: LogStorage, files: dict[str, bytes], *, crashes: bool = False) -> tuple[list[bytes], int]:
    """Compact with packs of 2,000 bytes. Return the snapshot's records, and the number of bytes written to packs."""
    out = Outbox()
    snapshot = [body for _, body in storage.compact(2_000, out)]
    if not crashes:
        storage.packs.empty_unused(out)
    saved = {effect.name: effect.data for effect in out.effects if isinstance(effect, SaveFile)}
    files |= saved
    return snapshot, sum(map(len, saved.values()))


def large_log() -> LogStorage:
    storage = LogStorage()
    for letter in b"abcdefghij":
        storage.append(LogEntry(1, bytes([letter]) * 1_000), Outbox())
    return storage


def letters_of(storage: LogStorage) -> bytes:
    return bytes(storage.entry(index).data[0] for index in range(storage.base + 1, storage.last + 1))


def test_a_compaction_of_a_large_log_writes_only_the_new_entries_also_after_a_restart() -> None:
    files = {}
    storage = restored(compact(large_log(), files)[0], files)
    storage.append(LogEntry(1, b"k" * 1_000), Outbox())
    snapshot, written = compact(storage, files)
    assert 1_000 < written + len(snapshot[0]) < 1_400
    assert letters_of(restored(snapshot, files)) == b"abcdefghijk"


def test_trimmed_and_replaced_entries_leave_the_packs_but_survive_a_crash_during_the_compaction() -> None:
    storage, files, out = large_log(), {}, Outbox()
    old, _ = compact(storage, files)
    storage.merge(LogSlice(9, 1, (LogEntry(2, b"z" * 1_000),)), out)
    storage.commit = 3
    storage.trim(3, 0, out)
    compact(storage, files, crashes=True)
    assert letters_of(restored(old, files)) == b"abcdefghij"
    new, _ = compact(restored([*old, *(effect.body for effect in out.effects)], files), files)
    assert letters_of(restored(new, files)) == b"defghiz"
    assert not any(letter * 100 in data for letter in (b"a", b"b", b"c", b"j") for data in files.values())


def test_a_lost_pack_invalidates_the_snapshot_and_a_repair_writes_it_again() -> None:
    storage, files = large_log(), {}
    snapshot, _ = compact(storage, files)
    del files[min(files)]
    with pytest.raises(RemoteError):
        restored(snapshot, files)
    storage.packs.distrust()
    assert letters_of(restored(compact(storage, files)[0], files)) == b"abcdefghij"
