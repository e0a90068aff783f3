"""The loop writes records, then lets messages leave, then logs. Timers ring between events."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace

import pytest
import trio

from mesh.protocol.effects import Halt, Persist, RecordKind, Send, Trace
from mesh.protocol.trace import TraceKind, TraceRecord
from mesh.runtime import clock
from mesh.runtime.loop import Halted, NodeLoop
from wire.ids import PeerId
from wire.types import Channel

TRACE = Trace(record=TraceRecord(kind=TraceKind.TASK, fields={}))
SEND = Send(peer=PeerId("peer"), channel=Channel.MESH, message=b"task")


def _loop(machine: object, happened: list[str], queued: trio.Event) -> NodeLoop:
    @contextmanager
    def corked() -> Iterator[None]:
        yield
        if queued.is_set():
            happened.append("written")

    network = SimpleNamespace(
        receive=trio.sleep_forever, deliver_directly=lambda take: None, send=lambda *_: queued.set(), corked=corked
    )
    store = SimpleNamespace(append=lambda records: happened.append("durable"))
    return NodeLoop(machine, network, store, SimpleNamespace(trace=lambda *_: happened.append("logged")))


async def test_a_message_leaves_after_its_record_and_before_the_log_is_written() -> None:
    happened, queued = list[str](), trio.Event()
    effects = [TRACE, Persist(kind=RecordKind.TASK, body=b"task"), SEND]
    machine = SimpleNamespace(handle=lambda *_: effects, next_deadline=lambda: None)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_loop(machine, happened, queued).run, [])
        await queued.wait()
        nursery.cancel_scope.cancel()
    assert happened == ["durable", "written", "logged"]


async def test_timers_fire_in_order_and_a_halt_loses_no_trace() -> None:
    happened, ticks = list[str](), [[TRACE], [TRACE], [TRACE, Halt(reason="enough")]]
    due = [clock.now() + 1000]

    def tick(now: int) -> list[object]:
        due[0] = now + 1000
        return ticks.pop(0)

    machine = SimpleNamespace(handle=lambda *_: [], next_deadline=lambda: due[0], tick=tick)
    loop = _loop(machine, happened, trio.Event())
    loop._pump_clock = trio.sleep_forever  # only the timer wakes the loop
    with trio.fail_after(60), pytest.RaisesGroup(Halted):
        await loop.run([])
    assert happened == ["logged"] * 3
