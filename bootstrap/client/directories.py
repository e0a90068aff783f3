"""Directories from a person's disk to her node, and back. The node may run as another user: it never sees the paths.

    root = upload(client, Path("corpus"), progress)      # the 32 bytes that `task submit` names
    download(client, root, Path("results"), progress)

Only what the node lacks is sent. `progress` is told the bytes done and the bytes in all.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from mesh.agents.directories import DirectoryError, pack, unpack
from mesh.api import files
from mesh.api.client import Client
from wire.errors import DecodeError
from wire.manifest import hashes_of, read_root

Progress = Callable[[int, int], None]

TOGETHER = 16  # chunks that are asked about at once


def upload(client: Client, path: Path, progress: Progress = lambda done, total: None) -> bytes:
    """Send the directory `path` to the node; returns its root once the node holds all of it durably.

    Raises:
        DirectoryError: something in it cannot be read or sent.
        CallFailed, NotRunning: as `Client.call`.
    """
    return pack(path, _NodeChunks(client, progress, _size_of(path)))


def download(client: Client, root: bytes, path: Path, progress: Progress = lambda done, total: None) -> None:
    """Write the directory `root` of the node to `path`, which must be new or empty (see `check_out`).

    Raises:
        DirectoryError: it cannot be written, or the node no longer holds it; nothing of it is left.
        CallFailed, NotRunning: as `Client.call`.
    """
    check_out(path)
    try:
        total = read_root(client.call_raw(files.GET, root)).size
    except DecodeError as error:
        raise DirectoryError(f"{root.hex()} is no directory: {error.detail}") from error
    unpack(root, _NodeChunks(client, progress, total), path)


def check_out(path: Path) -> None:
    """Raise DirectoryError unless `path` can take a result: a new or an empty directory. Nothing is ever overwritten.

    Called before a task is sent, too: nobody should learn this after hours of work.
    """
    try:
        if path.exists() and any(path.iterdir()):
            raise DirectoryError(f"{path} is not empty: name a new directory, or empty it")
    except OSError as error:
        raise DirectoryError(f"{path}: {error.strerror or error}") from error


class _NodeChunks:
    """The node's chunk store, through its control socket."""

    def __init__(self, client: Client, progress: Progress, total: int) -> None:
        self._client = client
        self._progress = progress
        self._total = total
        self._done = 0
        self._waiting: dict[bytes, bytes] = {}

    def put(self, chunk: bytes) -> bytes:
        """Send it soon, unless the node has it."""
        name = sha256(chunk).digest()
        self._waiting[name] = chunk
        if len(self._waiting) >= TOGETHER:
            self._send()
        return name

    def settle(self) -> None:
        """Return once the node holds everything durably."""
        self._send()
        self._client.call_raw(files.MISSING, b"")
        self._count(self._total)

    def get(self, name: bytes) -> bytes:
        """Fetch it from the node."""
        chunk = self._client.call_raw(files.GET, name)
        self._count(len(chunk))
        return chunk

    def _send(self) -> None:
        missing = set(hashes_of(self._client.call_raw(files.MISSING, b"".join(self._waiting))))
        for name, chunk in self._waiting.items():
            if name in missing:
                self._client.call_raw(files.PUT, chunk)
            self._count(len(chunk))
        self._waiting.clear()

    def _count(self, size: int) -> None:
        self._done = min(self._total, self._done + size)  # the manifest is no part of it
        self._progress(self._done, self._total)


def _size_of(path: Path) -> int:
    """Bytes of all files in the directory, for the progress alone: what cannot be read is told by `pack`."""
    size = 0
    for folder, _, names in os.walk(path):
        for name in names:
            with suppress(OSError):
                found = os.lstat(os.path.join(folder, name))
                size += found.st_size if stat.S_ISREG(found.st_mode) else 0
    return size
