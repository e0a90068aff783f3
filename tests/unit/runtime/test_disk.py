"""A fast disk is written inline and a slow one from a thread. Writes are durable either way."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path

import pytest

from mesh.runtime.disk import SLOW_BURST_S, WARIEST, WARY, Disk
from mesh.storage.store import Record, Store
from wire.errors import StoreError

SLOW = 2 * SLOW_BURST_S


class _Spy(Store):
    """A store that records the thread of each write. The test sets how long a write takes."""

    def __init__(self, took: Sequence[float]) -> None:
        self.now = 0.0
        self.writers: list[threading.Thread] = []
        self._took = iter(took)

    def append(self, records: Sequence[Record]) -> None:
        self.writers.append(threading.current_thread())
        self.now += next(self._took)


async def _write(took: Sequence[float], pause_s: float = 0) -> list[bool]:
    """Make one write for each duration in `took`. Return for each whether it ran in the calling thread."""
    spy = _Spy(took)
    disk = Disk(spy, lambda: spy.now)
    for _ in took:
        await disk.append([])
        spy.now += pause_s
    return [writer is threading.current_thread() for writer in spy.writers]


@pytest.mark.trio
async def test_fast_disk_is_written_inline() -> None:
    assert await _write([0.004] * 100) == [True] * 100


@pytest.mark.trio
async def test_slow_writes_stay_inline_while_they_take_a_small_share_of_the_time() -> None:
    assert all(await _write([0.02] * 100, pause_s=1))


@pytest.mark.trio
async def test_continuous_slow_writes_move_to_a_thread() -> None:
    assert sum(await _write([0.02] * 100)) < 10


@pytest.mark.trio
async def test_slow_write_switches_to_a_thread_and_inline_is_retried_later() -> None:
    assert await _write([SLOW, *[0.0] * WARY, 0.0]) == [True, *[False] * WARY, True]


@pytest.mark.long
@pytest.mark.trio
async def test_inline_retries_back_off_while_the_disk_is_slow() -> None:
    wary = [WARY << doubled for doubled in range(9)]
    writes = await _write([SLOW] * 10_000)
    trials = [number for number, in_place in enumerate(writes) if in_place]
    assert [later - earlier - 1 for earlier, later in pairwise(trials)][:9] == [min(one, WARIEST) for one in wary]


@pytest.mark.trio
async def test_disk_that_is_fast_again_regains_its_credit() -> None:
    took = [SLOW, *[0.0] * WARY, SLOW, *[0.0] * 2 * WARY, 0.0, SLOW, *[0.0] * WARY, 0.0]
    assert [index for index, in_place in enumerate(await _write(took)) if in_place] == [
        0,
        WARY + 1,
        3 * WARY + 2,
        3 * WARY + 3,
        4 * WARY + 4,
    ]


@pytest.mark.trio
@pytest.mark.parametrize("wary", [False, True])
async def test_appends_are_stored_and_failures_are_reported(tmp_path: Path, wary: bool) -> None:
    store, _ = Store.open(tmp_path)
    readings = iter((0.0, SLOW if wary else 0.0, 0.0, 0.0))
    disk = Disk(store, lambda: next(readings))
    await disk.append([Record(1, b"first")])
    assert disk.quick is not wary
    await disk.append([Record(1, b"second")])
    disk.close(b"mark")
    assert [record.body for record in Store.open(tmp_path)[1].records] == [b"first", b"second"]
    with pytest.raises(StoreError):
        await Disk(store).append([Record(1, b"third")])
