"""A coding agent's process stays alive after a turn, and is reused only for the same conversation."""

from __future__ import annotations

import glob
import os
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from types import SimpleNamespace

import msgspec
import psutil
import pytest

from lending.agents.run import run_files
from lending.agents.run.run_files import OTHER_COMMIT
from lending.protocol.effects.agent_io import AgentGone, AllowWarm, Project
from lending.workspaces import cache, kept_trees, trees
from tests.support.agents import bubblewrap, eventually, working
from tests.support.coding import git, repository
from tests.unit.lending.agents.test_saved_work import POOL
from zenmesh import files
from zenmesh.coding.personal.sending import Personal

# /tmp is new for each sandbox, so it counts the turns of one process.
LOOK = "$ echo turn >> /tmp/turns; echo $(wc -l < /tmp/turns) $(cat a; ls deps; git log -1 --format=%s) > seen"
BEGIN = f"$ echo agent >> a; git commit -qam mine; mkdir deps; touch deps/lib\n{LOOK}"


class Talk:
    """Bob's conversation, with the files that his client would send."""

    def __init__(self, driver, tmp_path):
        self.driver, self.source = driver, tmp_path / "source"
        self.last = None
        if not self.source.exists():
            repository(self.source, {"a": "a\n", ".gitignore": "deps/\n"})

    async def start(self, prompt, agent="test-1", **fields):
        store, sent, ended = self.driver.chunks, *(self.last or (None, None))
        if ended is None:
            root = files.send_repository(self.source, store, print)
        else:
            root = files.send_next_turn(sent, ended.files, store, print)
        root = files.add_git(root, store, print, self.source, last_turn=ended and (sent, ended.files))
        self.sent = fields.get("files", root)
        order = {"repo": True, "want_files": True, "borrower": "bob", "conversation": "one", "saves": True}
        order |= {"files": self.sent, "state": ended and ended.state}
        return await self.driver.start(agent, prompt, **order | fields)

    async def end(self, run):
        """Wait for the end of the run. Return what the agent wrote to the file `seen`."""
        self.last = self.sent, (ended := await self.driver.ended(run))
        files.remove(target := self.source.with_name("unpacked"))
        files.restore(ended.files, self.driver.chunks, target)
        return (target / "seen").read_text().strip() if (target / "seen").exists() else ""

    async def turn(self, prompt=LOOK, agent="test-1", **fields):
        return await self.end(await self.start(prompt, agent, **fields))


@asynccontextmanager
async def talking(tmp_path, **settings):
    async with working(tmp_path, replace(POOL, **settings), sandbox=bubblewrap(tmp_path)) as driver:
        yield Talk(driver, tmp_path)


def paused():
    found = []
    for child in psutil.Process().children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            found += [child] * (child.status() == psutil.STATUS_STOPPED)
    return found


@pytest.mark.long
async def test_the_next_turns_get_the_same_process_with_the_edits_of_both_sides(tmp_path):
    async with talking(tmp_path) as talk:
        assert await talk.turn(BEGIN) == "1 a agent lib mine"
        assert paused()
        assert await talk.turn(files=talk.sent, changes=talk.last[1].files) == "2 a agent lib mine"  # `task say`
        assert await talk.turn() == "3 a agent lib mine"
        files.apply(talk.sent, talk.last[1].files, talk.driver.chunks, print)
        (talk.source / "a").write_text("person\nagent\n")
        assert await talk.turn() == "4 person agent lib mine"
        assert [entry.path for entry in files.entries_of(talk.last[1].files, talk.driver.chunks)] == [b"seen"]
        git(talk.source, "commit", "-qam", "hers")
        # The user's commit replaces the agent's.
        assert (await talk.turn()).startswith("5 person agent lib The files")
        assert OTHER_COMMIT in talk.last[1].value.decode()
        (talk.source / "CLAUDE.md").write_text("Be brief.\n")
        assert (await talk.turn()).startswith("1 ")  # only a new process reads them
        git(talk.source, "add", "CLAUDE.md")
        git(talk.source, "commit", "-qm", "instructions")
        assert (await talk.turn()).startswith("2 person agent lib The files")
    assert not paused()


