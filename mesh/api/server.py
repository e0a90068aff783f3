"""The control API of a running node: HTTP/1.1 (h11) on a Unix socket, and optionally metrics on a TCP port.

    async with trio.open_nursery() as nursery:
        await nursery.start(serve, control, lambda: home / "control.sock", "127.0.0.1:9464")

Each connection is served by its own task, and all limits are fields of `Limits`. A client that sends invalid data,
stalls or disconnects midway affects only its own connection. Only the node's user or root may connect to the Unix
socket. The TCP port serves only `/metrics` and the health checks, so that a web page cannot call an operation.
"""

from __future__ import annotations

import errno
import json
import logging
import os
from collections.abc import Awaitable, Callable, Container, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Protocol

import h11
import msgspec
import trio

from mesh.api import metrics, multiplexing, process, routes, sockets
from mesh.api.metrics import Metrics
from mesh.api.multiplexing import Response, Started
from mesh.protocol.commands import Failure, FailureKind, GetStatus, Operation, Outcome, Success
from mesh.protocol.core.last_copy import LastCopy
from mesh.protocol.parsing import Shared
from mesh.protocol.releases import FEATURE_NAMES
from mesh.protocol.replication.subscriptions import ReadMessages
from mesh.protocol.replication.watches import WatchMemory
from wire.errors import ConfigError, ZenmeshError, no_listening
from zenmesh.codes import Code, code_in, plain
from zenmesh.common import frames
from zenmesh.common.shared_tasks import SUBMISSIONS, is_shareable
from zenmesh.common.version import VERSION, VERSION_PATH, client_refusal

READY = "OPERATIONAL"
_PROBES = _METRICS, _HEALTH, _READINESS, _POOLS = "/metrics", "/healthz", "/readyz", "/readyz/pools"
_TO_READ = ("GET", "HEAD")
_JSON = "application/json"
_BYTES = "application/octet-stream"
_END = h11.EndOfMessage()
_HEADER_CHUNK = 4 * 1024  # h11 only checks its size limit between chunks
_BODY_CHUNK = 256 * 1024  # a Unix socket's whole buffer, since each read during an upload is costly
_SCRAPERS = 64  # the maximum connections per metrics port
_TASK_CONNECTIONS = 32  # the maximum connections per task socket
_LOGGER = logging.getLogger("zenmesh.api")
_OUT_OF_RESOURCES = {errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS}
_BODIES = LastCopy()
_FEATURES = (*FEATURE_NAMES.split(), "made-from")  # read only by clients of 0.11


class TaskStatus(Protocol):
    """The type of the `task_status` argument that trio's `nursery.start` passes to the server.

    Its `started` method receives the addresses of the metrics listeners.
    """

    def started(self, value: list[str]) -> None: ...


class Control(Protocol):
    """The methods of the node that the API calls."""

    async def execute(self, operation: Operation) -> Outcome: ...
    def metrics(self) -> Metrics: ...


# Starts an operation on tasks, and returns a function that withdraws it. The callback receives the outcome.
StartOperation = Callable[[Operation, Callable[[Outcome], None]], Callable[[], None]]


class ChunkRoutes(Protocol):
    """The operations that an application adds for transferring files. Their bodies are bytes instead of JSON."""

    @property
    def operations(self) -> Container[str]: ...

    def answer(self, operation: str, body: bytes) -> bytes | Failure:
        """Execute one of `operations`. This may block, so it is called in a thread."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """The server's resource limits, per client and in total."""

    connections: int = 512  # concurrent connections to the control socket; further clients are told to retry
    multiplexed: int = 16 * 1024  # concurrent requests on all multiplexed connections
    watching_connections: int = 96  # connections on which a watch or a subscription waits; further ones must poll
    header_bytes: int = 16 * 1024
    body_bytes: int = 1024 * 1024
    idle_s: float = 30.0  # timeout for receiving a whole request, and for sending a response
    answer_s: float = 60.0  # timeout for the node's response
    linger_s: float = 1.0  # how long to wait for a rejected client to stop sending
    look_s: float = 5.0  # interval for checking that the Unix socket still exists, and for multiplexed timeouts


@dataclass(frozen=True, slots=True)
class Answer:
    """One HTTP response."""

    status: int
    body: bytes
    content_type: str = _JSON
    allow: str = ""  # the Allow header of a 405 response
    bodiless: bool = False  # set for HEAD: the response is that of GET, without its body
    unread: bool = False  # the request was not read, so the client may send it again


_UPGRADE = Answer(101, b"")


