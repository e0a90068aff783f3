"""Runs inside the sandbox: forwards a loopback port to the gateway's Unix socket, then execs the agent.

    python -I -S bridge.py PORT[,ADDRESS=HOST:PORT…] SOCKET COMMAND…
    python -I -S bridge.py --open URL KEY_VARIABLE SOCKET_NAME COMMAND…

The bridge exists because few HTTP clients can use a Unix socket. Each HOST:PORT is an allowed server that clients
may reach without the proxy. The bridge listens on that port at ADDRESS, and asks the gateway for a tunnel. See
`lending/sandbox/endpoints.py`.

A project's tests may start a server and connect to it at an address such as 127.0.0.2 or the machine's hostname.
NO_PROXY cannot list all such addresses, so these requests are sent to the proxy. If a server inside the sandbox is
listening at that address, the bridge handles the proxy request itself.

With `--open`, the agent has no closed sandbox, and every local user can connect to its loopback ports. The bridge
then picks a free port, gives the agent a random token as its API key, and refuses requests that lack the token.

This script runs before every plain program, so it keeps its imports minimal and does not use asyncio. It does not use
threads either, because they count toward the sandbox's process limit. Each connection is served by generators that
yield the socket and the event that they are waiting for.
"""

import os
import resource
import selectors
import signal
import socket
import struct
import sys
import time
from collections.abc import Callable, Generator
from contextlib import suppress
from selectors import EVENT_READ, EVENT_WRITE

_CHUNK = 256 * 1024
_OPEN_FILES = 65_536  # each connection needs two
_MAX_HEAD = 64 * 1024  # bytes that are read from a client before it has shown its token
_KEY_HEADERS = (b"authorization", b"x-api-key", b"x-goog-api-key")
_UNAUTHORIZED = (
    b"HTTP/1.1 401 Unauthorized\r\ncontent-type: application/json\r\nconnection: close\r\n\r\n"
    b'{"type":"error","error":{"type":"authentication_error","code":401,'
    b'"message":"zenmesh: the gateway requires the value of the environment variable %s as the API key"}}'
)

_Wait = tuple[socket.socket, int]
_Job = Generator[_Wait, None, None]
_Handler = Callable[["_Loop", socket.socket], _Job]  # serves one connection


class _Loop:
    """Runs jobs concurrently in one thread."""

    def __init__(self) -> None:
        self._selector = selectors.DefaultSelector()
        self._waiting: dict[socket.socket, dict[int, _Job]] = {}

    def advance(self, job: _Job) -> None:
        """Run `job` until it waits or ends."""
        with suppress(StopIteration, OSError):
            sock, event = next(job)
            self._watch(sock, {**self._waiting.get(sock, {}), event: job})

    def run(self) -> None:
        """Run until no job is waiting."""
        while self._waiting:
            for key, events in self._selector.select():
                jobs = self._waiting[key.data]
                self._watch(key.data, {event: job for event, job in jobs.items() if not event & events})
                for event, job in jobs.items():
                    if event & events:
                        self.advance(job)

    def _watch(self, sock: socket.socket, jobs: dict[int, _Job]) -> None:
        if self._waiting.pop(sock, None):
            self._selector.unregister(sock)
        if jobs:
            self._selector.register(sock, sum(jobs), sock)
            self._waiting[sock] = jobs


def main(port: str, path: str, *command: str) -> None:
    """Listen on the ports, detach the forwarding process, and exec the agent. Forwarding ends with the sandbox."""

    def handler(host: str) -> _Handler:
        return lambda loop, agent: _connect(loop, agent, path, host)

    own, *hosts = port.split(",")
    listeners = {socket.create_server(("127.0.0.1", int(own)), backlog=socket.SOMAXCONN): handler("")}
    binder = socket.socket(fileno=int(os.environ.pop("ZENMESH_BINDER"))) if "ZENMESH_BINDER" in os.environ else None
    for address, _, host in (entry.partition("=") for entry in hosts):
        with suppress(OSError):  # the machine has no IPv6, or two entries name one address
            listeners[_listen(address, int(host.rpartition(":")[2]), binder)] = handler(host)
    if binder:
        binder.close()
    _start(listeners, command, os.setsid)


def _listen(address: str, port: int, binder: socket.socket | None) -> socket.socket:
    """Listen at `address`. If that needs a privilege, the supervisor binds the socket: see `_bind_for_bridge`."""
    listener = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET)
    try:
        listener.bind((address, port))
    except OSError:
        if binder:
            socket.send_fds(binder, [f"{address} {port}".encode()], [listener.fileno()])
            binder.recv(1)
        if listener.getsockname()[1] != port:
            raise
    listener.listen(socket.SOMAXCONN)
    return listener


