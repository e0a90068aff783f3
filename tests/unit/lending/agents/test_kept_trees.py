"""A pool keeps the repository of an ended task only for the same borrower, and within its limits."""

from __future__ import annotations

import errno
import gc
import glob
import os
from dataclasses import replace
from pathlib import Path

import pytest

from lending.protocol.effects.agent_io import AgentReady, DeleteKept, ExpectRun, KeptDeleted, Mode
from lending.workspaces import cache, kept_trees, trees
from tests.support.agents import bubblewrap, eventually, shell, working
from tests.support.trees import MemoryChunks, named, write
from zenmesh import files
from zenmesh.files.lender.inventory import Inventory


def kept(home):
    return list(map(Path, glob.glob(f"{home}/agents/.private/pools/*/trees/*/tree")))


async def turn(driver, script="true", borrower="bob"):
    return await driver.printed(
        script, files=files.pack_file("a", b"sent", driver.chunks), repo=True, borrower=borrower
    )


@pytest.mark.long
@pytest.mark.parametrize("pool", [shell(closed=True), shell(Mode.LINES, runs_code=True, standby=1)])
@pytest.mark.parametrize("large", [trees.LARGE, 0], ids=["in the node", "in a side process"])
async def test_cached_files_are_reused_only_for_the_same_borrower(tmp_path, monkeypatch, pool, large):
    monkeypatch.setattr(trees, "LARGE", large)
    async with working(tmp_path, pool, sandbox=bubblewrap(tmp_path)) as driver:
        await turn(driver, "touch left")
        [tree] = kept(tmp_path)
        await eventually(lambda: not (tree / "left").exists())
        with (tree / "a").open() as file:  # so that no new file gets its inode number
            inode = str(os.fstat(file.fileno()).st_ino)
            assert await turn(driver, "stat -c %i a", "carol") != inode
            assert await turn(driver, "stat -c %i a; git status -s; echo more >> a") == inode
        assert await turn(driver, "cat *") == "sent"


async def expect(driver, tmp_path):
    """Announce a run, and store all chunks of its repository but the contents. Return its root and these."""
    write(tmp_path / "source", {"a": "sent", "lib/b": " too"})
    root = files.snapshot(tmp_path / "source", far := MemoryChunks(), pytest.fail)
    await driver.heard(AgentReady)
    driver.order(ExpectRun(agent="test-1", run="r", repository=root, borrower="bob", owner="bob/t"))
    contents = {entry.content for entry in files.entries_of(root, far)} - {b""}
    for name in far.chunks.keys() - contents:
        driver.chunks.put(far.get(name))
    await eventually(lambda: kept(tmp_path))
    return root, [far.get(name) for name in contents]


@pytest.mark.long
async def test_a_repository_is_written_while_its_chunks_arrive(tmp_path, monkeypatch):
    monkeypatch.setattr(trees, "LARGE", 0)
    async with working(tmp_path, shell(Mode.LINES, runs_code=True), sandbox=bubblewrap(tmp_path)) as driver:
        root, contents = await expect(driver, tmp_path)
        [tree] = kept(tmp_path)
        await eventually((tree / "a").exists)
        with (tree / "a").open() as file:
            list(map(driver.chunks.put, contents))
            script = "stat -c %i a; git status -s; git fsck --strict 2>&1; cat a lib/b"
            found = await driver.printed(script, files=root, repo=True, borrower="bob")
            assert found == f"{os.fstat(file.fileno()).st_ino}\nsent too"


@pytest.mark.long
@pytest.mark.parametrize("is_cancelled", [True, False], ids=["cancelled", "stalled"])
async def test_incomplete_repository_transfer_leaves_nothing_behind(tmp_path, monkeypatch, is_cancelled):
    monkeypatch.setattr(trees, "LARGE", 0)
    monkeypatch.setattr(kept_trees, "PATIENCE_S", 3600 if is_cancelled else 2)
    async with working(tmp_path, shell(Mode.LINES, runs_code=True), sandbox=bubblewrap(tmp_path)) as driver:
        root, contents = await expect(driver, tmp_path)
        if is_cancelled:
            driver.order(ExpectRun(agent="test-1", run="r", comes=False))
        await eventually(lambda: not kept(tmp_path))
        list(map(driver.chunks.put, contents))
        assert await driver.printed("cat a lib/b", files=root, repo=True, borrower="bob") == "sent too"


