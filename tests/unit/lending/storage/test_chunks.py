"""The chunk store keeps acknowledged chunks, and drops corrupt and unused ones."""

from __future__ import annotations

import errno
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from hashlib import sha256
from pathlib import Path

import pytest

from chaos.simulator.disk import Crash, SimulatedDisk
from lending.storage.chunks import FETCHED_GRACE_S, OWN_GRACE_S, UNSETTLED, ChunkStore, MissingChunk, missing
from wire import cbor
from wire.errors import DecodeError, DiskFull, StoreError
from wire.rng import Rng
from zenmesh.common.manifest import CHUNK, VERSION, Entry, Kind, Page, Root

PLACE = Path("chunks")
CHUNKS = [bytes([n]) * 100 for n in range(3)]


def name(chunk: bytes) -> bytes:
    return sha256(chunk).digest()


def fill(store: ChunkStore) -> list[bytes]:
    """Put all chunks in two groups. Return those that were acknowledged, even after a failure."""
    settled: list[bytes] = []
    try:
        for group in (CHUNKS[:2], CHUNKS[2:]):
            for chunk in group:
                assert store.put(chunk) == name(chunk)
                assert store.get(name(chunk)) == chunk  # it can be read immediately
            store.settle()
            settled += group
    except Crash:
        pass
    return settled


def test_a_crash_at_any_call_loses_nothing_that_was_settled() -> None:
    crashes = 0
    while True:
        disk = SimulatedDisk(crash_at=crashes)
        try:
            settled = fill(ChunkStore(PLACE, disk))
        except Crash:
            settled = []
        for left in (disk.after_kill(), disk.after_power_cut(), disk.after_tear(Rng(crashes))):
            store = ChunkStore(PLACE, left)
            assert all(store.get(name(chunk)) == chunk for chunk in settled)
            for chunk in CHUNKS:  # every other chunk that is present is intact
                if name(chunk) in store:
                    assert store.get(name(chunk)) == chunk
            assert fill(store) == CHUNKS
        if len(settled) == len(CHUNKS):
            break
        crashes += 1
    assert crashes > 10


@pytest.mark.parametrize(
    ("call", "number"), [("write", errno.ENOSPC), ("sync", errno.EIO), ("sync_directory", errno.EIO)]
)
def test_failed_write_stores_no_chunk(call: str, number: int) -> None:
    disk = SimulatedDisk()
    store = ChunkStore(PLACE, disk)
    disk.failing[call] = number
    with pytest.raises(DiskFull if number == errno.ENOSPC else StoreError):
        store.put(CHUNKS[0])
        store.settle()
    assert name(CHUNKS[0]) not in store
    disk.failing.clear()
    assert fill(store) == CHUNKS
    assert all(name(chunk) in ChunkStore(PLACE, disk.after_power_cut()) for chunk in CHUNKS)


def test_corrupt_chunk_is_dropped_and_can_be_stored_again(tmp_path: Path) -> None:
    store = ChunkStore(tmp_path)
    fill(store)
    (tmp_path / name(CHUNKS[0]).hex()).write_bytes(b"something else")
    with pytest.raises(MissingChunk):
        store.get(name(CHUNKS[0]))
    assert name(CHUNKS[0]) not in store
    fill(store)
    assert store.get(name(CHUNKS[0])) == CHUNKS[0]


def test_unreferenced_and_unused_chunks_are_dropped(tmp_path: Path) -> None:
    now = time.time()
    store = ChunkStore(tmp_path, clock=lambda: now)
    fill(store)
    now += 100
    assert name(CHUNKS[1]) in store  # a lookup counts as a use
    assert store.drop({name(CHUNKS[0])}, idle_s=60) == 1
    assert [name(chunk) in store for chunk in CHUNKS] == [True, True, False]
    assert store.drop(set(), idle_s=60) == 0  # all three lookups counted as uses
    assert len(ChunkStore(tmp_path)) == 2