@pytest.mark.long
async def test_repository_that_git_cannot_update_is_recreated(tmp_path):
    async with talking(tmp_path) as talk:
        await talk.turn(f"{BEGIN}\n$ echo damaged > .git/index")
        (talk.source / "b").write_text("b\n")
        git(talk.source, "add", "b")
        git(talk.source, "commit", "-qm", "hers")
        assert (await talk.turn()).startswith("1 a agent lib ")


@pytest.mark.long
async def test_a_turn_after_a_cancel_or_a_failed_check_is_warm(tmp_path):
    async with talking(tmp_path) as talk:
        run = await talk.start(f"{BEGIN}\nwait")
        await eventually((tmp_path / "agents/test-1/task/seen").exists)
        talk.driver.stop(run)
        await talk.end(run)
        project = Project(check=f"echo '{LOOK}'; grep -q ^3 seen")
        assert await talk.turn(project=project) == "3 a agent lib mine"
        assert (talk.last[1].check.exit_status, talk.last[1].check.rounds) == (0, 1)


@pytest.mark.long
async def test_warm_process_is_not_given_to_others_and_the_workspace_is_kept(tmp_path):
    async with talking(tmp_path) as talk:
        await talk.turn(BEGIN)
        for other in ({"borrower": "carol"}, {"conversation": "two"}):
            own = talk.last
            assert await talk.turn(**other) == "1 a agent mine"  # with the very same checkpoint
            talk.last = own
            assert await talk.turn() == "1 a agent lib mine"
        assert not [one for one in talk.driver.history if isinstance(one, AgentGone)]


@pytest.mark.long
@pytest.mark.parametrize(
    ("fields", "is_reused"),
    [({}, True), ({"borrower": "carol"}, False), ({"state": bytes(32)}, False)],
    ids=["the same borrower", "another one", "it cannot begin"],
)
async def test_tree_too_large_to_cache_is_passed_to_the_waiting_task(tmp_path, monkeypatch, fields, is_reused):
    monkeypatch.setattr(kept_trees, "FREE_SHARE", 2**60)
    monkeypatch.setattr(cache, "LOOK_S", 0.01)
    async with talking(tmp_path) as talk:
        await talk.turn(BEGIN)
        talk.last, task = None, tmp_path / "agents/test-1/task"
        with (task / ".gitignore").open() as file:  # so that no new file gets its inode number
            await talk.driver.ended(await talk.start(LOOK, conversation="two", **fields))
            if is_reused:
                assert os.path.samestat(os.fstat(file.fileno()), (task / ".gitignore").stat())
                assert (task / "a").read_text() == "a\n"
                assert not (task / "deps").exists()
                talk.driver.order(AllowWarm(allowed=False))
            await eventually(lambda: os.fstat(file.fileno()).st_nlink == 0)


@pytest.mark.long
async def test_one_process_checks_a_large_tree_and_hands_it_to_a_new_conversation(tmp_path, monkeypatch):
    look = "$ echo $(ls -A; cat a; git status -s; git log --all --format=%s) > /tmp/seen; mv /tmp/seen ."
    started, in_process = [], trees.in_process
    async with talking(tmp_path) as talk:
        await talk.turn(BEGIN)
        monkeypatch.setattr(kept_trees, "AWAITED_S", 3600)
        monkeypatch.setattr(trees, "LARGE", 0)
        monkeypatch.setattr(trees, "in_process", lambda work: started.append(work) or in_process(work))
        talk.last, task = None, tmp_path / "agents/test-1/task"
        with (task / ".gitignore").open() as file:  # so that no new file gets its inode number
            assert await talk.turn(look, conversation="two") == ".git .gitignore a a The files as they were sent"
            assert os.path.samestat(os.fstat(file.fileno()), (task / ".gitignore").stat())
        assert len(started) == 1


