"""Runs inside the sandbox: forwards a loopback port to the gateway's Unix socket, then execs the agent.

    python -I -S bridge.py PORT[,HOST:PORT…] SOCKET COMMAND…

The bridge exists because few HTTP clients can use a Unix socket. Each HOST:PORT is an allowed server on the lender's
loopback. Clients bypass the proxy for loopback addresses, so the bridge also listens on each of these and asks the
gateway for a tunnel.

A project's tests may start a server and connect to it at an address such as 127.0.0.2 or the machine's hostname.
NO_PROXY cannot list all such addresses, so these requests are sent to the proxy. If a server inside the sandbox is
listening at that address, the bridge handles the proxy request itself.

This script runs before every plain program, so it keeps its imports minimal.
"""

import os
import select
import signal
import socket
import sys
import threading
from contextlib import suppress


def main(port: str, path: str, *command: str) -> None:
    """Listen on the ports, detach the forwarding process, and exec the agent. Forwarding ends with the sandbox."""
    own, *hosts = port.split(",")
    listeners = {socket.create_server(("127.0.0.1", int(own))): ""}
    for host in hosts:
        name, _, number = host.rpartition(":")
        for address in ("127.0.0.1", "::1") if name.lower() == "localhost" else (name.strip("[]"),):
            family = socket.AF_INET6 if ":" in address else socket.AF_INET
            with suppress(OSError):  # the machine has no IPv6, or two entries name one address
                listeners[socket.create_server((address, int(number)), family=family)] = host
    if os.fork() == 0:
        if os.fork() == 0:
            _serve(listeners, path)
        os._exit(0)
    os.wait()
    for ignored in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores these, and the agent would inherit that
        signal.signal(ignored, signal.SIG_DFL)
    try:
        os.execvp(command[0], command)
    except OSError as error:
        sys.exit(f"{command[0]} cannot start in the sandbox: {error.strerror}")


def _serve(listeners: dict[socket.socket, str], path: str) -> None:
    os.setsid()
    os.chdir("/")
    nothing = os.open(os.devnull, os.O_RDWR)
    for standard in range(3):  # release the standard pipes, because the node waits until they close
        os.dup2(nothing, standard)
    while True:
        for listener in select.select(listeners, (), ())[0]:
            with suppress(ConnectionError, RuntimeError):  # RuntimeError: the process limit prevents a new thread
                threading.Thread(target=_connect, args=(listener.accept()[0], path, listeners[listener])).start()


def _connect(agent: socket.socket, path: str, host: str) -> None:
    with agent, suppress(OSError):
        agent.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        begun = b"" if host else agent.recv(256 * 1024)
        if server := _own_server(begun):
            with server:
                if begun.startswith(b"CONNECT "):
                    agent.sendall(b"HTTP/1.1 200 Connection established\r\n\r\n")
                _join(agent, server, _for_server(begun))
            return
        with socket.socket(socket.AF_UNIX) as gateway:
            gateway.connect(path)
            if not host or _tunnel(gateway, host):
                _join(agent, gateway, begun)


def _own_server(request: bytes) -> socket.socket | None:
    """If a proxy request is addressed to a server inside the sandbox, return a socket connected to that server.

    Return None if the address is not local, or if nothing is listening there.
    """
    target = request[:1024].partition(b" ")[2].partition(b" ")[0].removeprefix(b"http://").partition(b"/")[0]
    name, _, port = target.decode("ascii", "replace").lower().rpartition(":")
    if name == socket.gethostname().lower() or name.endswith(".localhost"):
        name = "localhost"
    if name == "localhost" or name in ("[::]", "[::1]", "0.0.0.0") or _is_loopback_address(name):
        with suppress(OSError, ValueError, OverflowError):
            return socket.create_connection((name.strip("[]"), int(port)))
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


def _join(agent: socket.socket, far: socket.socket, begun: bytes) -> None:
    answers = threading.Thread(target=_copy, args=(far, agent))
    answers.start()
    with suppress(OSError):
        far.sendall(begun)
    _copy(agent, far)
    answers.join()


def _tunnel(gateway: socket.socket, host: str) -> bool:
    """Request a tunnel to `host` from the gateway, and return True if it was opened.

    The response is read byte by byte, because data from the server may follow it immediately.
    """
    gateway.sendall(f"CONNECT {host} HTTP/1.1\r\nhost: {host}\r\n\r\n".encode())
    answer = b""
    while not answer.endswith(b"\r\n\r\n") and (byte := gateway.recv(1)):
        answer += byte
    return answer.startswith(b"HTTP/1.1 200 ")


def _copy(source: socket.socket, sink: socket.socket) -> None:
    with suppress(OSError):
        while part := source.recv(256 * 1024):
            sink.sendall(part)
    with suppress(OSError):
        sink.shutdown(socket.SHUT_WR)


if __name__ == "__main__":
    main(*sys.argv[1:])
