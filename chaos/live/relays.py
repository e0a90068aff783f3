"""Injects network faults on loopback. Each node is reached through its own relay.

    dialer ──► 127.0.0.1:relay of B ──► 127.0.0.2:B

A node announces its relay's port instead of its own. The relay looks up the dialing process in the kernel's tables,
so it knows both endpoints and can apply any partition. During a partition, data, new connections and closes are
silently held until the partition heals, as they would be behind a dead switch. The relay also applies delay, loss and
bandwidth limits (`conditions`). It needs no privileges, but requires Linux (`/proc`, all of 127.0.0.0/8).
"""

from __future__ import annotations

import contextlib
import os
import socket
import threading
from pathlib import Path
from random import SystemRandom

from chaos.live.conditions import Links
from chaos.live.links import Board, Link

RELAY_HOST = "127.0.0.1"
NODE_HOST = "127.0.0.2"  # dialers use ports on RELAY_HOST, so none can take a stopped node's port
_LOOKS = 5  # tries to read the kernel's socket table; a read may skip a row while the table changes


class Relays:
    """Relays for `count` nodes. The caller keeps each node's process ID up to date in `pids`.

    With `serve=False`, no thread is started, and connections wait until the caller calls `serve`.
    """

    def __init__(self, count: int, *, serve: bool = True) -> None:
        self.pids: dict[int, int] = {}
        self._listeners = [socket.create_server((RELAY_HOST, 0)) for _ in range(count)]
        self._node_ports = [free_port(NODE_HOST) for _ in range(count)]
        self._board = Board()
        self._closed = False
        self._unserved = list(range(count))
        if serve:
            self.serve()

    def serve(self) -> None:
        """Start accepting connections. This method is idempotent."""
        while self._unserved:
            threading.Thread(target=self._accept, args=(self._unserved.pop(),), daemon=True).start()

    def listen(self, number: int) -> str:
        return f"/ip4/{NODE_HOST}/tcp/{self._node_ports[number]}"

    def announce(self, number: int) -> str:
        return f"/ip4/{RELAY_HOST}/tcp/{self._listeners[number].getsockname()[1]}"

    def set_links(self, links: Links) -> None:
        """Set the conditions of these links, and remove the faults from all other links."""
        self._board.show(links)

    def close(self) -> None:
        """Stop accepting connections, and release those that are waiting."""
        self._closed = True
        for listener in self._listeners:
            with contextlib.suppress(OSError):
                listener.shutdown(socket.SHUT_RDWR)  # wakes its thread, which closing alone would not
            listener.close()
        self._board.close()

    def _accept(self, number: int) -> None:
        while not self._closed:
            try:
                connection, address = self._listeners[number].accept()
            except OSError:
                return
            threading.Thread(target=self._relay, args=(connection, address[1], number), daemon=True).start()

    def _relay(self, connection: socket.socket, port: int, target: int) -> None:
        with connection:
            dialer = self._node_at(port, connection.getsockname()[1])
            if dialer is None:
                return
            self._board.wait_open(dialer, target)
            with contextlib.suppress(OSError):
                with socket.create_connection((NODE_HOST, self._node_ports[target])) as node:
                    Link(self._board, (dialer, connection), (target, node)).carry()

    def _node_at(self, port: int, relay_port: int) -> int | None:
        """Return the node that connected to a relay from the local port `port`, or None if there is none."""
        for _ in range(_LOOKS):
            inode = _inode_of(port, relay_port)
            for number, pid in list(self.pids.items()):
                if inode is not None and f"socket:[{inode}]" in _open_files(pid):
                    return number
        return None


def _inode_of(port: int, relay_port: int) -> str | None:
    """Return the inode of the TCP socket that connects `port` to `relay_port` on RELAY_HOST."""
    host = f"{int.from_bytes(socket.inet_aton(RELAY_HOST), 'little'):08X}"
    ends = [f"{host}:{port:04X}", f"{host}:{relay_port:04X}"]  # a local port alone may have several sockets
    rows = (line.split() for line in Path("/proc/net/tcp").read_text("ascii").splitlines())
    return next((row[9] for row in rows if row[1:3] == ends), None)


def _open_files(pid: int) -> list[str]:
    folder = Path(f"/proc/{pid}/fd")
    found = []
    with contextlib.suppress(OSError):
        for file in folder.iterdir():
            with contextlib.suppress(OSError):
                found.append(os.readlink(file))
    return found


def free_port(host: str = "127.0.0.1") -> int:
    """Return a free TCP port, for a server that sets SO_REUSEADDR.

    The port is below the ephemeral range, so an outgoing connection cannot take it while a node restarts.

    To reserve the port until the server starts, this function leaves it in the TIME_WAIT state. Other calls to this
    function then cannot bind the port, even from another process.
    """
    while True:
        port = SystemRandom().randrange(10_000, 32_000)
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as sock, contextlib.suppress(OSError):
            sock.bind((host, port))
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            sock.listen()
            with socket.create_connection((host, port)):
                sock.accept()[0].close()
            return port
