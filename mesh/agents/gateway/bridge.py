"""Runs inside the sandbox: forwards a loopback port to the gateway's Unix socket, then execs the agent.

    python -I -S bridge.py PORT[,HOST:PORT…] SOCKET COMMAND…

Few HTTP clients can use a Unix socket. Each HOST:PORT is an allowed server on the lender's loopback. Clients use no
proxy for such an address, so the bridge listens on it too, and asks the gateway for a tunnel.

This script starts before each plain program, so it imports very little.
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
            with suppress(ConnectionError, RuntimeError):  # RuntimeError: the limit of processes allows no thread
                threading.Thread(target=_connect, args=(listener.accept()[0], path, listeners[listener])).start()


def _connect(agent: socket.socket, path: str, host: str) -> None:
    with agent, socket.socket(socket.AF_UNIX) as gateway, suppress(OSError):
        agent.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        gateway.connect(path)
        if host and not _tunnel(gateway, host):
            return
        answers = threading.Thread(target=_copy, args=(gateway, agent))
        answers.start()
        _copy(agent, gateway)
        answers.join()


def _tunnel(gateway: socket.socket, host: str) -> bool:
    """Ask the gateway for a tunnel to `host`. Read only its answer, since the server's data may follow at once."""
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
