"""The clean-shutdown marker names the node's last work, so all that work must be on the disk."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from mesh.protocol.effects import Compact, Persist, RecordKind, SaveFile
from mesh.runtime.disk import Disk
from mesh.runtime.loop import NodeLoop
from mesh.storage.store import Record, Store

BATCH = Persist(kind=RecordKind.BATCH, body=b"the last batch")


@pytest.mark.parametrize("at_start", [True, False])
@pytest.mark.parametrize("before", [[], [Compact(snapshots={})]])
async def test_a_stop_lets_the_round_reach_a_slow_disk(tmp_path: Path, monkeypatch, before, at_start) -> None:
    monkeypatch.setattr(Disk, "quick", False)
    effects = [*before, BATCH, SaveFile(name="saved", data=b"too")]

    def handle(event, now):
        nursery.cancel_scope.cancel()
        return effects

    machine = SimpleNamespace(
        handle=handle, next_deadline=lambda: None, stop=lambda now: [], clean_mark=lambda: b"one batch"
    )
    network = SimpleNamespace(receive=trio.sleep_forever)
    loop = NodeLoop(machine, network, Store.open(tmp_path)[0], SimpleNamespace())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(loop.run, effects if at_start else [])
        if at_start:
            nursery.cancel_scope.cancel()
    await loop.stop()
    store, found = Store.open(tmp_path)
    store.close(None)
    assert found.clean_body == b"one batch"
    assert (found.records, found.snapshots) == ([Record(BATCH.kind, BATCH.body)], {"saved": b"too"})
