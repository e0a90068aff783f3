"""Connect to Unix sockets at paths of any length.

A socket address is limited to 108 bytes. Where the system supports it, a longer path is reached through an open
descriptor for its directory: `/proc/self/fd/N/name` is short and refers to the same file.
"""

from __future__ import annotations

import contextlib
import os
import socket
import struct
from collections.abc import Iterator
from pathlib import Path

MAX_ADDRESS = 100  # bytes; the kernel allows 107 plus a terminating NUL
UCRED = struct.Struct("iIi")  # Linux: pid, uid, gid


@contextlib.contextmanager
def address_of(path: Path) -> Iterator[str]:
    """Yield a socket address for `path`, to pass to `bind` or `connect`. The address is valid only in the block."""
    if len(os.fsencode(path)) <= MAX_ADDRESS or not hasattr(os, "O_PATH"):
        yield str(path)
        return
    directory = os.open(path.parent, os.O_PATH | os.O_DIRECTORY)
    try:
        yield f"/proc/self/fd/{directory}/{path.name}"
    finally:
        os.close(directory)


def connect(path: Path, timeout_s: float) -> socket.socket:
    """Connect a stream socket to `path`. Raises OSError if nothing is listening there."""
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        sock.settimeout(timeout_s)
        with address_of(path) as address:
            sock.connect(address)
    except BaseException:
        sock.close()
        raise
    return sock


def suspended_peer(sock: socket.socket) -> int | None:
    """Return the PID of the process at the other end of the socket, if that process is suspended (e.g. by Ctrl-Z).

    Return None if the process is not suspended, or if its state is unknown.
    """
    if not hasattr(socket, "SO_PEERCRED"):
        return None
    pid: int = UCRED.unpack(sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, UCRED.size))[0]
    try:
        state = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[0]
    except OSError:
        return None
    return pid if state == b"T" else None