def test_the_last_use_of_a_chunk_survives_a_restart(tmp_path: Path) -> None:
    now = time.time()
    store = ChunkStore(tmp_path, wall=lambda: now)
    fill(store)
    now += 8 * OWN_GRACE_S
    assert name(CHUNKS[0]) in store
    store.get(name(CHUNKS[1]))  # no use, or each sweep would renew the pages that it reads
    store = ChunkStore(tmp_path, clock=lambda: now, wall=lambda: now)
    assert store.drop((), idle_s=4 * OWN_GRACE_S, room=0) == 0  # a command may continue after the restart
    now += OWN_GRACE_S
    assert store.drop((), idle_s=4 * OWN_GRACE_S) == 2
    assert name(CHUNKS[0]) in store


@pytest.mark.parametrize("days", [1, 30, -1])
def test_suspend_or_clock_jump_does_not_drop_a_newly_stored_chunk(tmp_path: Path, days: int) -> None:
    date = time.time()
    store = ChunkStore(tmp_path, wall=lambda: date)
    fill(store)
    date += days * 24 * 3600
    assert store.drop((), idle_s=7 * 24 * 3600, room=0) == 0


def test_fetched_chunk_that_a_command_needs_is_kept_as_long_as_its_own_chunks(tmp_path: Path) -> None:
    now = 0.0
    store = ChunkStore(tmp_path, clock=lambda: now)
    wanted, other = (store.put(chunk, fetched=True) for chunk in CHUNKS[:2])
    store.settle()
    assert wanted in store  # so the command does not store it
    assert store.has(other, fetched=True)
    now += FETCHED_GRACE_S
    assert store.drop((), idle_s=9 * OWN_GRACE_S, room=0) == 1
    assert store.get(wanted) == CHUNKS[0]


@pytest.mark.parametrize(("room", "free", "left"), [(3, 99, "abcd"), (2, 99, "acd"), (3, 7, "ad"), (0, 99, "a")])
def test_full_cache_evicts_the_least_recently_used_chunks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, room: int, free: int, left: str
) -> None:
    now = time.time()
    store, names = ChunkStore(tmp_path, clock=lambda: now, spare=CHUNK), {}
    for letter in "adbc":
        names[letter] = store.put(letter.encode() * CHUNK)
    store.settle()
    for letter in "abcd":
        now += 10
        assert names[letter] in store
    usage = shutil.disk_usage(tmp_path)._replace(free=(free + 2) * CHUNK)
    monkeypatch.setattr(shutil, "disk_usage", lambda path: usage)
    arguments = {names["a"]}, 9 * OWN_GRACE_S, (room + 0.5) * CHUNK
    assert store.drop(*arguments) == 0  # a command may still be storing their directory
    now += OWN_GRACE_S
    store.drop(*arguments)
    assert "".join(letter for letter in "abcd" if names[letter] in store) == left


@pytest.mark.long
def test_threads_share_a_store(tmp_path: Path) -> None:
    store = ChunkStore(tmp_path)
    chunks = [bytes([n % 50, n % 7]) * 1000 for n in range(8 * UNSETTLED)]

    def work(chunk: bytes) -> bytes:
        found = store.get(store.put(chunk))
        store.settle()
        return found

    with ThreadPoolExecutor(8) as threads:
        assert list(threads.map(work, chunks)) == chunks
    assert len(ChunkStore(tmp_path)) == len(set(chunks))


@pytest.mark.parametrize(("entries", "size", "pages"), [(1, CHUNK, 1), (0, 0, 1), (2, 2 * CHUNK, 3)])
def test_directory_larger_than_its_declared_size_is_not_fetched(entries: int, size: int, pages: int) -> None:
    store = ChunkStore(PLACE, SimulatedDisk())
    content = b"".join(name(b"%d" % number) for number in range(9))
    page = store.put(cbor.encode_struct(Page((Entry(b"file", Kind.FILE, 9 * CHUNK, 0, content),))))
    root = store.put(cbor.encode_struct(Root(VERSION, entries, size, pages * page)))
    with pytest.raises(DecodeError):
        missing(root, store)
