"""Locates the control socket: in the home, or in a short private directory if the home's path is too long.

A Unix socket path is limited to 107 bytes. If home/control.sock would exceed 100 bytes, the daemon uses
`zenmesh-<uid>-<hash of the home's path>/control.sock` under $XDG_RUNTIME_DIR or /tmp. The daemon records that path in
the home, so that clients with different environment variables can find the socket. Anyone could have created the
directory under /tmp first, so it is only used if it is a real directory, owned by this user, with mode 0700.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import stat
from pathlib import Path

from bootstrap.home import checksummed_file
from wire.errors import ConfigError, NotRunning

SOCKET = "control.sock"
RECORD = "control.path"
MAX_PATH = 100  # bytes

_KIND = "control socket"


def socket_directory(home: Path) -> Path:
    """Return the directory for the control socket of `home`, which must be an absolute path."""
    return home if _fits(home / SOCKET) else _short_directory(home)


def prepare_socket(home: Path, place: Path | None = None) -> Path:
    """Prepare the directory for the control socket, and return the socket's path. `home` must be absolute.

    `place` is the directory that `socket_directory` returned when the daemon started. The socket must be created
    there, because that is the directory that the sandbox hides from agents. Only the node's user can access it.

    Raises:
        ConfigError: the socket directory is outside the home and belongs to another user.
        StoreError: the path cannot be recorded in the home.
        OSError: the socket directory cannot be created.
    """
    place = place or socket_directory(home)
    if place == home:
        return home / SOCKET
    with contextlib.suppress(FileExistsError):
        place.mkdir(mode=0o700)
    _check_private(place)
    checksummed_file.write(home / RECORD, _KIND, {"path": str(place / SOCKET)})
    return place / SOCKET


def find_socket(home: Path) -> Path:
    """Return the path of the control socket, without checking that a node is listening. `home` must be absolute.

    Raises:
        NotRunning: no daemon has recorded its socket path.
        ConfigError: the record is damaged, or the recorded directory belongs to another user.
    """
    direct = home / SOCKET
    if _fits(direct):
        return direct
    if not (home / RECORD).exists():
        raise NotRunning(
            f"no node is running in {home}: start one with `zenmesh up`, or wait if it is still starting"
        )
    fields = checksummed_file.read(home / RECORD, _KIND, "restart the node, which rewrites this file")
    path = Path(fields.get("path", ""))
    if not path.parent.exists():
        raise NotRunning(
            f"no node is running in {home}: start one with `zenmesh up`, or wait if it is still starting"
        )
    _check_private(path.parent)
    return path


def release_socket(home: Path) -> None:
    """Remove the control socket of `home`. Never raises.

    If the socket is outside the home, also remove its directory and the file that records its path.
    """
    with contextlib.suppress(OSError, ConfigError, NotRunning):
        path = find_socket(home)
        path.unlink(missing_ok=True)
        if path.parent != home:
            path.parent.rmdir()
            (home / RECORD).unlink()


def _fits(path: Path) -> bool:
    return len(os.fsencode(path)) <= MAX_PATH


def _short_directory(home: Path) -> Path:
    name = f"zenmesh-{os.geteuid()}-{hashlib.sha256(os.fsencode(home)).hexdigest()[:16]}"
    runtime = os.environ.get("XDG_RUNTIME_DIR", "")
    place = Path(runtime) / name
    if os.path.isabs(runtime) and os.path.isdir(runtime) and _fits(place / SOCKET):
        return place
    return Path("/tmp") / name


def _check_private(place: Path) -> None:
    found = place.lstat()
    if not stat.S_ISDIR(found.st_mode) or found.st_uid != os.geteuid() or found.st_mode & 0o777 != 0o700:
        raise ConfigError(
            str(place),
            "not private",
            "the control socket's directory must be owned by you and have mode 0700; remove it, or use a home whose"
            f" path is shorter than {MAX_PATH - len(SOCKET)} bytes",
        )
