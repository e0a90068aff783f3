"""Prevent a node from mixing versions when `git pull` or pip replaces zenmesh's files while it is running.

A node imports some modules lazily and starts child processes from its own files. Once the node has called `watch()`,
a change to the files makes it impossible to import a changed module or to start a new child process. Other processes
never call `watch` and are unaffected.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from importlib.machinery import PathFinder
from types import ModuleType

from zenmesh.errors import Unavailable

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
PACKAGES = ("bootstrap", "chaos", "consensus", "crdt", "frontends", "lending", "mesh", "wire", "zenmesh")
RESTART = "zenmesh's files have changed since the node started: restart the node"


class FilesChanged(Unavailable):
    """The node would have to load a file from a different version of zenmesh."""

    def __init__(self) -> None:
        super().__init__(RESTART)


class _Watch:
    """Stores fingerprints of the source files as they were at startup.

    It is installed as an import finder whose only job is to block the import of files that have changed.
    """

    def __init__(self) -> None:
        self.stamps = frozenset(_stamps())
        self.changed = False
        self._directories = [directory for directory, _ in _walk()]
        self._directory_stamps: list[int] = []

    def look(self) -> None:
        self.changed = self.changed or frozenset(_stamps()) != self.stamps

    def glance(self) -> None:
        before, self._directory_stamps = self._directory_stamps, list(map(_stamp, self._directories))
        if before != self._directory_stamps:
            self.look()

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> None:
        if name.partition(".")[0] not in PACKAGES:
            return
        spec = PathFinder.find_spec(name, path)
        if spec is not None and spec.origin is not None and _stamp(spec.origin) in self.stamps:
            return
        self.look()
        if self.changed:
            raise FilesChanged


_watch: _Watch | None = None


def watch() -> None:
    """Record the current state of the source files, and refuse to load any that change later."""
    global _watch
    _watch = _Watch()
    sys.meta_path.insert(0, _watch)


def look() -> bool:
    """Compare all source files with their recorded fingerprints, and return True if a change has been detected.

    The scan takes about 20 ms.
    """
    if _watch is not None:
        _watch.look()
    return have_changed()


def glance() -> None:
    """Check whether the source files have changed, skipping the full scan when possible.

    The full scan, `look()`, runs only if a package directory has been modified. This detects every upgrade, because
    git, pip and uv replace a file by creating a new one, and that modifies the parent directory.
    """
    if _watch is not None:
        _watch.glance()


def have_changed() -> bool:
    """Return True if an earlier check has detected a change to the source files."""
    return _watch is not None and _watch.changed


def _walk() -> Iterator[tuple[str, list[str]]]:
    for package in PACKAGES:
        for directory, directories, names in os.walk(os.path.join(ROOT, package)):
            directories[:] = [name for name in directories if name != "__pycache__"]
            yield directory, names


def _stamps() -> Iterator[int]:
    for directory, names in _walk():
        modules = (name for name in names if name.endswith(".py") and name[:-3].isidentifier())
        yield from (_stamp(os.path.join(directory, name)) for name in modules)


def _stamp(path: str) -> int:
    with suppress(OSError):
        facts = os.stat(path)
        return hash((os.path.basename(path), facts.st_size, facts.st_mtime_ns))
    return 0
