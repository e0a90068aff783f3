"""Caches conversation workspaces between turns, and the results of setup commands.

    OWNER/NAME/task/   the files of the repository that git ignores
    OWNER/NAME/home/   what was installed into the agent's home
    OWNER/NAME/about   see `EntryInfo`

OWNER identifies one borrower in one pool. Every key begins with it, so nothing leaks to another borrower.

A turn moves its workspace out of the cache and back, so starting it costs only a few renames. A setup result is
copied for each task. One spare copy is prepared in the background for the next task.
"""

from __future__ import annotations

import logging
import os
import subprocess
from contextlib import suppress
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

import msgspec
import trio

from lending.common.threads import in_thread
from lending.protocol.messages.task_messages import CONVERSATION_S
from lending.workspaces.cache import Cache, Entry, Limit, size_of
from lending.workspaces.trash import Trash
from wire.errors import ZenmeshError
from zenmesh.common.structs import prepare

_LOGGER = logging.getLogger("zenmesh.agents")

MAX_ENTRIES = 200  # per owner
_SPARE = ".spare"


class Key(NamedTuple):
    """Identifies a cache entry."""

    owner: str
    name: str

    @staticmethod
    def of(borrower: str, type_: str, *name: object) -> Key:
        """Return a cache key. `name` distinguishes entries that belong to the same borrower and pool."""
        return Key(f"{type_}.{borrower}", sha256(msgspec.msgpack.encode(name)).hexdigest()[:32])

    @property
    def spare(self) -> Key:
        return Key(self.owner, self.name + _SPARE)


class EntryInfo(msgspec.Struct):
    """The metadata that is stored with a cache entry, for the next task that uses it."""

    setup: str = ""  # identifies the setup that has run in this workspace
    made: list[bytes] = []  # the paths that the setup created and git does not ignore
    pages: list[bytes] = []  # the manifest pages of the last turn's files
    changed: list[bytes] = []  # the files that the last turn changed
    state: bytes | None = None  # the root of the agent's history after the last turn
    setup_after: str = ""  # the setup's key after it finished, which differs if it edited its own lock file
    inputs: dict[bytes, bytes] = {}  # the hashes of the setup's input files after it finished
    directories: list[bytes] = []  # the directories that the setup created and that contain no files visible to git
    result: dict[bytes, bytes] = {}  # the fingerprints of the setup's other files (`run/local_files.py`)
    of_check: dict[bytes, bytes] = {}  # the fingerprints of the ignored files that the last check created
    owner: str = ""  # the `RunTask.owner` of the run that created the entry; empty if unknown
    times: dict[bytes, int] = {}  # when each file's content last changed here, in ns
    changes: bytes | None = None  # the root of the last turn's changes
    reads: dict[bytes, bytes] = {}  # the hashes of the files that the setup opened besides its `inputs`
    git: dict[bytes, tuple[int, bytes]] = {}  # the git settings and hooks that the setup wrote (`run/setup_git.py`)
    is_doubtful: bool = False  # a download failed during the setup, so the next turn reruns the setup


class _Workspace(Entry):
    kept_s = CONVERSATION_S

    def owner(self) -> str:
        return (_read_about(self.path) or EntryInfo()).owner

    def limit(self) -> Limit:
        return Limit(self.path.parent, MAX_ENTRIES)


class _Spare(_Workspace):
    rank = 1


