"""Forwards one connection through a relay, under the current conditions of its link.

    source ──► reader ──► queue, with the time of arrival ──► sender ──► sink
                 └────────── over a clear link ─────────────────────────►

Each direction has two threads, so that delayed data does not block reading. If the link is clear and the queue is
empty, the reader forwards directly, so that relays do not slow a busy federation. All threads read the current
conditions from one `Board`. When the conditions change, waiting data is released under the new ones.
"""

from __future__ import annotations

import contextlib
import functools
import queue
import socket
import struct
import threading
import time
from random import Random

from chaos.live.conditions import CLEAR, Line, LinkConditions, Links, segments

CHUNK = 1 << 14
MOST_CHUNKS = 128  # queued per direction; beyond that the sender gets backpressure
_RESET = struct.pack("ii", 1, 0)  # SO_LINGER: close with a reset

Queue = queue.Queue[tuple[bytes, float]]  # data, and its time of arrival


class Board:
    """The current network conditions, shared between threads."""

    def __init__(self) -> None:
        self._links: Links = {}
        self._changed = threading.Condition()
        self._is_closed = False

    def show(self, links: Links) -> None:
        """Set new conditions and wake the waiting threads."""
        with self._changed:
            self._links = links
            self._changed.notify_all()

    def between(self, one: int, other: int) -> LinkConditions:
        """Return the conditions of the link from the node `one` to the node `other`."""
        return self._links.get((one, other), CLEAR)

    def close(self) -> None:
        """Release all waiting threads, and make future waits return immediately."""
        with self._changed:
            self._is_closed = True
            self._changed.notify_all()

    def wait_open(self, one: int, other: int) -> LinkConditions:
        """Wait until the link between two nodes is open, and return its conditions."""
        with self._changed:
            self._changed.wait_for(lambda: self._is_closed or self.between(one, other).is_open)
            return CLEAR if self._is_closed else self.between(one, other)

    def hold(self, one: int, other: int, way: LinkConditions, seconds: float) -> None:
        """Wait for `seconds`, but return early if the link's conditions no longer equal `way`."""
        with self._changed:
            self._changed.wait_for(lambda: self._is_closed or self.between(one, other) != way, max(0.0, seconds))


class Link:
    """Forwards data between an incoming connection and the connection to its target node."""

    def __init__(self, board: Board, dialer: tuple[int, socket.socket], target: tuple[int, socket.socket]) -> None:
        self._board = board
        self._ends = (dialer[1], target[1])
        self._was_reset = False
        self._directions = ((dialer, target), (target, dialer))

    def carry(self) -> None:
        """Forward bytes in both directions until either socket closes or the link resets.

        Both sockets are then shut down.
        """
        threads = []
        for (one, source), (other, sink) in self._directions:
            in_transit: Queue = queue.Queue(MOST_CHUNKS)
            for task in (functools.partial(self._read, source), self._send):
                threads.append(threading.Thread(target=task, args=(in_transit, sink, one, other), daemon=True))
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()

    def _read(self, source: socket.socket, in_transit: Queue, sink: socket.socket, one: int, other: int) -> None:
        """Read data from `source` until EOF, and forward it to `sink` either directly or through the queue.

        EOF (b"") is always queued, so that the thread that drains the queue knows when to stop.
        """
        data = b"begin"
        while data:
            try:
                data = source.recv(CHUNK)
            except OSError:
                data = b""
            if data and not in_transit.unfinished_tasks and self._board.between(one, other) == CLEAR:
                self._let_out(data, sink)
            else:
                in_transit.put((data, time.monotonic()))

    def _send(self, in_transit: Queue, sink: socket.socket, one: int, other: int) -> None:
        """Send the queued data when it is due, and then EOF."""
        random = Random()
        line, conditions = Line(random), CLEAR
        data = b"begin"
        while data:
            data, arrived = in_transit.get()
            for segment in segments(data, self._board.between(one, other)):
                if self._was_reset:
                    break
                before, conditions = conditions, self._board.wait_open(one, other)
                if conditions != before:
                    line = Line(random)
                due = line.due(len(segment), arrived, conditions)
                if due is None:
                    self._reset()
                    break
                self._board.hold(one, other, conditions, due - time.monotonic())
                self._board.wait_open(one, other)
                self._let_out(segment, sink)
            in_transit.task_done()
        self._hang_up()

    def _let_out(self, segment: bytes, sink: socket.socket) -> None:
        try:
            sink.sendall(segment)
        except OSError:
            self._hang_up()  # the reader threads then get EOF and end

    def _hang_up(self) -> None:
        if not self._was_reset:
            self._shut(socket.SHUT_RDWR)

    def _reset(self) -> None:
        """Reset the connection. The forwarding threads read EOF and exit, and closing the sockets sends a TCP RST."""
        self._was_reset = True
        for end in self._ends:
            with contextlib.suppress(OSError):
                end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
        self._shut(socket.SHUT_RD)

    def _shut(self, how: int) -> None:
        for end in self._ends:
            with contextlib.suppress(OSError):
                end.shutdown(how)
