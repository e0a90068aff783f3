"""After a pause (laptop sleep, SIGSTOP), a node reads its input before it checks timeouts."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from mesh.protocol.effects import Effect
from mesh.protocol.events import InEvent, MessageReceived, NetworkEvent
from mesh.runtime import clock
from mesh.runtime.awake import AwakeClock
from mesh.runtime.loop import NodeLoop
from mesh.storage.store import Store
from tests.support.transfer_node import until
from wire.ids import PeerId
from wire.time import SECOND, Instant
from wire.types import Channel

PATIENCE = 10 * SECOND
HELLO = MessageReceived(peer=PeerId("peer"), channel=Channel.PRIORITY, message=b"HELLO")


class Patient:
    """A state machine that records whether a message or its timeout comes first. Each event takes `costs`."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, costs: int = 0) -> None:
        self.rounds = 0
        self.told: list[str] = []
        self.away = 0  # the real time minus the clock's time
        self._costs = costs
        now = clock.now
        monkeypatch.setattr(clock, "now", lambda: now() + self.away)
        self._ends: Instant | None = clock.now() + PATIENCE

    def handle(self, event: InEvent, now: Instant) -> list[Effect]:
        self.rounds += 1
        self.away += self._costs
        if event == HELLO:
            self.told.append("heard")
        return []

    def tick(self, now: Instant) -> list[Effect]:
        self.told.append("too late")
        self._ends = None
        return []

    def next_deadline(self) -> Instant | None:
        return self._ends


@asynccontextmanager
async def looping(machine: Any, directory: Path) -> AsyncIterator[trio.MemorySendChannel[NetworkEvent]]:
    """Run `machine` in a `NodeLoop`. Yield a channel that feeds it network events."""
    send, receive = trio.open_memory_channel[NetworkEvent](1)
    network: Any = SimpleNamespace(receive=receive.receive, deliver_directly=lambda take: None, corked=nullcontext)
    reporter: Any = SimpleNamespace()
    store, _ = Store.open(directory)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(NodeLoop(machine, network, store, reporter).run, [])
        await until(lambda: machine.rounds)
        yield send
        nursery.cancel_scope.cancel()


@pytest.mark.matrix
@pytest.mark.parametrize("away_s", [11, 3600])
async def test_pending_input_is_read_before_peers_are_judged_late(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, away_s: int
) -> None:
    machine = Patient(monkeypatch)
    async with looping(machine, tmp_path) as network:
        before, machine.away = machine.rounds, away_s * SECOND
        await until(lambda: machine.rounds > before)  # the clock woke the loop before the message was read
        await network.send(HELLO)
        await until(lambda: "too late" in machine.told)
    assert machine.told == ["heard", "too late"]


async def test_permanently_slow_node_still_detects_timeouts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    machine = Patient(monkeypatch, costs=3 * SECOND)
    async with looping(machine, tmp_path) as network:
        while machine.told.count("heard") < 99 and "too late" not in machine.told:
            await network.send(HELLO)
    assert "too late" in machine.told


def test_trio_clock_excludes_time_while_the_process_was_suspended(monkeypatch: pytest.MonkeyPatch) -> None:
    real = 100.0
    monkeypatch.setattr(time, "monotonic", lambda: real)
    awake = AwakeClock()
    frame_ends = awake.current_time() + 20
    assert awake.deadline_to_sleep_time(awake.current_time() + 1) == 1  # an earlier timer is due first
    real += 1 + 30
    assert awake.deadline_to_sleep_time(frame_ends) == 19
    real += 19 + 1  # a little late: that is no pause
    assert awake.current_time() == frame_ends + 1


def test_trio_sleeps_for_the_correct_duration() -> None:
    async def main() -> float:
        began = time.monotonic()
        await trio.sleep(0.05)
        with trio.move_on_after(0.05):
            await trio.sleep_forever()
        return time.monotonic() - began

    assert 0.1 <= trio.run(main, clock=AwakeClock()) < clock.PAUSE_S
