"""The clean-shutdown marker names the node's last work, so all that work must be on the disk."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from lending.protocol.effects.agent_io import RunEnded, RunUsage
from mesh.protocol.effects import Compact, Persist, RecordKind, SaveFile
from mesh.protocol.events import Notice
from mesh.runtime.disk import Disk
from mesh.runtime.loop import NodeLoop
from mesh.storage.store import Record, Store

BATCH = Persist(kind=RecordKind.BATCH, body=b"the last batch")


@pytest.mark.parametrize("at_start", [True, False])
@pytest.mark.parametrize("before", [[], [Compact(snapshots={})]])
async def test_stop_waits_for_the_round_to_reach_a_slow_disk(tmp_path: Path, monkeypatch, before, at_start) -> None:
    monkeypatch.setattr(Disk, "quick", False)
    effects = [*before, BATCH, SaveFile(name="saved", data=b"too")]

    def handle(event, now):
        nursery.cancel_scope.cancel()
        return effects

    machine = SimpleNamespace(
        handle=handle, next_deadline=lambda: None, stop=lambda now: [], clean_mark=lambda: b"one batch"
    )
    network = SimpleNamespace(receive=trio.sleep_forever, deliver_directly=lambda take: None)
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


async def test_stop_records_the_last_usage_and_does_not_fail_interrupted_runs(tmp_path: Path) -> None:
    seen, usage = [], RunUsage(run="r", input_tokens=7, output_tokens=0)
    machine = SimpleNamespace(
        handle=lambda event, now: seen.append(event.body) or [],
        stop=lambda now: seen.append("stop") or [],
        clean_mark=lambda: b"",
    )
    loop = NodeLoop(machine, SimpleNamespace(), Store.open(tmp_path)[0], SimpleNamespace())
    for body in (usage, RunEnded(run="r", error="killed")):
        loop.post(Notice(body=body))
    await loop.stop()
    assert seen == [usage, "stop"]