async def serve(
    control: Control,
    place: Callable[[], Path] | Path,
    metrics_tcp: str | None = None,
    limits: Limits | None = None,
    chunks: ChunkRoutes | None = None,
    task_status: TaskStatus = trio.TASK_STATUS_IGNORED,
    start_operation: StartOperation | None = None,
) -> None:
    """Serve the control API until cancelled. `task_status` receives the metrics addresses (`host:port`).

    `place` returns the path of the Unix socket, and is called again if the socket disappears. `chunks` serves
    the transfer of directories. `start_operation` replaces `control.execute` for multiplexed operations on tasks.

    Raises:
        ConfigError: the metrics address cannot be bound.
        Busy: the metrics address is temporarily unavailable, or the socket is in use.
    """
    limits = limits or Limits()
    listeners = await _tcp_listeners(metrics_tcp) if metrics_tcp else []
    local = _ControlSocket(place if callable(place) else lambda: place)
    try:
        async with trio.open_nursery() as nursery:
            api = Api(control, limits, operations=True, chunks=chunks, start_operation=start_operation)
            clients = _Listener(api.answer, limits, multiplexer=api.multiplexer())
            nursery.start_soon(local.accept, clients, limits.look_s)
            for listener in listeners:
                scraped = replace(limits, connections=min(limits.connections, _SCRAPERS))
                public = _Listener(Api(control, limits, operations=False).answer, scraped, crowd=True)
                nursery.start_soon(_accept, listener, public)
            task_status.started([_host_port(listener) for listener in listeners])
    finally:
        local.close()
        for listener in listeners:
            listener.socket.close()


async def serve_metrics(read: Callable[[], Metrics], address: str, task_status: TaskStatus) -> None:
    """Serve metrics at `address` (`host:port`) until cancelled, for a process that is not a node.

    Raises the same errors as `serve`.
    """

    async def answer(method: str, target: str, body: bytes) -> Answer:
        path = target.partition("?")[0]
        if path not in (_METRICS, _HEALTH):
            return refusal(404, f"{path} not found: try {_METRICS} or {_HEALTH}")
        if method not in _TO_READ:
            return _wrong_method(method, path, _TO_READ)
        if path == _HEALTH:
            return _encoded(200, {"ok": True})
        return Answer(200, metrics.render(read()).encode(), metrics.CONTENT_TYPE)

    listeners = await _tcp_listeners(address)
    try:
        async with trio.open_nursery() as nursery:
            for listener in listeners:
                nursery.start_soon(_accept, listener, _Listener(answer, Limits(connections=_SCRAPERS), crowd=True))
            task_status.started([_host_port(listener) for listener in listeners])
    finally:
        for listener in listeners:
            listener.socket.close()


async def serve_calls(listener: trio.SocketListener, call: Callable[[str, bytes], Awaitable[Outcome]]) -> None:
    """Serve a task's socket until cancelled. `call` receives each operation's name and unvalidated body."""

    async def answer(method: str, target: str, body: bytes) -> Answer:
        path = target.partition("?")[0]
        if not path.startswith(routes.PREFIX):
            return refusal(404, f"{path} not found: operations are under {routes.PREFIX}")
        if method != "POST":
            return _wrong_method(method, path, ("POST",))
        if path == f"{routes.PREFIX}files/get":
            return refusal(400, "a task cannot download a subtask's files, or output that is larger than 1 MiB")
        return _encoded(*routes.answer(await call(path.removeprefix(routes.PREFIX), body)))

    await _accept(listener, _Listener(answer, Limits(connections=_TASK_CONNECTIONS)))


class _ControlSocket:
    """The control socket, which is recreated if its file disappears.

    A temporary file cleaner or a logout may remove the file or its directory. Connections to the old socket are
    allowed to finish.
    """

    def __init__(self, place: Callable[[], Path]) -> None:
        """Open the socket. Raises ConfigError or Busy, as `sockets.listen` does."""
        self._place = place
        self._opened: list[trio.SocketListener] = []
        self._open()

    async def accept(self, listener: _Listener, look_s: float) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_accept, self._opened[-1], listener)
            while True:
                await trio.sleep(look_s)
                if self._is_there():
                    continue
                try:
                    self._open()
                except (OSError, ZenmeshError) as error:
                    _LOGGER.debug("the control socket was removed and cannot be recreated: %s", error)
                    continue
                _LOGGER.warning("the control socket was removed; recreated it at %s", self._path)
                nursery.start_soon(_accept, self._opened[-1], listener)

    def close(self) -> None:
        for listener in self._opened:
            listener.socket.close()
        if self._is_there():
            sockets.remove(self._path)

    def _open(self) -> None:
        self._path = self._place()
        self._opened.append(trio.SocketListener(_listening(sockets.listen(self._path))))
        self._file = self._path.lstat()

    def _is_there(self) -> bool:
        try:
            return os.path.samestat(self._path.lstat(), self._file)
        except OSError:
            return False