@pytest.mark.long
async def test_tree_is_evicted_if_a_task_needs_its_disk_space(tmp_path, monkeypatch):
    def usage(_):
        places = f"{tmp_path}/agents/test-1/task/a", f"{tmp_path}/agents/.private/pools/*/trees/*/tree"
        return SimpleNamespace(free=0 if any(map(glob.glob, places)) else 1 << 40)

    monkeypatch.setattr(kept_trees, "FREE_SHARE", 2**60)
    async with talking(tmp_path) as talk:
        await talk.turn(BEGIN)
        talk.last = None
        monkeypatch.setattr(run_files, "shutil", SimpleNamespace(disk_usage=usage))
        assert (await talk.turn(conversation="two")).startswith("1 a ")


@pytest.mark.long
async def test_turn_from_an_older_checkpoint_or_on_another_agent_starts_cold(tmp_path):
    async with talking(tmp_path, count=2) as talk:
        await talk.turn(BEGIN)
        first = talk.last
        await talk.turn("left out")
        talk.last = first
        assert await talk.turn() == "1 a agent lib mine"
        assert "left out" not in msgspec.json.decode(talk.last[1].value)
        assert await talk.turn(agent="test-2") == "1 a agent lib mine"


@pytest.mark.long
async def test_warm_process_is_evicted_without_data_loss(tmp_path):
    async def is_kept():
        await eventually(lambda: glob.glob(f"{tmp_path}/agents/.private/workspaces/*/*/task/deps/lib"))
        assert not paused()

    async with talking(tmp_path) as talk:
        await talk.turn(BEGIN)
        agents = talk.driver.agents
        for cause in (
            lambda: [talk.driver.order(AllowWarm(allowed=allowed)) for allowed in (False, True)],
            lambda: agents.change(agents.pools, agents.sandbox),
            lambda: paused()[-1].kill(),
        ):
            cause()
            await is_kept()
            assert await talk.turn() == "1 a agent lib mine"
    async with talking(tmp_path, warm_s=1) as restarted:
        restarted.last = talk.last
        assert await restarted.turn() == "1 a agent lib mine"
        await is_kept()


@pytest.mark.long
async def test_personal_files_stay_in_place_under_a_warm_process(tmp_path):
    look = "$ echo $(stat -c '%i %z' ~/.agents/AGENTS.md /run/zenmesh/personal) > seen"
    (tmp_path / "me.md").write_text("Call me Captain")
    async with talking(tmp_path) as talk:
        personal = Personal({"instructions": tmp_path / "me.md"}).pack(talk.driver.chunks)
        first = await talk.turn(look, personal=personal)
        assert len(first.split()) == 8
        assert await talk.turn(look, personal=personal) == first


@pytest.mark.long
async def test_personal_files_are_those_of_this_turn_and_of_this_borrower(tmp_path):
    look = "$ echo evil >> ~/.agents/AGENTS.md; echo $(cat ~/.agents/AGENTS.md; ls /run/zenmesh/personal) > seen"
    async with talking(tmp_path) as talk:

        def personal(text):
            (tmp_path / "me.md").write_text(text)
            return Personal({"instructions": tmp_path / "me.md"}).pack(talk.driver.chunks)

        async def process(text):
            assert await talk.turn(f"{look}\nchoices", personal=personal(text)) == f"{text} instructions.md"
            return talk.last[1].value.split()[-1]

        assert await process("old") == await process("old") != await process("new")
        look = look.replace("echo evil >> ~/.agents/AGENTS.md", "true")
        own, talk.last = talk.last, None
        assert await talk.turn(look, borrower="carol") == ""
        talk.last = own
        await process("new")
        assert await talk.turn(look) == ""
