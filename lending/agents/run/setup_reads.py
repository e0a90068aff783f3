"""Uses inotify to observe which repository files a setup opens, since the setup's result depends on those files.

Access times cannot be used for this: most file systems do not maintain access times, and resetting the times would
make every file look changed.
"""

from __future__ import annotations

import ctypes
import os
import struct
import sys
from collections import defaultdict
from collections.abc import Collection, Iterable
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

import trio

from lending.agents.run.setup_files import digests

GATHER_S = 0.05  # the interval between reads of the kernel's queue, which holds 16,384 events

_OPEN, _OVERFLOW, _ONLY_DIRECTORY, _NO_LINK, _IS_DIRECTORY = 0x20, 0x4000, 0x1000000, 0x2000000, 0x40000000
_EVENT = struct.Struct("iIII")  # watch, mask, cookie, and the length of the name that follows


class Reads:
    """Watches `paths` under the directory `top`, and records which are opened.

    Call `end` to stop. The constructor blocks.

    A path that cannot be watched is assumed to have been opened.
    """

    def __init__(self, top: Path, paths: Collection[bytes]) -> None:
        self._paths, self._opened = paths, set[bytes]()
        self._directories: dict[int, bytes] = {}
        libc = ctypes.CDLL(None)
        self._queue: int = libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC) if sys.platform == "linux" else -1
        for directory, inside in _by_directory(paths).items():
            place, mask = os.fsencode(top / os.fsdecode(directory)), _OPEN | _ONLY_DIRECTORY | _NO_LINK
            if self._queue >= 0 and (watch := libc.inotify_add_watch(self._queue, place, mask)) >= 0:
                self._directories[watch] = directory
            else:
                self._opened |= inside

    async def follow(self) -> None:
        """Keep draining the kernel's event queue, until cancelled."""
        while self._queue >= 0:
            await trio.lowlevel.wait_readable(self._queue)
            self._read()
            await trio.sleep(GATHER_S)

    def end(self) -> set[bytes]:
        """Stop watching, and return the paths that were opened.

        If every file in a directory was opened, the result also includes that directory, with a trailing slash.
        """
        if self._queue >= 0:
            self._read()
            os.close(self._queue)
        whole = (name for name, inside in _by_directory(self._paths).items() if name and inside <= self._opened)
        tags = [b".git/refs/tags/"] * any(path.startswith(b".git/refs/") for path in self._opened)  # `git describe`
        return self._opened.union(whole, tags)

    def _read(self) -> None:
        with suppress(BlockingIOError):
            events, at = os.read(self._queue, 8 << 20), 0  # enough for a full queue
            while at < len(events):
                watch, mask, _, size = _EVENT.unpack_from(events, at)
                at += _EVENT.size + size
                path = self._directories.get(watch, b"") + events[at - size : at].rstrip(b"\0")
                if mask & _OVERFLOW:
                    self._opened.update(self._paths)
                elif path in self._paths and not mask & _IS_DIRECTORY:
                    self._opened.add(path)


def state_of(top: Path, read: Collection[bytes], paths: Iterable[bytes]) -> dict[bytes, bytes]:
    """Return a hash for each path in `read`. This blocks.

    For a file, the hash is computed from its contents. For a directory (a path with a trailing slash), it is computed
    from the names of all `paths` under that directory.
    """
    below = {name: sha256() for name in read if name.endswith(b"/")}
    for path in sorted(paths) if below else ():
        directory = path
        while directory := os.path.dirname(directory):
            if names := below.get(directory + b"/"):
                names.update(path + b"\0")
    files = dict(digests(top, (path for path in read if path not in below)))
    return {path: below[path].digest() if path in below else files.get(path, b"") for path in read}


def _by_directory(paths: Iterable[bytes]) -> dict[bytes, set[bytes]]:
    found = defaultdict(set)
    for path in paths:
        found[path[: path.rfind(b"/") + 1]].add(path)
    return found
