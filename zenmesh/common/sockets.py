"""Connections to Unix sockets at paths of any length.

A socket address holds 108 bytes. A longer path is reached through an open descriptor of its directory, where the
system allows it: `/proc/self/fd/N/name` is short and names the same file.
"""

from __future__ import annotations

import contextlib
import os
import socket
import struct
from collections.abc import Iterator
from pathlib import Path

MAX_ADDRESS = 100  # bytes; the kernel takes 107 and a final zero
UCRED = struct.Struct("iIi")  # Linux: pid, uid, gid


@contextlib.contextmanager
def address_of(path: Path) -> Iterator[str]:
    """An address for `bind` or `connect` that names `path`, valid within the block."""
    if len(os.fsencode(path)) <= MAX_ADDRESS or not hasattr(os, "O_PATH"):
        yield str(path)
        return
    directory = os.open(path.parent, os.O_PATH | os.O_DIRECTORY)
    try:
        yield f"/proc/self/fd/{directory}/{path.name}"
    finally:
        os.close(directory)


def connect(path: Path, timeout_s: float) -> socket.socket:
    """A connected stream socket; raises OSError when nobody listens there."""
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
    """The process at the other end, if it is suspended (as by Ctrl-Z); None also where the kernel does not say."""
    if not hasattr(socket, "SO_PEERCRED"):
        return None
    pid: int = UCRED.unpack(sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, UCRED.size))[0]
    try:
        state = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[0]
    except OSError:
        return None
    return pid if state == b"T" else None