class Api:
    """Routes an HTTP request to its operation, and builds the response. `_Listener` handles the connections."""

    def __init__(
        self,
        control: Control,
        limits: Limits,
        *,
        operations: bool,
        chunks: ChunkRoutes | None = None,
        start_operation: StartOperation | None = None,
    ) -> None:
        self._control = control
        self._limits = limits
        self._operations = operations
        self._chunks = chunks
        self._start_operation = start_operation
        self._watching = 0

    def multiplexer(self) -> multiplexing.Multiplexer:
        async def route(method: str, target: str, body: bytes) -> Answer:
            return await self._operation(method, target.removeprefix(routes.PREFIX), body, multiplexed=True)

        async def answer(target: str, body: bytes) -> tuple[int, bytes]:
            response = await _answered(route, "POST", target, body)
            return response.status, response.body

        limits = self._limits
        why = f"the node is at its limit of {limits.multiplexed} waiting requests"
        return multiplexing.Multiplexer(
            start=self._start,
            answer=answer,
            busy=_response(Failure(kind=FailureKind.BUSY, message=why, retry_after_s=1.0)),
            max_requests=limits.multiplexed,
            max_body=limits.body_bytes,
            send_timeout_s=limits.idle_s,
            check_s=limits.look_s,
        )

    def _start(self, target: str, body: bytes, respond: Callable[[Response], None]) -> Started | None:
        """Start a valid operation on tasks, as `_operation` would. Return None for any other request."""
        name, start = target.removeprefix(routes.PREFIX), self._start_operation
        if start is None or not is_shareable(name):
            return None
        try:
            operation = routes.parse(name, body)
            patience_s = self._limits.answer_s + routes.patience_s(operation)
        except Exception:  # `_operation` fails in the same way, and reports it
            return None
        withdrawals: list[Callable[[], None]] = []

        def reply(outcome: Outcome) -> None:
            if isinstance(outcome, Failure) and _may_name_shared_task(name, operation, outcome):
                withdrawals.append(start(Shared(operation, not_found=outcome), finish))
            else:
                finish(outcome)

        def finish(outcome: Outcome) -> None:
            try:
                response = _response(_with_features(operation, outcome))
            except Exception as error:  # it would stop the node's loop, which calls this function
                response = 500, _unexpected(error, "POST", target).body
            respond(response)

        def withdraw() -> None:
            while withdrawals:
                withdrawals.pop()()

        withdrawals.append(start(operation, reply))
        return Started(withdraw, trio.current_time() + patience_s, lambda: _response(_timed_out(patience_s)))

    async def answer(self, method: str, target: str, body: bytes) -> Answer:
        path = target.partition("?")[0]
        if path in _PROBES:
            if method not in _TO_READ:
                return _wrong_method(method, path, _TO_READ)
            return self._metrics() if path == _METRICS else await self._health(path)
        if self._operations and path == VERSION_PATH and method in _TO_READ:
            return _encoded(*routes.answer(Success(result={"version": VERSION})))
        if self._operations and path.startswith(routes.PREFIX):
            return await self._operation(method, path.removeprefix(routes.PREFIX), body)
        served = [f"{routes.PREFIX}status"] if self._operations else []
        return refusal(404, f"{path} not found: try {', '.join([*served, *_PROBES])}")

    async def _operation(self, method: str, name: str, body: bytes, *, multiplexed: bool = False) -> Answer:
        if self._chunks is not None and name in self._chunks.operations:
            return await self._files(self._chunks, method, name, body)
        if name not in routes.OPERATIONS:
            return refusal(404, routes.no_operation(name))
        methods = ("GET", "POST") if routes.by_get(name) else ("POST",)
        if method not in methods:
            return _wrong_method(method, name, methods)
        try:
            operation = routes.parse(name, body)
        except routes.BadRequest as error:
            return refusal(400, error.coded_message)
        if isinstance(operation, WatchMemory | ReadMessages) and not multiplexed:
            return _encoded(*routes.answer(await self._watch(operation)))
        outcome = await self._execute(operation)
        if isinstance(outcome, Failure) and _may_name_shared_task(name, operation, outcome):
            outcome = await self._execute(Shared(operation, not_found=outcome))
        return _encoded(*routes.answer(outcome))

    async def _watch(self, operation: WatchMemory | ReadMessages) -> Outcome:
        """Execute a long poll that occupies a connection. It waits only if that leaves room for other requests."""
        if self._watching >= self._limits.watching_connections:
            return await self._execute(replace(operation, wait_s=0))
        self._watching += 1
        try:
            return await self._execute(operation)
        finally:
            self._watching -= 1

    async def _files(self, chunks: ChunkRoutes, method: str, name: str, body: bytes) -> Answer:
        if method != "POST":
            return _wrong_method(method, name, ("POST",))
        answer = await trio.to_thread.run_sync(chunks.answer, name, body)
        return _encoded(*routes.answer(answer)) if isinstance(answer, Failure) else Answer(200, answer, _BYTES)

    async def _execute(self, operation: Operation) -> Outcome:
        patience_s = self._limits.answer_s + routes.patience_s(operation)
        outcome: Outcome = _timed_out(patience_s)
        with trio.move_on_after(patience_s):
            outcome = await self._control.execute(operation)
        return _with_features(operation, outcome)

    def _metrics(self) -> Answer:
        return Answer(200, metrics.render(self._control.metrics()).encode(), metrics.CONTENT_TYPE)

    async def _health(self, path: str) -> Answer:
        """Answer `/healthz`, `/readyz` or `/readyz/pools`."""
        match await self._execute(GetStatus()):
            case Success(result=result):
                state = result.get("lifecycle")
                reason, readiness = result.get("lifecycle_reason"), result.get("readiness")
                if state == READY:
                    applies = isinstance(readiness, dict) and (path != _HEALTH or readiness["awaits_vote"])
                    reason = readiness["reason"] if isinstance(readiness, dict) and applies else None
                    is_backup = result.get("role") == "backup"  # it is read-only by design
                    reason = result.get("needs_recovery") or (not is_backup and result.get("read_only")) or reason
                    if "superseded_by" in result:
                        reason = "this node has not moved to the recovered federation: see `zenmesh status`"
                    if path == _POOLS:
                        reason = result.get("pools_problem") or reason
                    if reason is None:
                        return _encoded(200, {"ok": True, "lifecycle": state})
                why = {"reason": reason, "waiting_for": result.get("waiting_for", [])}
                return _encoded(503, {"ok": False, "lifecycle": state, **why})
            case Failure() as failure:
                return _encoded(*routes.answer(failure))