async def test_symlink_in_place_of_the_directory_is_not_followed(tmp_path):
    async with working(tmp_path, shell()) as driver:
        await turn(driver, f"touch left; cd ..; mv task '{tmp_path}/decoy'; ln -s '{tmp_path}/decoy' task")
        assert await turn(driver, "ls") == "a"
    assert sorted(os.listdir(tmp_path / "decoy")) == [".git", "a", "left"]


@pytest.mark.long
async def test_no_tree_is_kept_while_its_process_is_still_running(tmp_path):
    async with working(tmp_path, shell(Mode.LINES)) as driver:
        await turn(driver)
        assert not kept(tmp_path)


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("limit", "value", "left"), [("MAX_TREES", 1, 1), ("MAX_SIZE", 6000, 1), ("FREE_SHARE", 2**60, 0)]
)
async def test_cache_limits_are_enforced(tmp_path, monkeypatch, limit, value, left):
    monkeypatch.setattr(kept_trees, limit, value)
    async with working(tmp_path, shell()) as driver:
        for borrower in ("bob", "carol"):
            await turn(driver, borrower=borrower)
        await eventually(lambda: len(kept(tmp_path)) == left)


@pytest.mark.long
async def test_trees_count_towards_the_quota_of_their_borrower(tmp_path):
    async with working(tmp_path, replace(shell(), keep_mib=1)) as driver:
        for borrower, size in (("bob", 1 << 20), ("carol", 1 << 10)):
            sent = files.pack_file(borrower, bytes(size), driver.chunks)
            await driver.printed("true", files=sent, repo=True, borrower=borrower)
        assert [sorted(path.name for path in tree.glob("[bc]*")) for tree in kept(tmp_path)] == [["carol"]]


@pytest.mark.long
@pytest.mark.parametrize(
    ("conversations", "left"), [(frozenset("1"), ["bob-2", "carol-1"]), (None, ["carol-1"])], ids=["rm", "he leaves"]
)
async def test_trees_are_deleted_with_the_task_that_left_them(tmp_path, conversations, left):
    async with working(tmp_path, replace(shell(), count=3)) as driver:
        for agent, name in zip(driver.agents.pools[0].agents(), ("bob-1", "bob-2", "carol-1"), strict=True):
            borrower, conversation = name.split("-")
            sent = files.pack_file(name, b"sent", driver.chunks)
            wait = f"touch '{tmp_path}/{name}'; until [ $(ls '{tmp_path}' | grep -c -- -) = 3 ]; do sleep 0.01; done"
            order = {"files": sent, "repo": True, "borrower": borrower, "conversation": conversation}
            await driver.start(agent, input=wait.encode(), raw=True, **order)  # together: none takes a tree
        await eventually(lambda: len(kept(tmp_path)) == 3)
        done = False
        while not done:
            driver.order(DeleteKept(borrower="bob", conversations=conversations))
            done = (await driver.heard(KeptDeleted)).done
        assert sorted(path.name for path in named(tmp_path / "agents", "*-[12]")) == left


@pytest.mark.long
async def test_trees_are_removed_at_startup_and_on_expiry(tmp_path, monkeypatch):
    async with working(tmp_path, shell()) as driver:
        await turn(driver)
    assert kept(tmp_path)
    monkeypatch.setattr(kept_trees._Tree, "kept_s", 0.05)
    monkeypatch.setattr(cache, "LOOK_S", 0.01)
    async with working(tmp_path, shell()) as driver:
        await turn(driver)
        await eventually(lambda: not kept(tmp_path))


@pytest.mark.long
async def test_a_task_holds_no_inventory_in_memory(tmp_path, monkeypatch):
    def count():
        return sum(type(one) is Inventory for one in gc.get_objects())

    async def counting(*arguments):
        counts.append(count())
        await keep(*arguments)

    gc.collect()
    counts, keep = [count()], kept_trees.KeptTrees.keep
    monkeypatch.setattr(kept_trees.KeptTrees, "keep", counting)
    async with working(tmp_path, shell()) as driver:
        await turn(driver)
    before, at_its_end = counts
    assert at_its_end <= before


@pytest.mark.matrix
@pytest.mark.parametrize("fault", ["full", "damaged"])
async def test_tasks_work_without_an_inventory(tmp_path, monkeypatch, fault):
    def save(_, file):
        file.write_bytes(b"\x82")
        if fault == "full":
            raise OSError(errno.ENOSPC, "full")

    monkeypatch.setattr(Inventory, "save", save)
    async with working(tmp_path, shell()) as driver:
        for _ in range(2):
            assert await turn(driver, "cat *; echo more | tee left >> a") == "sent"
        await eventually(lambda: not kept(tmp_path))