def main_open(url: str, key_variable: str, name: str, *command: str) -> None:
    """Like `main`, outside a closed sandbox. The gateway's socket `name` is beside the agent's task socket.

    In environment variables, the bridge's own URL replaces `url`.
    """
    listener, token = socket.create_server(("127.0.0.1", 0), backlog=socket.SOMAXCONN), os.urandom(24).hex()
    own = f"http://127.0.0.1:{listener.getsockname()[1]}"
    os.environ.update({key: own + text[len(url) :] for key, text in os.environ.items() if text in (url, f"{url}/v1")})
    os.environ[key_variable] = token
    path = os.path.join(os.path.dirname(os.environ["ZENMESH_SOCKET"]), name)
    refusal = _UNAUTHORIZED % key_variable.encode()
    # The bridge stays in the agent's process group, which is killed when the agent ends. It must keep the port until
    # then, or another user could listen there and receive the agent's requests.
    _start(
        {listener: lambda loop, client: _authenticate(loop, client, path, token.encode(), refusal)},
        command,
        lambda: signal.signal(signal.SIGTERM, signal.SIG_IGN),
    )


def _start(listeners: dict[socket.socket, _Handler], command: tuple[str, ...], detach: Callable[[], object]) -> None:
    if os.fork() == 0:
        if os.fork() == 0:
            detach()
            _serve(listeners)
        os._exit(0)
    os.wait()
    for ignored in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores these, and the agent would inherit that
        signal.signal(ignored, signal.SIG_DFL)
    try:
        os.execvp(command[0], command)
    except OSError as error:
        sys.exit(f"{command[0]} cannot start in the sandbox: {error.strerror}")


def _serve(listeners: dict[socket.socket, _Handler]) -> None:
    os.chdir("/")
    nothing = os.open(os.devnull, os.O_RDWR)
    for standard in range(3):  # release the standard pipes, because the node waits until they close
        os.dup2(nothing, standard)
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with suppress(OSError, ValueError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(hard, _OPEN_FILES)), hard))
    loop = _Loop()
    for listener, handler in listeners.items():
        loop.advance(_accept(loop, listener, handler))
    loop.run()


def _accept(loop: _Loop, listener: socket.socket, handler: _Handler) -> _Job:
    listener.setblocking(False)
    while True:
        yield listener, EVENT_READ
        try:
            while True:
                loop.advance(handler(loop, listener.accept()[0]))
        except (BlockingIOError, ConnectionError):
            pass
        except OSError:  # too many open files
            time.sleep(0.01)


def _connect(loop: _Loop, agent: socket.socket, path: str, host: str) -> _Job:
    with agent:
        agent.setblocking(False)
        agent.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        begun = b"" if host else (yield from _receive(agent))
        if server := (yield from _own_server(begun)):
            with server:
                if begun.startswith(b"CONNECT "):
                    yield from _send(agent, b"HTTP/1.1 200 Connection established\r\n\r\n")
                _join(loop, agent, server, _for_server(begun))
            return
        with socket.socket(socket.AF_UNIX) as gateway:
            if not host or gateway.connect_ex(f"{path}.tcp"):  # only a long-running agent has that socket
                gateway.connect(path)  # this blocks only if the gateway's backlog is full
            gateway.setblocking(False)
            if not host:
                _join(loop, agent, gateway, begun)
            elif (answer := (yield from _tunnel(gateway, host))).startswith(b"HTTP/1.1 200 "):
                _join(loop, agent, gateway, begun, framed=answer.startswith(b"HTTP/1.1 200 Framed"))


def _authenticate(loop: _Loop, client: socket.socket, path: str, token: bytes, refusal: bytes) -> _Job:
    """Connect the client to the gateway if its request has the token. A connection carries only one request."""
    with client:
        client.setblocking(False)
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        begun = b""
        while b"\r\n\r\n" not in begun and len(begun) < _MAX_HEAD and (part := (yield from _receive(client))):
            begun += part
        if not _has_token(begun, token):
            yield from _send(client, refusal)
            client.shutdown(socket.SHUT_WR)
            while (yield from _receive(client)):  # closing with unread input would lose the response
                pass
            return
        with socket.socket(socket.AF_UNIX) as gateway:
            os.chdir(os.path.dirname(path))  # socket paths are limited to 107 bytes
            gateway.connect(os.path.basename(path))
            _join(loop, client, gateway, begun)


def _has_token(request: bytes, token: bytes) -> bool:
    from hmac import compare_digest  # only an open bridge pays for loading OpenSSL

    headers = (line.partition(b":") for line in request.partition(b"\r\n\r\n")[0].split(b"\r\n")[1:])
    keys = (value.strip().rpartition(b" ")[2] for name, _, value in headers if name.lower() in _KEY_HEADERS)
    return any(compare_digest(key, token) for key in keys)