def _timed_out(patience_s: float) -> Failure:
    return Failure(kind=FailureKind.FAILED, message=f"the node did not respond within {patience_s:.0f} s")


def _with_features(operation: Operation, outcome: Outcome) -> Outcome:
    """Add the node's features to a result that reports them, and the details of this process to a status."""
    if isinstance(operation, GetStatus) and isinstance(outcome, Success):
        own = {"rss_bytes": process.resident_bytes(), "cpu_s": process.cpu_seconds(), "features": list(_FEATURES)}
        return Success(result={**outcome.result, **own, "version": VERSION})
    if operation.reports_features() and isinstance(outcome, Success):
        return Success(result={**outcome.result, "features": list(_FEATURES)})
    return outcome


def _may_name_shared_task(name: str, operation: Operation, failure: Failure) -> bool:
    """Return True if an operation failed because this node does not have the task that it names.

    A submission is excluded, because its new task must not become shared by accident.
    """
    is_unknown = code_in(failure.message) == Code.UNKNOWN_TASK
    return is_unknown and is_shareable(name) and name not in SUBMISSIONS and not isinstance(operation, Shared)


def refusal(status: int, message: str) -> Answer:
    """Return the error response for a request that is rejected before it reaches the node."""
    return _encoded(status, routes.answer(Failure(kind=FailureKind.USAGE, message=message))[1])


def _full() -> Answer:
    failure = Failure(kind=FailureKind.BUSY, message="too many connections", retry_after_s=1.0)
    return replace(_encoded(*routes.answer(failure)), unread=True)


def _wrong_method(method: str, what: str, methods: Sequence[str]) -> Answer:
    given = " with a JSON object" if "POST" in methods else ""
    return replace(
        refusal(405, f"{method} is not allowed for {what}: use {' or '.join(methods)}{given}"),
        allow=", ".join(methods),
    )


def _encoded(status: int, body: dict[str, object]) -> Answer:
    return Answer(status, _json(body))


