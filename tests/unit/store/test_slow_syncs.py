"""A disk counts as slow while its recent syncs have kept the node waiting for seconds."""

from __future__ import annotations

from pathlib import Path

from mesh.storage.files import PosixFileSystem
from mesh.storage.slow_syncs import WINDOW_S, SlowSyncs


def test_one_short_stall_is_not_reported_as_a_slow_disk() -> None:
    syncs = SlowSyncs()
    syncs.add(10.0, 1.5)
    assert syncs.longest(11.0) is None
    syncs.add(20.0, 2.04)
    assert syncs.longest(21.0) == 2.0
    assert syncs.longest(10.0 + WINDOW_S) is None


def test_the_file_system_counts_slow_syncs_that_it_does_not_log(tmp_path: Path) -> None:
    times = iter([0.0, 1.2, 2.0, 2.9, 3.0, 5.5, 6.0])
    disk = PosixFileSystem(clock=lambda: next(times))
    with (tmp_path / "file").open("wb") as file:
        for _ in range(3):
            disk.sync(file.fileno())
    assert disk.slow_sync_s() == 2.5