class KeptWorkspaces:
    """The cached workspaces and setup results under `directory`. Disk errors are ignored."""

    def __init__(self, directory: Path, trash: Trash, cache: Cache) -> None:
        self._directory = directory
        self._trash = trash
        self._cache = cache
        self._in_background = trio.Lock()

    def load(self) -> None:
        """Load the entries saved before the node restarted. This blocks."""
        with suppress(OSError, ZenmeshError):
            self._trash.take(self._directory / ".partial")
            for path in self._directory.glob("*/*"):
                entry = self._new_entry(Key(path.parent.name, path.name))
                entry.used = path.stat().st_mtime
                self._cache.add(entry)

    def keep(self, key: Key, directory: Path, about: EntryInfo, size: int | None = None) -> None:
        """Move `directory`, which contains `task` and `home`, into the cache. This is fast."""
        with suppress(OSError, ZenmeshError):
            (directory / "about").write_bytes(msgspec.msgpack.encode(about))
            self._cache.put(self._new_entry(key, size), directory)

    def take(self, key: Key, target: Path) -> EntryInfo | None:
        """Move an entry to `target`, and return its metadata, or None if it does not exist. This is fast."""
        return _read_about(target) if self._cache.take(self._path(key), target) else None

    async def keep_copy(self, key: Key, directory: Path, about: EntryInfo) -> bool:
        """Copy `directory` into the cache. Return False if the copy fails or does not fit.

        The directory must not be modified while it is being copied.
        """
        size = await in_thread(size_of, directory)
        if (copy := await self._copy(key, directory, size)) is not None:
            if (outdated := self._cache.get(self._path(key.spare))) is not None:
                self._cache.drop(outdated)
            self.keep(key, copy, about, size)
            self._cache.later(partial(self._make_spare_ahead, key))
        return copy is not None

    async def take_copy(self, key: Key, target: Path) -> EntryInfo | None:
        """Copy an entry to `target`, and return its metadata, or None if it does not exist."""
        if self._cache.get(self._path(key)) is None:
            return None
        await self._make_spare(key)
        about = self.take(key.spare, target)
        if (entry := self._cache.get(self._path(key))) is not None:
            self._cache.touch(entry)
            self._cache.later(partial(self._make_spare_ahead, key))
        return about

    async def _make_spare_ahead(self, key: Key) -> None:
        async with self._in_background:
            await self._make_spare(key)

    async def _make_spare(self, key: Key) -> None:
        cache = self._cache
        if (entry := cache.get(self._path(key))) is None:
            return
        async with cache.using(entry) as is_here:
            if not is_here or cache.get(self._path(key.spare)) is not None:
                return
            copy = await self._copy(key, entry.path, await cache.measure(entry))
            with suppress(OSError, ZenmeshError):
                if copy is not None and cache.get(entry.path) is entry:  # else it was replaced during the copy
                    cache.put(self._new_entry(key.spare, entry.size), copy)
                elif copy is not None:
                    self._trash.take(copy)

    async def _copy(self, key: Key, source: Path, size: int) -> Path | None:
        """Copy `source` to a temporary directory and return its path, or None if the copy fails or does not fit.

        `cp -a` preserves modes, timestamps, hard links and sparse files, and does not follow symlinks. It makes
        copy-on-write clones when it can.
        """
        copy = self._directory / ".partial" / os.urandom(8).hex()
        try:
            copy.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            quota = self._cache.quota(key.owner.rpartition(".")[0])
            if size >= min(quota, self._cache.free() // 2):  # a full disk ends all tasks
                return None
            await trio.run_process(["cp", "-a", "--", source, copy], capture_stderr=True)
        except (OSError, subprocess.CalledProcessError) as error:
            _LOGGER.warning("failed to copy a setup result: %s", error)
            with suppress(OSError, ZenmeshError):
                await in_thread(self._trash.take, copy)
            return None
        return copy

    def _new_entry(self, key: Key, size: int | None = None) -> Entry:
        type_, _, borrower = key.owner.rpartition(".")
        kind = _Spare if key.name.endswith(_SPARE) else _Workspace
        return kind(path=self._path(key), type=type_, borrower=borrower, size=size)

    def _path(self, key: Key) -> Path:
        return self._directory / key.owner / key.name


def _read_about(directory: Path) -> EntryInfo | None:
    with suppress(OSError, msgspec.DecodeError):
        return msgspec.msgpack.decode((directory / "about").read_bytes(), type=EntryInfo)
    return None


prepare(EntryInfo)
