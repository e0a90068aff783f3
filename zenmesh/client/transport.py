"""The transport interface, and its implementation as HTTP on a Unix socket."""

from __future__ import annotations

import errno
import math
import os
import socket
import time
import weakref
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple, Protocol

from zenmesh.client.connection_errors import MAX_ANSWER, NoMultiplexing, check_not_suspended, unresponsive
from zenmesh.client.multiplexing import MultiplexedConnection, connection_to, existing_connection
from zenmesh.client.slots import Slots
from zenmesh.common import sockets
from zenmesh.common.version import USER_AGENT, VERSION_PATH
from zenmesh.common.waiting import (
    Deadline,
    async_call,
    begin_sending,
    caller_deadline,
    current_call,
    finishing,
    pause,
    use_socket,
)
from zenmesh.errors import Busy, NotRunning, WaitTimeout

TIMEOUT_S = 75.0  # longer than the server waits for the node
LONG_POLLS = 128  # a client's long polls that have their own connection; it must not exhaust the node's connections
CONNECTIONS = LONG_POLLS + 32  # the limit for asynchronous calls, of which there may be thousands
_BORROWER_S = 10.0  # how long the borrower has to answer a task's call, even if the caller's timeout is shorter
_MAX_HEAD = 64 * 1024
_MAX_MULTIPLEXED = 64 * 1024  # a larger request would delay the others, or end them by exceeding the node's limit
_LOOK_S = 1.0  # after this long without a response, check whether the node is suspended
_QUEUE_S = 10.0  # how often a call that waits for a connection checks its caller's timeout
_FULL_PAUSE_S = 0.05
_BUSY = b'"kind":"busy"'  # if waits have reached the limit of multiplexed requests, a connection may still be free
_NO_DEADLINE = Deadline()
_REUSE_S = 1.0  # far below the node's idle timeout, so it never closes a connection during a request


class Transport(Protocol):
    """The interface through which a `Client` sends HTTP requests to a node.

    Pass an implementation as the client's `target` to use a custom connection. It must be thread-safe.
    """

    def request(self, method: str, target: str, body: bytes = b"") -> tuple[int, bytes]:
        """Send a request for the path `target`, and return the response's status code and body.

        Raises `NotRunning` or `Busy` if there is no response.
        """

    def close(self) -> None:
        """Close all open connections."""


class _Full(Exception):
    """Raised when the node was at its connection limit and did not read the request."""


