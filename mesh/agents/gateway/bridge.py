"""Inside the sandbox: lead a port of its own loopback to the gateway's Unix socket, and become the agent.

    python -I -S bridge.py PORT SOCKET COMMAND…

Few HTTP clients can use a Unix socket. This script starts before each plain program, so it imports very little.
"""

import os
import signal
import socket
import sys
import threading
from contextlib import suppress


def main(port: str, path: str, *command: str) -> None:
    """The port listens before the agent starts. The bridge is not the agent's child, and ends with the sandbox."""
    listener = socket.create_server(("127.0.0.1", int(port)))
    if os.fork() == 0:
        if os.fork() == 0:
            _serve(listener, path)
        os._exit(0)
    os.wait()
    for ignored in (signal.SIGPIPE, signal.SIGXFSZ):  # by Python, and the agent would inherit that
        signal.signal(ignored, signal.SIG_DFL)
    try:
        os.execvp(command[0], command)
    except OSError as error:
        sys.exit(f"{command[0]} cannot start in the sandbox: {error.strerror}")


def _serve(listener: socket.socket, path: str) -> None:
    os.setsid()
    os.chdir("/")
    nothing = os.open(os.devnull, os.O_RDWR)
    for standard in range(3):  # the node waits for the end of these pipes
        os.dup2(nothing, standard)
    while True:
        with suppress(ConnectionError, RuntimeError):  # RuntimeError: the limit of processes allows no thread
            threading.Thread(target=_connect, args=(listener.accept()[0], path)).start()


def _connect(agent: socket.socket, path: str) -> None:
    with agent, socket.socket(socket.AF_UNIX) as gateway, suppress(OSError):
        agent.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        gateway.connect(path)
        answers = threading.Thread(target=_copy, args=(gateway, agent))
        answers.start()
        _copy(agent, gateway)
        answers.join()


def _copy(source: socket.socket, sink: socket.socket) -> None:
    with suppress(OSError):
        while part := source.recv(256 * 1024):
            sink.sendall(part)
    with suppress(OSError):
        sink.shutdown(socket.SHUT_WR)


if __name__ == "__main__":
    main(*sys.argv[1:])