def _response(outcome: Outcome) -> Response:
    status, body = routes.answer(outcome)
    return status, _json(body)


def _json(body: dict[str, object]) -> bytes:
    """Encode the body of a response.

    Stored values may contain data that msgspec rejects, such as a lone surrogate or a huge number, so the standard
    `json` module is the fallback.
    """
    try:
        text = msgspec.json.encode(body, enc_hook=plain)
    except (ValueError, OverflowError):
        text = json.dumps(body).encode()
    return _BODIES.share(text + b"\n")


@dataclass(slots=True, eq=False)
class _Client:
    """One client connection. `idle_since` is None while the server works on its request."""

    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    idle_since: float | None = None


class _Listener:
    """Accepts and serves a limited number of clients.

    `crowd` determines what happens when a new client connects while the limit is reached:

    - If true, the client that has been idle longest is disconnected to make room. The metrics port uses this.
    - If false, the new client is refused. The control socket uses this.
    """

    def __init__(
        self,
        answer: Callable[[str, str, bytes], Awaitable[Answer]],
        limits: Limits,
        *,
        crowd: bool = False,
        multiplexer: multiplexing.Multiplexer | None = None,
    ) -> None:
        self._multiplexer = multiplexer
        self._answer = answer
        self._limits = limits
        self._crowd = crowd
        self._inside: dict[_Client, None] = {}

    async def admit(self, stream: trio.SocketStream) -> None:
        """Serve one client until either side closes the connection. Client input never causes an exception."""
        client = _Client(idle_since=trio.current_time())
        self._inside[client] = None
        try:
            with client.scope:
                async with stream:
                    if len(self._inside) > self._limits.connections and not self._make_room(client):
                        await self._send(stream, h11.Connection(h11.SERVER), _full())
                    elif self._is_allowed(stream):
                        await self._converse(stream, client)
        except (OSError, trio.BrokenResourceError, trio.ClosedResourceError, h11.ProtocolError):
            return  # the client disconnected, or its HTTP is too malformed to answer
        finally:
            self._inside.pop(client, None)

    def _make_room(self, newcomer: _Client) -> bool:
        """Close the connection that has been idle longest. Return False if there is none, or eviction is off."""
        idle = [(client.idle_since, client) for client in self._inside if client.idle_since is not None]
        oldest = min(idle, key=lambda row: row[0], default=(0.0, newcomer))[1]
        if not self._crowd or oldest is newcomer:
            return False
        oldest.scope.cancel()
        del self._inside[oldest]
        return True

    def _is_allowed(self, stream: trio.SocketStream) -> bool:
        if stream.socket.family != trio.socket.AF_UNIX:
            return True
        return sockets.peer_uid(stream.socket) in (os.geteuid(), 0)  # type: ignore[arg-type]

    async def _converse(self, stream: trio.SocketStream, client: _Client) -> None:
        connection = h11.Connection(h11.SERVER, max_incomplete_event_size=self._limits.header_bytes)
        while True:
            client.idle_since = trio.current_time()
            answer = await self._next_answer(stream, connection, client)
            if answer is None:
                return
            if answer is _UPGRADE and self._multiplexer is not None:
                await stream.send_all(frames.UPGRADED)
                await self._multiplexer.serve(stream, connection.trailing_data[0])
                return
            await self._send(stream, connection, answer)
            if connection.our_state is not h11.DONE or connection.their_state is not h11.DONE:
                if connection.their_state is not h11.MUST_CLOSE or connection.trailing_data[0]:
                    await self._linger(stream)
                return
            connection.start_next_cycle()

    async def _next_answer(
        self, stream: trio.SocketStream, connection: h11.Connection, client: _Client
    ) -> Answer | None:
        """Read one request, and return its response.

        Return None if the client closes or times out before sending one.
        """
        request: h11.Request | None = None
        body = bytearray()
        with trio.move_on_after(self._limits.idle_s) as patience:
            try:
                while True:
                    event = await self._next_event(stream, connection)
                    match event:
                        case h11.Request():
                            request = event
                        case h11.Data(data=data):
                            body += data
                            if len(body) > self._limits.body_bytes:
                                return refusal(
                                    413, f"the request body exceeds the limit of {self._limits.body_bytes} bytes"
                                )
                        case h11.EndOfMessage():
                            break
                        case _:
                            return None
            except h11.RemoteProtocolError as error:
                return refusal(error.error_status_hint, f"invalid HTTP: {error}")
        if patience.cancelled_caught:
            return (
                None
                if request is None
                else refusal(408, f"timed out after {self._limits.idle_s:.0f} s reading the request")
            )
        assert request is not None, "h11 emits Request before EndOfMessage"
        client.idle_since = None
        if why := client_refusal(dict(request.headers).get(b"user-agent", b"").decode("latin-1")):
            return refusal(400, why)
        if self._multiplexer and request.target == frames.TARGET and (b"upgrade", frames.PROTOCOL) in request.headers:
            return _UPGRADE
        method, target = request.method.decode("ascii"), request.target.decode("ascii")
        return await _answered(self._answer, method, target, bytes(body))

    async def _next_event(self, stream: trio.SocketStream, connection: h11.Connection) -> h11.Event | type:
        while True:
            if connection.they_are_waiting_for_100_continue:
                continue_response = h11.InformationalResponse(status_code=100, headers=[])
                await stream.send_all(connection.send(continue_response) or b"")
            event = connection.next_event()
            if event is not h11.NEED_DATA:
                return event
            size = _BODY_CHUNK if connection.their_state is h11.SEND_BODY else _HEADER_CHUNK
            connection.receive_data(await stream.receive_some(size))

    async def _send(self, stream: trio.SocketStream, connection: h11.Connection, answer: Answer) -> None:
        if connection.our_state not in (h11.IDLE, h11.SEND_RESPONSE):
            return
        headers = [("Content-Type", answer.content_type), ("Content-Length", str(len(answer.body)))]
        if answer.unread:
            headers.append(("Retry-After", "1"))
        if answer.allow:
            headers.append(("Allow", answer.allow))
        if connection.their_state is not h11.DONE:
            headers.append(("Connection", "close"))
        parts: list[h11.Event] = [h11.Response(status_code=answer.status, headers=headers)]
        parts += [] if answer.bodiless else [h11.Data(data=answer.body)]
        raw = [data for part in (*parts, _END) for data in connection.send_with_data_passthrough(part) or ()]
        with trio.move_on_after(self._limits.idle_s):
            for data in multiplexing.join_small(raw):
                await stream.send_all(data)

    async def _linger(self, stream: trio.SocketStream) -> None:
        """Briefly drain the client's input before closing.

        Closing with unread input would reset the connection, and the client could lose the response (RFC 9112 §9.6).
        """
        with trio.move_on_after(self._limits.linger_s):
            await stream.send_eof()
            while await stream.receive_some(_BODY_CHUNK):
                pass


