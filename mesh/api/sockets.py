"""Creates a listening Unix socket that only the current user can connect to.

The permissions are set on the socket before it is bound, and Linux applies them when it creates the socket file.
There is therefore no moment at which other users can connect.
"""

from __future__ import annotations

import contextlib
import os
import socket
import stat
import struct
from pathlib import Path

from wire.errors import Busy, ConfigError
from zenmesh.common.sockets import MAX_ADDRESS as MAX_ADDRESS
from zenmesh.common.sockets import UCRED
from zenmesh.common.sockets import address_of as address_of
from zenmesh.common.sockets import connect as connect
from zenmesh.common.sockets import suspended_peer as suspended_peer

BACKLOG = 512
_XUCRED = struct.Struct("II68x")  # macOS: version, uid, groups
_SOL_LOCAL, _LOCAL_PEERCRED = 0, 1


def listen(path: Path) -> socket.socket:
    """Return a non-blocking listener at `path` with mode 0600, replacing a stale socket.

    Raises ConfigError if `path` exists and is not a socket, and Busy if another process is listening on it.
    """
    _clear(path)
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        sock.setblocking(False)
        with contextlib.suppress(OSError):  # on macOS a socket has no mode before it has a file
            os.fchmod(sock.fileno(), 0o600)
        with address_of(path) as address:
            sock.bind(address)
        path.chmod(0o600)
        sock.listen(BACKLOG)
    except BaseException:
        sock.close()
        raise
    return sock


def remove(path: Path) -> None:
    path.unlink(missing_ok=True)


def peer_uid(sock: socket.socket) -> int:
    """Return the user ID of the process at the other end of `sock`, as reported by the kernel."""
    if hasattr(socket, "SO_PEERCRED"):
        raw, layout = sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, UCRED.size), UCRED
    else:
        raw, layout = sock.getsockopt(_SOL_LOCAL, _LOCAL_PEERCRED, _XUCRED.size), _XUCRED
    uid: int = layout.unpack(raw)[1]
    return uid


def _clear(path: Path) -> None:
    try:
        mode = path.lstat().st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(mode):
        raise ConfigError("socket", str(path), "the path exists but is not a socket: move or remove it")
    try:
        connect(path, timeout_s=1.0).close()
    except OSError:
        path.unlink(missing_ok=True)
    else:
        raise Busy(f"another process is listening on {path}: only one node can run per home")
