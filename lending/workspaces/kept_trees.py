"""Caches the repositories of finished tasks, so that the same borrower's next task can reuse the unchanged files.

    NAME/tree/       the task's directory
    NAME/unchecked   the tree's inventory from before the task
    NAME/inventory   the inventory after the check for modifications, with the untouched files marked
    NAME/trash/      the files that the check removed, if the next task ran the check itself
    arriving         a flag file; removing it stops writing a tree that is still downloading

A large repository that is new to this node is written as a cached tree while its chunks are downloading, so the task
only has to move the files into place.

A tree that is too large for the cache is still given to a task that is waiting for it, unless the disk is too full
for that task.

The list of valid trees is kept only in memory. No tree is reused after a crash, and the node removes all trees
when it starts.
"""

from __future__ import annotations

import logging
import os
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import msgspec
import trio

from lending.common.threads import in_thread
from lending.protocol.effects.agent_io import ExpectRun, Pool
from lending.storage.chunks import ChunkStore
from lending.workspaces.arriving import ArrivingChunks
from lending.workspaces.cache import Cache, Entry, Limit
from lending.workspaces.trash import Trash
from lending.workspaces.trees import check, still_to_come, write_ahead
from lending.workspaces.workspace import Workspace
from wire.errors import ZenmeshError

_LOGGER = logging.getLogger("zenmesh.agents")

PATIENCE_S = 10.0  # the timeout for one chunk; with a slower transfer, writing the tree early gains nothing
AWAITED_S = 0.5  # how long the background check waits if a task is about to take the tree and check it itself
MAX_TREES = 8  # per pool
MAX_SIZE = 8 << 30  # the maximum total size of a pool's trees, in bytes
FREE_SHARE = 10  # a pool's trees may use at most 1/10 of the free disk space

Key = tuple[str, bytes]  # the borrower's swarm, and `Root.origin`


@dataclass(eq=False, kw_only=True)
class _Tree(Entry):
    rank = 2
    kept_s = 3600

    key: Key | None  # None once a task has taken it
    left_by: str
    of_pool: Limit
    arriving: bytes | None = None  # the tree's root, while the tree is being written during its download
    is_awaited: Callable[[], bool] | None = None  # whether a task is about to take it

    def is_in_use(self) -> bool:
        return super().is_in_use() or (self.is_awaited is not None and self.is_awaited())

    def owner(self) -> str:
        return self.left_by

    def limit(self) -> Limit:
        return self.of_pool


class KeptTrees:
    """One pool's cached repository trees, stored under `directory`. Disk errors are ignored.

    `is_filtered` means that the pool's agents run under the seccomp filter (see `trees.check`).
    """

    def __init__(self, directory: Path, trash: Trash, pool: Pool, cache: Cache, is_filtered: bool = False) -> None:
        self._directory = directory
        self._trash = trash
        self._type, self.is_filtered = pool.type, is_filtered
        self._cache = cache
        self._limit = Limit(directory, MAX_TREES, min(MAX_SIZE, pool.disk_mib << 20 or MAX_SIZE), FREE_SHARE)
        self._in_background = trio.Lock()
        self._flag = directory / "arriving"
        self._expected: str | None = None  # the run whose repository is being written during its download

    async def keep(self, space: Workspace, key: Key, size: int, is_awaited: Callable[[], bool] | None = None) -> None:
        """Move a task's directory into the cache. All processes with access to it must have exited."""
        path = self._directory / os.urandom(8).hex()
        if not await in_thread(self._move_in, space, path):
            return
        tree = self._add(path, key, size, space.owner or "", is_awaited)
        self._cache.later(partial(self._check_ahead, tree))

    def expect(self, order: ExpectRun, store: ChunkStore) -> None:
        """Prepare for an expected run by writing its repository to disk while the download is still in progress.

        If `order` says that the run has been withdrawn, stop writing. Only one repository is written this way at a
        time.
        """
        with suppress(OSError):
            if not order.comes and self._expected == order.run:
                self._flag.unlink()
            elif order.comes and order.repository is not None and self._expected is None:
                self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
                self._flag.touch()
                self._expected = order.run
                self._cache.later(partial(self._write_ahead, order, order.repository, store))

    @asynccontextmanager
    async def take(self, key: Key, root: bytes | None = None) -> AsyncIterator[Path | None]:
        """Yield the path of the most recently cached repository tree for `key`, or None if there is none.

        The tree is removed from the cache when the block exits. A tree that is still being downloaded is considered
        only if its root chunk ID equals `root`.

        Do not use the tree's files directly, because the previous agent may have modified them. Pass the path to
        `trees.write`, which discards modified files.
        """
        own = (tree for tree in reversed(self._cache.all(_Tree)) if tree.path.parent == self._directory)
        if (tree := next((tree for tree in own if tree.key == key and tree.arriving in (None, root)), None)) is None:
            yield None
            return
        tree.key = None
        async with self._cache.using(tree) as is_here:
            try:
                yield tree.path if is_here else None
            finally:
                self._cache.drop(tree)

    async def clear(self) -> None:
        """Remove all trees."""
        await self._cache.remove(lambda entry: entry.path.parent == self._directory)

    def _add(
        self, path: Path, key: Key, size: int, owner: str, is_awaited: Callable[[], bool] | None = None
    ) -> _Tree:
        tree = _Tree(
            path=path, type=self._type, borrower=key[0], size=size, key=key, left_by=owner, of_pool=self._limit
        )
        tree.is_awaited = is_awaited
        self._cache.add(tree)
        self._cache.evict()  # evict now, because using the tree would defer its eviction
        return tree

    async def _write_ahead(self, order: ExpectRun, root: bytes, store: ChunkStore) -> None:
        chunks = ArrivingChunks(store, self._flag, PATIENCE_S)
        try:
            if (found := await in_thread(still_to_come, root, chunks)) is not None:
                origin, size = found
                tree = self._add(self._directory / os.urandom(8).hex(), (order.borrower, origin), size, order.owner)
                await self._fill(tree, root, chunks)
        except Exception as error:  # the run then writes its own tree, and reports any error
            _LOGGER.debug("failed to write a repository to disk while downloading it: %s", error)
        finally:
            self._expected = None

    async def _fill(self, tree: _Tree, root: bytes, chunks: ArrivingChunks) -> None:
        tree.arriving = root
        async with self._cache.using(tree) as fits:
            try:
                if fits:
                    await in_thread(write_ahead, root, chunks, tree.path)
            except BaseException:
                self._cache.drop(tree)
                raise
            finally:
                tree.arriving = None

    def _move_in(self, space: Workspace, path: Path) -> bool:
        with suppress(OSError):
            path.mkdir(mode=0o700, parents=True)
            space.inventory.rename(path / "unchecked")
            space.task.rename(path / "tree")
            return True
        with suppress(OSError, ZenmeshError):
            self._trash.take(path)
        return False

    async def _check_ahead(self, tree: _Tree) -> None:
        """Clean a cached repository tree in the background, by removing the files that the agent modified.

        If that fails, the whole tree is dropped from the cache.
        """
        if tree.is_awaited is not None:
            await trio.sleep(AWAITED_S)
        async with self._in_background, self._cache.using(tree) as is_here:
            try:
                if is_here:
                    await in_thread(check, tree.path, self._trash, self.is_filtered)
            except (OSError, ZenmeshError, msgspec.DecodeError) as error:
                _LOGGER.debug("not caching the repository of a finished task: %s", error)
                self._cache.drop(tree)
