"""The transport interface, and its implementation as HTTP on a Unix socket."""

from __future__ import annotations

import os
import socket
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, Protocol

from zenmesh.common import sockets
from zenmesh.common.waiting import Deadline, pause
from zenmesh.errors import Busy, NotRunning

TIMEOUT_S = 75.0  # longer than the server waits for the node
MAX_ANSWER = 256 * 1024 * 1024
_MAX_HEAD = 64 * 1024
_LOOK_S = 1.0  # after this long without an answer, check whether the node is suspended
_FULL_PAUSE_S = 0.05
_REUSE_S = 1.0  # far below the node's idle timeout, so it never closes a connection during a request


class Transport(Protocol):
    """Carries requests to one node. Many threads use it at once."""

    def request(self, method: str, target: str, body: bytes = b"") -> tuple[int, bytes]:
        """Return the HTTP status and the body of the answer. Raises NotRunning or Busy when none comes."""

    def close(self) -> None:
        """Free its connections."""


class _Full(Exception):
    """The node had no room for the connection, and did not read the request."""


class _Idle(NamedTuple):
    """An idle keep-alive connection. A forked process must not reuse its parent's connection."""

    sock: socket.socket
    since: float
    pid: int

    def usable(self) -> bool:
        if self.pid != os.getpid() or not 0 <= time.time() - self.since < _REUSE_S:
            return False
        self.sock.setblocking(False)
        try:
            self.sock.recv(1, socket.MSG_PEEK)
        except OSError as error:
            return isinstance(error, BlockingIOError)
        return False  # the node has closed it


class SocketTransport:
    """HTTP to the Unix socket that `locate` returns. Each connection calls it, since a restart may move the socket.

    With `keep_alive`, one connection stays open for the next request.
    """

    def __init__(self, locate: Callable[[], Path], timeout_s: float = TIMEOUT_S, *, keep_alive: bool = False) -> None:
        self._locate = locate
        self._timeout_s = timeout_s
        self._keep_alive = keep_alive
        self._idle: list[_Idle] = []
        weakref.finalize(self, _close_all, self._idle)

    def request(self, method: str, target: str, body: bytes = b"") -> tuple[int, bytes]:
        head = f"{method} {target} HTTP/1.1\r\nHost: zenmesh\r\n"
        head += "" if self._keep_alive else "Connection: close\r\n"
        head += f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n"
        deadline, pause_s = Deadline(self._timeout_s), _FULL_PAUSE_S
        while True:
            with suppress(_Full):
                return self._exchange(head.encode() + body)
            if not deadline.left_s:
                raise Busy(f"the node runs, but had too many connections for {self._timeout_s:.0f} s", 5.0)
            pause(pause_s)
            pause_s = min(2 * pause_s, _LOOK_S)

    def close(self) -> None:
        _close_all(self._idle)

    def _exchange(self, request: bytes) -> tuple[int, bytes]:
        sock, keep = self._reuse() or self._connect(), False
        try:
            with suppress(BrokenPipeError, ConnectionResetError):  # an early refusal; the answer has the reason
                sock.sendall(request)
            self._await_answer(sock)
            status, body = _read_answer(sock)
            keep = self._keep_alive and status == 200 and not self._idle
            return status, body
        except TimeoutError as error:
            raise Busy(f"the node runs, but did not answer within {self._timeout_s:.0f} s", 5.0) from error
        except (OSError, ValueError) as error:
            raise NotRunning(f"the node closed the connection without an answer ({error})") from error
        finally:
            if keep:
                self._idle.append(_Idle(sock, time.time(), os.getpid()))
            else:
                sock.close()

    def _reuse(self) -> socket.socket | None:
        try:
            idle = self._idle.pop()
        except IndexError:
            return None
        if not idle.usable():
            idle.sock.close()
            return None
        idle.sock.settimeout(self._timeout_s)
        return idle.sock

    def _connect(self) -> socket.socket:
        path = self._locate()
        try:
            return sockets.connect(path, self._timeout_s)
        except BlockingIOError:  # the backlog of the listener is full
            raise _Full from None
        except (FileNotFoundError, ConnectionRefusedError):
            raise NotRunning(
                f"no node serves {path.parent}: start it with `zenmesh up`, or wait if it is starting"
            ) from None
        except OSError as error:
            raise NotRunning(f"{path} cannot be reached: {error}") from error

    def _await_answer(self, sock: socket.socket) -> None:
        """Return once data has arrived. Raises TimeoutError, or Busy if the node is suspended."""
        left = self._timeout_s  # not by the clock, which also runs while this process is suspended
        while left > 0:
            sock.settimeout(min(_LOOK_S, left))
            left -= _LOOK_S
            with suppress(TimeoutError):
                sock.recv(1, socket.MSG_PEEK)
                sock.settimeout(self._timeout_s)
                return
            pause()
            suspended = sockets.suspended_peer(sock)
            if suspended is not None:
                raise Busy(f"the node is suspended, by Ctrl-Z perhaps: `kill -CONT {suspended}` lets it go on", 5.0)
        raise TimeoutError


def _close_all(idle: list[_Idle]) -> None:
    with suppress(IndexError):
        while True:
            idle.pop().sock.close()


def _read_until(sock: socket.socket, data: bytearray, enough: Callable[[], bool]) -> None:
    with suppress(ConnectionResetError):  # follows the answer if the node closed without reading the request
        while not enough() and (part := sock.recv(1 << 16)):
            data += part
            if len(data) > MAX_ANSWER:
                raise ValueError(f"an answer of over {MAX_ANSWER} bytes")


def _read_answer(sock: socket.socket) -> tuple[int, bytes]:
    """Return status and body. Raises ValueError when the answer is not whole."""
    raw = bytearray()
    _read_until(sock, raw, lambda: b"\r\n\r\n" in raw or len(raw) > _MAX_HEAD)
    if not raw:
        raise ValueError("it stopped, and its log says why")
    head, found, body = raw.partition(b"\r\n\r\n")
    first, *lines = head.decode("latin-1").lower().split("\r\n")
    version, _, rest = first.partition(" ")
    if not found or not version.startswith("http/1."):
        raise ValueError("not an HTTP answer")
    status = int(rest.partition(" ")[0])
    headers = {name.strip(): value for name, _, value in (line.partition(":") for line in lines)}
    length = int(headers["content-length"]) if "content-length" in headers else None
    _read_until(sock, body, lambda: length is not None and len(body) >= length)
    if length not in (None, len(body)):
        raise ValueError("the answer was cut off")
    if status == 503 and "retry-after" in headers:
        raise _Full
    return status, bytes(body)