async def _answered(
    handle: Callable[[str, str, bytes], Awaitable[Answer]], method: str, target: str, body: bytes
) -> Answer:
    """Handle a request, and return the response.

    An unexpected exception is logged and converted to a 500 response, so that it affects only this client.
    """
    try:
        answer = await handle(method, target, body)
        return replace(answer, bodiless=True) if method == "HEAD" else answer
    except Exception as error:
        return _unexpected(error, method, target)


def _unexpected(error: Exception, method: str, target: str) -> Answer:
    _LOGGER.error("failed to handle %s %s", method, target, exc_info=error)
    message = f"unexpected error ({type(error).__name__}: {error}); see the node's log"
    return _encoded(500, routes.answer(Failure(kind=FailureKind.FAILED, message=message))[1])


async def _accept(listener: trio.SocketListener, clients: _Listener) -> None:
    """Accept clients until cancelled. If file descriptors or memory run out, wait and retry."""
    async with trio.open_nursery() as nursery:
        while True:
            try:
                stream = await listener.accept()
            except OSError as error:
                if error.errno not in _OUT_OF_RESOURCES:
                    raise
                await trio.sleep(0.1)
                continue
            nursery.start_soon(clients.admit, stream)


def _listening(sock: object) -> trio.socket.SocketType:
    return trio.socket.from_stdlib_socket(sock)  # type: ignore[arg-type]


async def _tcp_listeners(host_port: str) -> list[trio.SocketListener]:
    host, _, port = host_port.rpartition(":")
    if not host or not port.isdecimal() or int(port) > 65535:
        raise ConfigError("metrics", host_port, "expected HOST:PORT, such as 127.0.0.1:9464")
    try:
        return list(await trio.open_tcp_listeners(int(port), host=host.strip("[]"), backlog=sockets.BACKLOG))
    except OSError as error:
        raise no_listening(
            "metrics", host_port, error, "stop the process that is using it, or specify a different address"
        ) from error


def _host_port(listener: trio.SocketListener) -> str:
    host, port = listener.socket.getsockname()[:2]
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