class _Idle(NamedTuple):
    """An idle keep-alive connection.

    `pid` identifies the process that opened it, because a forked child must not reuse its parent's connection.
    """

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
    """Sends HTTP requests over a Unix socket. The `locate` callback returns the socket's path.

    `locate` is called for each new connection, because a restart may move the socket. With `keep_alive`, one
    connection is kept open for the next request, and one for each call that is waiting for a connection.
    """

    _suspends = True  # an `AsyncClient` may call it in the event loop
    _version_paths: tuple[str, ...] = (VERSION_PATH, "/v1/status")  # see `Session._check_version`
    long_polls = LONG_POLLS
    _connections = CONNECTIONS

    def __init__(self, locate: Callable[[], Path], timeout_s: float = TIMEOUT_S, *, keep_alive: bool = False) -> None:
        self._locate = locate
        self._timeout_s = timeout_s
        self._keep_alive = keep_alive
        self._idle: list[_Idle] = []
        self._multiplexed_path: Path | None = None
        self._slots = Slots(self._connections, lend_when_suspended=True)
        weakref.finalize(self, _close_all, self._idle)

    def request(self, method: str, target: str, body: bytes = b"") -> tuple[int, bytes]:
        with self._slot():
            return self._request(method, target, body)

    @property
    def is_multiplexing(self) -> bool:
        """Whether an earlier request's multiplexed connection is still open."""
        return self._open_connection() is not None

    def request_multiplexed(self, target: str, body: bytes, seconds: float) -> tuple[int, bytes] | None:
        """Send a POST request on the connection that this process's calls share. Raises NoMultiplexing.

        If there is no response within `seconds`, withdraw the request and return None.
        """
        if len(body) > _MAX_MULTIPLEXED:
            raise NoMultiplexing
        if (connection := self._open_connection()) is None:
            try:
                connection = connection_to(path := self._locate(), self._connect)
            except _Full:
                raise NoMultiplexing from None
            self._multiplexed_path = path
        return connection.request(target, body, seconds, self._timeout_s)

    def request_idempotent(self, target: str, body: bytes) -> tuple[int, bytes]:
        """Like `request` for a POST that is safe to repeat, but multiplexed if possible."""
        send = partial(self.request_multiplexed, target, body, math.inf)
        with self._slot():
            begin_sending()
            with suppress(NoMultiplexing):
                answer = finishing(send) if async_call.get(None) is None else send()  # see `use_socket`
                if answer is not None and not (answer[0] == 503 and _BUSY in answer[1]):
                    return answer
            return self._request("POST", target, body)

    def _open_connection(self) -> MultiplexedConnection | None:
        return None if self._multiplexed_path is None else existing_connection(self._multiplexed_path)

    def _slot(self) -> AbstractContextManager[object]:
        if current_call() is None:
            return nullcontext()
        return self._slots.acquire(_QUEUE_S, check=caller_deadline.get(_NO_DEADLINE).pause)

    def _request(self, method: str, target: str, body: bytes) -> tuple[int, bytes]:
        head = f"{method} {target} HTTP/1.1\r\nHost: zenmesh\r\nUser-Agent: {USER_AGENT}\r\n"
        head += "" if self._keep_alive else "Connection: close\r\n"
        head += f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n"
        waited_s, pause_s = 0.0, _FULL_PAUSE_S
        while True:
            with suppress(_Full):
                return self._exchange(head.encode() + body)
            if not self._keeps_waiting(waited_s):
                raise Busy(
                    f"the node is running, but has been at its connection limit for {self._timeout_s:.0f} s", 5.0
                )
            pause(pause_s)
            waited_s, pause_s = waited_s + pause_s, min(2 * pause_s, _LOOK_S)

    def close(self) -> None:
        _close_all(self._idle)

    def _exchange(self, request: bytes) -> tuple[int, bytes]:
        begin_sending()
        sock, keep = self._reuse() or self._connect(), False
        try:
            with suppress(BrokenPipeError, ConnectionResetError):  # refused early; the response says why
                self._send(sock, request)
            self._await_answer(sock)
            status, body = _read_answer(partial(use_socket, sock, partial(sock.recv, 1 << 16), self._timeout_s))
            keep = self._keep_alive and status == 200 and len(self._idle) <= self._slots.queued
            return status, body
        except WaitTimeout:
            raise
        except TimeoutError as error:
            raise unresponsive(self._timeout_s) from error
        except (OSError, ValueError) as error:
            raise NotRunning(f"the node closed the connection without responding ({error})") from error
        finally:
            if keep:
                self._idle.append(_Idle(sock, time.time(), os.getpid()))
            else:
                sock.close()

    def _send(self, sock: socket.socket, data: bytes) -> None:
        unsent = memoryview(data)
        while unsent:
            unsent = unsent[use_socket(sock, partial(sock.send, unsent), self._timeout_s, writes=True) :]

    def _keeps_waiting(self, waited_s: float) -> bool:
        return waited_s < self._timeout_s

    def _reuse(self) -> socket.socket | None:
        try:
            idle = self._idle.pop()
        except IndexError:
            return None
        if not idle.usable():
            idle.sock.close()
            return None
        return idle.sock

    def _connect(self) -> socket.socket:
        path = self._locate()
        try:
            return sockets.connect(path, self._timeout_s)
        except BlockingIOError:  # the backlog of the listener is full
            raise _Full from None
        except (FileNotFoundError, ConnectionRefusedError):
            raise NotRunning(
                f"no node is running in {path.parent}: start one with `zenmesh up`, or wait if it is still starting"
            ) from None
        except OSError as error:
            if error.errno == errno.EMFILE and self._slots.used > 1:  # another call will free a descriptor
                raise _Full from None
            raise NotRunning(f"cannot connect to {path}: {error}") from error

    def _await_answer(self, sock: socket.socket) -> None:
        """Wait until the node's response starts to arrive on `sock`.

        Raises TimeoutError if it does not arrive in time, and Busy if the node's process is suspended.
        """
        waited_s = 0.0  # summed, since the clock keeps running while this process is suspended
        while self._keeps_waiting(waited_s):
            waited_s += (step_s := min(_LOOK_S, self._timeout_s))
            with suppress(TimeoutError):
                use_socket(sock, partial(sock.recv, 1, socket.MSG_PEEK), step_s)
                return
            pause()
            check_not_suspended(sock)
        raise TimeoutError


class TaskSocketTransport(SocketTransport):
    """Sends requests over a task's socket, and waits for as long as the borrower's node is offline.

    Raises WaitTimeout if the caller's own timeout expires first.
    """

    _version_paths = ()  # the node supplies the library that a task uses
    long_polls = 12  # the borrower executes 16 calls of a task concurrently
    _connections = 16

    def request_multiplexed(self, target: str, body: bytes, seconds: float) -> tuple[int, bytes] | None:
        raise NoMultiplexing

    def _keeps_waiting(self, waited_s: float) -> bool:
        if waited_s >= _BORROWER_S:
            caller_deadline.get(_NO_DEADLINE).pause()
        return True


def _close_all(idle: list[_Idle]) -> None:
    with suppress(IndexError):
        while True:
            idle.pop().sock.close()


def _read_until(receive: Callable[[], bytes], data: bytearray, enough: Callable[[], bool]) -> None:
    with suppress(ConnectionResetError):  # raised after the response if the node did not read the request
        while not enough() and (part := receive()):
            data += part
            if len(data) > MAX_ANSWER:
                raise ValueError(f"the response exceeds {MAX_ANSWER} bytes")


def _read_answer(receive: Callable[[], bytes]) -> tuple[int, bytes]:
    """Read an HTTP response and return its status code and body. Raises ValueError if it is incomplete."""
    raw = bytearray()
    _read_until(receive, raw, lambda: b"\r\n\r\n" in raw or len(raw) > _MAX_HEAD)
    if not raw:
        raise ValueError("it has stopped; see its log for the reason")
    head, found, body = raw.partition(b"\r\n\r\n")
    first, *lines = head.decode("latin-1").lower().split("\r\n")
    version, _, rest = first.partition(" ")
    if not found or not version.startswith("http/1."):
        raise ValueError("not an HTTP response")
    status = int(rest.partition(" ")[0])
    headers = {name.strip(): value for name, _, value in (line.partition(":") for line in lines)}
    length = int(headers["content-length"]) if "content-length" in headers else None
    _read_until(receive, body, lambda: length is not None and len(body) >= length)
    if length not in (None, len(body)):
        raise ValueError("the response was truncated")
    if status == 503 and "retry-after" in headers:
        raise _Full
    return status, bytes(body)