def _own_server(request: bytes) -> Generator[_Wait, None, socket.socket | None]:
    """If a proxy request is addressed to a server inside the sandbox, return a socket connected to that server.

    Return None if the address is not local, or if nothing is listening there.
    """
    target = request[:1024].partition(b" ")[2].partition(b" ")[0].removeprefix(b"http://").partition(b"/")[0]
    name, _, port = target.decode("ascii", "replace").lower().rpartition(":")
    if name == socket.gethostname().lower() or name.endswith(".localhost"):
        name = "localhost"
    if not (name == "localhost" or name in ("[::]", "[::1]", "0.0.0.0") or _is_loopback_address(name)):
        return None
    with suppress(OSError, ValueError, OverflowError):
        for family, kind, _, _, address in socket.getaddrinfo(name.strip("[]"), int(port), type=socket.SOCK_STREAM):
            with suppress(OSError), socket.socket(family, kind) as server:
                server.setblocking(False)
                with suppress(BlockingIOError):
                    server.connect(address)
                yield server, EVENT_WRITE
                if not server.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                    return server.dup()
    return None


def _is_loopback_address(name: str) -> bool:
    return name.startswith("127.") and name.replace(".", "").isdigit()


def _for_server(request: bytes) -> bytes:
    """Convert an HTTP proxy request into a request that can be sent directly to the server.

    Keep-alive is disabled, because the client's next request may be for a different server.
    """
    head, end, body = request.partition(b"\r\n\r\n")
    if head.startswith(b"CONNECT "):
        return body
    first, *headers = head.split(b"\r\n")
    method, _, rest = first.partition(b" http://")
    kept = [line for line in headers if not line.lower().startswith((b"connection:", b"proxy-"))]
    target, _, version = rest.partition(b" ")
    line = b"%s /%s %s" % (method, target.partition(b"/")[2], version)
    return b"\r\n".join([line, b"Connection: close", *kept]) + end + body


def _join(loop: _Loop, agent: socket.socket, far: socket.socket, begun: bytes, *, framed: bool = False) -> None:
    """Take over both sockets, and start relaying data between them. The direction that ends last closes them."""
    ends = [socket.socket(fileno=sock.detach()) for sock in (agent, far)]
    directions = [ends, ends[::-1]]

    def relay(direction: list[socket.socket], first: bytes) -> _Job:
        source, sink = direction
        receive, ending = _receive_frame if framed and direction is not ends else _receive, socket.SHUT_WR
        with suppress(OSError):
            yield from _send(sink, first)
            try:
                while part := (yield from receive(source)):
                    yield from _send(sink, part)
            except EOFError:  # end the other direction, so that the socket is closed with a reset
                ending = socket.SHUT_RD
                sink.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                source.shutdown(socket.SHUT_RDWR)
        with suppress(OSError):
            sink.shutdown(ending)
        directions.remove(direction)
        if not directions:
            source.close()
            sink.close()

    for sock in ends:
        sock.setblocking(False)
    for direction, first in zip(list(directions), (begun, b""), strict=True):
        loop.advance(relay(direction, first))


def _tunnel(gateway: socket.socket, host: str) -> Generator[_Wait, None, bytes]:
    """Request a tunnel to `host` from the gateway, and return the head of the response.

    The response is read byte by byte, because data from the server may follow it immediately.
    """
    yield from _send(gateway, f"CONNECT {host} HTTP/1.1\r\nhost: {host}\r\nzenmesh-direct: 1\r\n\r\n".encode())
    answer = b""
    while not answer.endswith(b"\r\n\r\n") and (byte := (yield from _receive(gateway, 1))):
        answer += byte
    return answer


def _receive_frame(gateway: socket.socket) -> Generator[_Wait, None, bytes]:
    """Return the next part of a host's data: see `forwarding.carry`. Raises EOFError if the stream was cut short."""
    size = int.from_bytes((yield from _receive_exactly(gateway, 4)))
    return (yield from _receive_exactly(gateway, size))


def _receive_exactly(source: socket.socket, size: int) -> Generator[_Wait, None, bytes]:
    data = b""
    with suppress(OSError):
        while len(data) < size and (part := (yield from _receive(source, size - len(data)))):
            data += part
    if len(data) < size:
        raise EOFError
    return data


def _receive(source: socket.socket, most: int = _CHUNK) -> Generator[_Wait, None, bytes]:
    while True:
        yield source, EVENT_READ
        with suppress(BlockingIOError):
            return source.recv(most)


def _send(sink: socket.socket, data: bytes) -> _Job:
    while data:
        try:
            data = data[sink.send(data) :]
        except BlockingIOError:
            yield sink, EVENT_WRITE


if __name__ == "__main__":
    if sys.argv[1] == "--open":
        main_open(*sys.argv[2:])
    else:
        main(*sys.argv[1:])
