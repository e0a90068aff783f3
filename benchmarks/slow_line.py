"""A simulated slow connection on loopback that counts its bytes and round trips.

It forwards TCP payload only, so it does not model packet headers or slow start.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from queue import SimpleQueue
from random import Random
from threading import Thread
from typing import NamedTuple

from chaos.live.conditions import Line, LinkConditions

UP, DOWN = 0, 1
QUIET_S = 1.0  # before a measurement, so that the last one's messages have arrived


class Cost(NamedTuple):
    """The network cost of some work. Round trips are the longest chain of data sent after other data had arrived."""

    seconds: float
    up: int  # bytes
    down: int
    round_trips: float


class SlowLine(ExitStack):
    """A context manager that forwards connections under the conditions `up` and `down`."""

    def __init__(self, up: LinkConditions, down: LinkConditions) -> None:
        super().__init__()
        self._conditions = up, down
        self._bytes = [0, 0]
        self._chain = [0, 0]  # the longest chain that has reached the sender of each direction

    def to(self, port: int, direction: int) -> int:
        """Return a port whose connections lead to `port`, in this direction."""
        listener = self.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.callback(listener.shutdown, socket.SHUT_RDWR)
        _start(self._accept, listener, port, direction)
        return listener.getsockname()[1]

    def measure(self, work: Callable[[], object]) -> Cost:
        time.sleep(QUIET_S)
        self._bytes, self._chain = [0, 0], [chain := max(self._chain)] * 2
        began = time.perf_counter()
        work()
        return Cost(time.perf_counter() - began, *self._bytes, (max(self._chain) - chain) / 2)

    def _accept(self, listener: socket.socket, port: int, direction: int) -> None:
        while True:
            _start(self._connect, self.enter_context(listener.accept()[0]), port, direction)

    def _connect(self, near: socket.socket, port: int, direction: int) -> None:
        time.sleep(sum(link.delay_ms for link in self._conditions) / 1000)  # TCP's handshake
        self._chain[direction] += 2
        far = self.enter_context(socket.create_connection(("127.0.0.1", port)))
        for source, sink, flow in ((near, far, direction), (far, near, 1 - direction)):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            _start(self._read, source, queue := SimpleQueue(), flow)
            _start(self._write, sink, queue, flow)

    def _read(self, source: socket.socket, queue: SimpleQueue, direction: int) -> None:
        line = Line(Random(0))
        try:
            while data := source.recv(1 << 14):
                self._bytes[direction] += len(data)
                due = line.due(len(data), time.monotonic(), self._conditions[direction])
                queue.put((data, due, self._chain[direction] + 1))
        finally:
            queue.put(None)

    def _write(self, sink: socket.socket, queue: SimpleQueue, direction: int) -> None:
        for data, due, chain in iter(queue.get, None):
            time.sleep(max(0, due - time.monotonic()))
            self._chain[1 - direction] = max(self._chain[1 - direction], chain)
            sink.sendall(data)
        sink.shutdown(socket.SHUT_WR)


def _start(work: Callable[..., None], *arguments: object) -> None:
    def until_closed() -> None:
        with suppress(OSError):
            work(*arguments)

    Thread(target=until_closed, daemon=True).start()
