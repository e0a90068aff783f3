"""Caches the saved state of interrupted tasks, so that a task's next attempt on this node can resume from it.

    AGENT.ATTEMPT/state/  AGENT.ATTEMPT/out/  AGENT.ATTEMPT/owner

Each agent keeps at most one attempt, for an hour. `out` is kept along with `state`, because the state may record
that an output file has already been written.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

import msgspec

from lending.protocol.effects.agent_io import RunTask
from lending.workspaces.cache import Cache, Entry
from lending.workspaces.trash import Trash
from zenmesh.files.trees.disk import opened

_DIGITS = 32  # an attempt's name begins with a digest of this length, and ends with its borrower


def attempt_name(order: RunTask, type_: str, version: str) -> str:
    """Return the name under which an interrupted attempt is cached.

    Two attempts have the same name only if they have the same borrower, agent type, agent version and inputs.
    """
    work = order.key, order.input, order.raw, order.input_files, order.files, order.state
    digest = sha256(msgspec.msgpack.encode((order.borrower, type_, version, work))).hexdigest()[:_DIGITS]
    return f"{digest}{order.borrower}"


class _Attempt(Entry):
    kept_s = 3600

    def owner(self) -> str:
        with suppress(OSError):
            return (self.path / "owner").read_text()
        return ""


class Interrupted:
    """The saved state of interrupted attempts, stored under `directory`.

    The methods are thread-safe, and raise OSError and ZenmeshError.
    """

    def __init__(self, directory: Path, trash: Trash, cache: Cache | None = None) -> None:
        self._directory = directory
        self._trash = trash
        self._cache = cache or Cache(directory, trash)
        self._paths: dict[str, Path] = {}  # by attempt; the cache may have evicted some

    def load(self) -> None:
        """Load the attempts saved before the node restarted. This blocks."""
        for path in list(self._directory.glob("*")):
            entry = _new_entry(path)
            entry.used = path.stat().st_mtime
            self._cache.add(entry)
            if path.suffix == ".partial" or entry.has_expired():
                self._cache.drop(entry)
            else:
                self._paths[path.suffix[1:]] = path

    def keep(
        self,
        agent: str,
        attempt: str,
        directories: Iterable[Path],
        owner: str = "",
        name_of: Callable[[Path], str] = os.path.basename,
    ) -> None:
        """Save an interrupted attempt by moving the contents of the agent's `directories` into the cache.

        The entry is added atomically, so `take` never restores a partial attempt.
        """
        for entry in self._cache.all(_Attempt):
            if entry.path.stem == agent or entry.path.suffix == f".{attempt}":
                self._cache.drop(entry)
        for name, path in self._paths.copy().items():
            if self._cache.get(path) is None:
                self._paths.pop(name, None)
        partial = self._directory / f"{agent}.partial"
        try:
            for directory in directories:
                (partial / name_of(directory)).mkdir(parents=True)
                move_contents(directory, partial / name_of(directory))
            (partial / "owner").write_text(owner)  # after a crash, only the borrower is known
            self._cache.put(kept := _new_entry(partial.with_suffix(f".{attempt}")), partial)
            self._paths[attempt] = kept.path
        finally:
            self._trash.take(partial)

    def find(self, attempt: str) -> Path | None:
        """Return the directory of a saved attempt, or None. This is fast."""
        path = self._paths.get(attempt)
        return path if path is not None and self._cache.get(path) is not None else None

    def take(self, attempt: str, target: Path) -> bool:
        """Move a saved attempt's files to `target`. Return False if there are none. This is fast."""
        return (path := self.find(attempt)) is not None and self._cache.take(path, target)


def _new_entry(path: Path) -> _Attempt:
    return _Attempt(path=path, type=path.stem.rpartition("-")[0], borrower=path.suffix[1 + _DIGITS :])


def move_contents(source: Path, target: Path) -> None:
    """Move the contents of `source` into `target`.

    Symlinks are not followed, because a running agent may control either directory.
    """
    with opened(source) as old, opened(target) as new:
        for name in os.listdir(old):
            os.rename(name, name, src_dir_fd=old, dst_dir_fd=new)
