"""After a failed sync, or a kill between write and sync, a process may read data that is only in the page cache.

The store must make such data durable before it builds on it. Otherwise a power cut would remove it.
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from pathlib import Path

import pytest

from chaos.simulator.disk import Crash, SimulatedDisk
from mesh.storage.store import Doubt, Record, Recovered, Store
from wire.errors import StoreError

HOME = Path("/state")
A, B, C = Record(1, b"alpha"), Record(2, b"beta" * 100), Record(3, b"gamma")

CALLS: dict[str, Callable[[Store], None]] = {
    "append": lambda store: store.append([B]),
    "save_file": lambda store: store.save_file("s", b"new"),
    "compact": lambda store: store.compact({"s": b"new", "t": b"new"}),
    "close": lambda store: store.close(b"head 7"),
}


def begun() -> SimulatedDisk:
    """A disk on which a store was made, used and closed cleanly."""
    disk = SimulatedDisk()
    store, _ = Store.open(HOME, disk)
    store.compact({"s": b"old"})
    store.append([A])
    store.close(b"head 6")
    return disk


def built_on(disk: SimulatedDisk) -> tuple[Recovered, Recovered]:
    """Return what the next process finds on `disk`, and what remains after it appends C and the power fails."""
    store, found = Store.open(HOME, disk)
    store.append([C])
    return found, Store.open(HOME, disk.after_power_cut())[1]


@pytest.mark.parametrize("failing", ["sync", "sync_directory"])
@pytest.mark.parametrize("call", CALLS)
def test_data_recovered_after_a_failed_sync_is_made_durable_before_use(call: str, failing: str) -> None:
    disk = begun()
    store, _ = Store.open(HOME, disk)
    disk.failing[failing] = errno.EIO
    try:
        CALLS[call](store)
        assert failing == "sync_directory", "nothing was refused"
        assert call in ("append", "close"), "nothing was refused"
    except StoreError:
        pass
    disk.failing.clear()
    found, left = built_on(disk.after_kill())
    assert found.records[:1] == [A] or found.snapshots == {"s": b"new", "t": b"new"}
    assert left.records == [*found.records, C]
    assert left.snapshots == found.snapshots
    assert (left.damage, left.doubt) == ([], Doubt.NONE)


def test_a_record_whose_sync_failed_may_be_found_and_is_then_kept() -> None:
    disk = begun()
    store, _ = Store.open(HOME, disk)
    disk.failing["sync"] = errno.EIO
    with pytest.raises(StoreError):
        store.append([B])
    assert Store.open(HOME, disk.after_power_cut())[1].records == [A]
    disk.failing.clear()
    found, left = built_on(disk.after_kill())
    assert found.records == [A, B]
    assert left.records == [A, B, C]


def test_a_store_whose_creation_failed_is_recreated() -> None:
    disk = SimulatedDisk(failing={"sync_directory": errno.EIO})
    with pytest.raises(StoreError):
        Store.create(HOME, disk)
    disk.failing.clear()
    found, left = built_on(disk.after_kill())
    assert (found.records, left.records, left.doubt) == ([], [C], Doubt.NONE)


def calls_of_a_life(disk: SimulatedDisk) -> int:
    store, _ = Store.open(HOME, disk)
    for call in CALLS.values():
        call(store)
    return disk.calls


def test_data_recovered_after_a_kill_at_any_call_is_made_durable_before_use() -> None:
    first = begun().calls
    for crash_at in range(first, calls_of_a_life(begun())):
        disk = begun()
        disk.crash_at = crash_at
        with pytest.raises(Crash):
            calls_of_a_life(disk)
        found, left = built_on(disk.after_kill())
        assert left.records == [*found.records, C], crash_at
        assert left.snapshots == found.snapshots, crash_at
        assert left.damage == []


def test_opening_after_a_clean_shutdown_writes_almost_nothing() -> None:
    disk = begun()
    disk.log = []
    store, _ = Store.open(HOME, disk)
    assert disk.log == ["sync_directory", "open_new", "write", "sync", "open_new"]
    disk.log.clear()
    store.close(None)
    assert disk.log == ["remove"]


def test_all_readable_data_is_durable_after_a_power_cut_whatever_the_marker() -> None:
    disk = begun()
    store, _ = Store.open(HOME, disk)
    store.append([B])
    found, left = built_on(disk.after_power_cut())
    assert found.records == [A, B]
    assert left.records == [A, B, C]
