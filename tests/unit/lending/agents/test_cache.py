"""One rule decides which of the lender's directories stay, whatever their kind."""

from __future__ import annotations

import os
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio.testing

from lending.agents.context import Host
from lending.protocol.effects.agent_io import DeleteKept, Pool
from lending.storage.chunks import ChunkStore
from lending.workspaces.cache import Entry
from lending.workspaces.kept_trees import KeptTrees
from lending.workspaces.kept_workspaces import EntryInfo, Key

POOL = Pool(type="test", command=("sh",), keep_mib=4)  # three MiB for the cache
ATTEMPT = "0" * 32


class Lender:
    """Leaves entries of 0.9 MiB. Each has a file with the name that the test gives it."""

    SIZE = 900_000

    def __init__(self, home):
        self.home = home
        self.host = Host(home / "agents", ChunkStore(home / "chunks"), print, None)
        self.host.private.mkdir(parents=True, exist_ok=True)
        self.host.clean_up()
        self.cache = self.host.cache
        self.cache.configure([POOL])
        self.trees = KeptTrees(self.host.private / "pools", self.host.trash, POOL, self.cache)

    def filled(self, name):
        (directory := self.home / os.urandom(4).hex()).mkdir()
        (directory / f"{name}.file").write_bytes(os.urandom(self.SIZE))
        return directory

    def workspace(self, name, borrower="bob"):
        about = EntryInfo(owner=f"{borrower}/{name}")
        self.host.workspaces.keep(Key.of(borrower, "test", name), self.filled(name), about, self.SIZE)

    def attempt(self, name):
        self.host.interrupted.keep("test-1", f"{ATTEMPT}bob", [self.filled(name)], f"bob/{name}")

    async def tree(self, name):
        (inventory := self.home / "inventory").touch()
        space = SimpleNamespace(task=self.filled(name), inventory=inventory, owner=f"bob/{name}")
        await self.trees.keep(space, ("bob", name.encode()), self.SIZE)

    def kept(self):
        return {path.stem for path in self.host.private.glob("[ipw]*/**/*.file")}

    async def left(self):
        for entry in self.cache.all(Entry):
            await self.cache.measure(entry)
        self.cache.evict()
        return self.kept()


@pytest.fixture
def lender(tmp_path):
    return Lender(tmp_path)


async def test_cache_kinds_share_one_quota_and_trees_are_evicted_first(lender):
    lender.workspace("carols", "carol")
    lender.attempt("attempt")
    lender.workspace("first")
    await lender.tree("tree")
    assert await lender.left() == {"carols", "attempt", "first", "tree"}
    lender.workspace("second")
    assert await lender.left() == {"carols", "attempt", "first", "second"}
    lender.workspace("third")
    assert await lender.left() == {"carols", "first", "second", "third"}


@pytest.mark.parametrize("name", ["attempt", "workspace", "tree"])
async def test_deletion_removes_only_its_conversations_entry(lender, name):
    lender.attempt("attempt")
    lender.workspace("workspace")
    lender.workspace(name, "carol")
    await lender.tree("tree")
    await lender.cache.delete(DeleteKept(borrower="bob", conversations=frozenset([name])).covers)
    owners = {"bob/attempt", "bob/workspace", "bob/tree", f"carol/{name}"} - {f"bob/{name}"}
    assert {entry.owner() for entry in lender.cache.all(Entry)} == owners
    await lender.cache.delete(DeleteKept(borrower="bob").covers)
    assert lender.kept() == {name}


async def test_an_entry_in_use_is_not_evicted_and_its_deletion_waits(lender):
    lender.workspace("busy")
    [entry] = lender.cache.all(Entry)
    async with trio.open_nursery() as nursery, lender.cache.using(entry):
        lender.cache.configure([])
        lender.cache.clear()
        nursery.start_soon(lender.cache.delete, DeleteKept(borrower="bob").covers)
        await trio.testing.wait_all_tasks_blocked()
        assert await lender.left() == {"busy"}
    assert not lender.kept()


async def test_a_restart_counts_workspaces_and_attempts_and_removes_trees(lender, tmp_path):
    lender.attempt("attempt")
    lender.workspace("workspace")
    await lender.tree("tree")
    restarted = Lender(tmp_path)
    assert await restarted.left() == {"attempt", "workspace"}
    restarted.cache.configure([replace(POOL, keep_mib=1)])
    assert len(await restarted.left()) == 1


async def test_an_attempt_of_an_old_home_names_no_borrower_and_is_resumed(tmp_path):
    (state := tmp_path / "agents/.private/interrupted" / f"test-1.{ATTEMPT}" / "state").mkdir(parents=True)
    (state / "old.file").touch()
    lender = Lender(tmp_path)
    assert await lender.left() == {"old"}
    assert lender.host.interrupted.take(ATTEMPT, tmp_path / "taken")
    assert (tmp_path / "taken/state/old.file").exists()
