"""Every attempt of a coding agent saves its changes and its history, and the next attempt resumes from them."""

from __future__ import annotations

import sys
from dataclasses import replace

import msgspec
import pytest

from lending.agents.run import mid_turn
from lending.agents.run.run_files import NEW_WORKSPACE, OTHER_WORKSPACE
from lending.protocol.effects.agent_io import AgentReady, DropRun, Mode, Pool, Project, RunEnded, RunSaved
from tests.support import small_acp_agent
from tests.support.agents import bubblewrap, eventually, working
from tests.support.coding import repository
from zenmesh import files

AGENT = small_acp_agent.__file__
POOL = Pool(type="test", mode=Mode.ACP, command=(sys.executable, "-I", "-S", AGENT), closed=True, readable=(AGENT,))
WORK = "$ echo half >> a; git rm -q b; git commit -qam halfway; echo more > c; mkdir deps; touch deps/begun\nwait"
LOOK = "$ echo $(cat a; ls; git log -1 --format=%s) > seen"


def order(driver, tmp_path, **fields):
    source = tmp_path / "source"
    if not source.exists():
        repository(source, {"a": "a\n", "b": "b\n", ".gitignore": "deps/\n"})
    root = files.add_git(files.send_repository(source, driver.chunks, print), driver.chunks, print, source)
    return dict(files=root, repo=True, want_files=True, borrower="bob", conversation="one", saves=True, **fields)


def contents(driver, root, tmp_path):
    files.remove(target := tmp_path / "unpacked")
    files.restore(root, driver.chunks, target)
    return {path.name: path.read_text().strip() for path in target.iterdir() if path.is_file()}


async def begun(driver, tmp_path, **fields):
    run = await driver.start("test-1", WORK, task="task", **order(driver, tmp_path, **fields))
    await eventually((tmp_path / "agents/test-1/task/deps/begun").exists)
    return run


async def go_on(driver, tmp_path, changes, state):
    """Run the next attempt from a checkpoint. Return what it saw in its files, and its agent's history."""
    run = await driver.start("test-1", LOOK, task="task", **order(driver, tmp_path, changes=changes, state=state))
    ended = await driver.ended(run)
    found = contents(driver, ended.files, tmp_path)
    assert (found["a"], found["c"], files.deleted(ended.files, driver.chunks)) == ("a\nhalf", "more", ["b"])
    return found["seen"], msgspec.json.decode(ended.value)


@pytest.mark.long
@pytest.mark.parametrize("end", ["stop", "abort", "time_out"])
async def test_terminated_attempt_leaves_a_checkpoint(tmp_path, end):
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        run = await begun(driver, tmp_path)
        getattr(driver.agents._agents["test-1"].run, end)(*["no room"] * (end == "abort"))
        ended = await driver.ended(run)
        seen, told = await go_on(driver, tmp_path, ended.files, ended.state)
    assert seen == ("a half a c halfway" if end == "abort" else "a half a c deps halfway")
    assert WORK in told
    assert "Continue with this request" in told
    assert (NEW_WORKSPACE in told) == (end == "abort")


@pytest.mark.long
async def test_work_of_a_stopped_node_is_reported_at_its_next_start(tmp_path):
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        run = await begun(driver, tmp_path)
    for _ in range(2):  # the node may stop again before the report is durable
        async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
            await driver.heard(AgentReady)
            [ended] = [one for one in driver.history if isinstance(one, RunEnded)]
            assert (ended.run, ended.lost, sorted(contents(driver, ended.files, tmp_path))) == (run, True, ["a", "c"])
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        seen, told = await go_on(driver, tmp_path, ended.files, ended.state)
    assert (seen, WORK in told) == ("a half a c deps halfway", True)


@pytest.mark.long
async def test_a_checkpoint_from_the_middle_of_a_turn_works_on_another_machine(tmp_path, monkeypatch):
    monkeypatch.setattr(mid_turn, "SAVE_S", 0.01)
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        await begun(driver, tmp_path, saves_meanwhile=True)
        saved = await driver.heard(RunSaved)
        while not (  # the history is packed first, so it may be older than the files
            "c" in contents(driver, saved.files, tmp_path)
            and WORK in contents(driver, saved.state, tmp_path).get("history", "")
        ):
            saved = await driver.heard(RunSaved)
    files.remove(tmp_path / "agents")
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        seen, told = await go_on(driver, tmp_path, saved.files, saved.state)
    assert (seen, WORK in told, NEW_WORKSPACE in told) == ("a half a c halfway", True, True)


@pytest.mark.long
@pytest.mark.parametrize(("rounds", "status", "tries"), [(0, 1, 0), (1, 1, 1), (3, 0, 2)])
async def test_failed_check_is_returned_to_the_agent_a_limited_number_of_times(tmp_path, rounds, status, tries):
    project = Project(check="echo '$ echo try >> tries'; test $(cat tries | wc -l) = 2", check_rounds=rounds)
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        ended = await driver.work("test-1", "$ touch tries", **order(driver, tmp_path, project=project))
        assert contents(driver, ended.files, tmp_path) == {"tries": "\n".join(["try"] * tries)}
    assert (ended.check.exit_status, ended.check.rounds, bool(ended.error)) == (status, tries, bool(status))
    told = msgspec.json.decode(ended.value)
    assert (told.count("failed with exit status 1"), "Continue with" in told) == (tries, False)


@pytest.mark.long
@pytest.mark.parametrize(
    ("check", "left"),
    [("mkdir out; cp work out; cp work a.out", "work"), ("test -e moved || mv work moved", "moved")],
)
async def test_files_built_by_a_check_do_not_count_as_changes(tmp_path, check, left):
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        ended = await driver.work(
            "test-1", "$ echo x > work", **order(driver, tmp_path, project=Project(check=check))
        )
        assert contents(driver, ended.files, tmp_path) == {left: "x"}


@pytest.mark.long
async def test_agent_is_told_of_a_setup_failure_in_a_later_turn(tmp_path):
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        first = await driver.work("test-1", "hello", **order(driver, tmp_path))
        project = Project(setup="echo '``` broken lock file'; false")
        told = await driver.result("test-1", "again", **order(driver, tmp_path, state=first.state, project=project))
    assert "````\n``` broken lock file\n````" in told


@pytest.mark.long
async def test_agent_is_told_if_its_workspace_changed_since_its_last_turn(tmp_path):
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        first = await driver.work("test-1", "one", **order(driver, tmp_path))
        second = await driver.work("test-1", "two", **order(driver, tmp_path, state=first.state))
        told = await driver.result("test-1", "three", **order(driver, tmp_path, state=first.state))
    assert (b"workspace" in second.value, OTHER_WORKSPACE in told) == (False, True)


@pytest.mark.long
async def test_setup_output_is_not_a_change_after_a_migration(tmp_path):
    project = Project(setup="mkdir env; touch env/python")
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        moved = await driver.freeze(run := await begun(driver, tmp_path, project=project))
        driver.order(DropRun(run=run))
        first = await driver.work("test-1", "go on", **order(driver, tmp_path, project=project, checkpoint=moved))
        fields = order(driver, tmp_path, project=project, state=first.state)
        second = await driver.work("test-1", "$ cp env/python seen", **fields)
        assert [entry.path for entry in files.entries_of(second.files, driver.chunks)] == [b"seen"]


@pytest.mark.long
async def test_a_turn_that_is_stopped_as_it_arrives_leaves_its_work(tmp_path):
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        moved = await driver.freeze(run := await begun(driver, tmp_path))
        driver.order(DropRun(run=run))
        await driver.heard(AgentReady)
        driver.stop(run := driver.begin("test-1", WORK, task="task", **order(driver, tmp_path, checkpoint=moved)))
        ended = await driver.ended(run)
        seen, told = await go_on(driver, tmp_path, ended.files, ended.state)
    assert (seen, WORK in told) == ("a half a c deps halfway", True)


@pytest.mark.long
async def test_a_command_of_the_agent_needs_no_model(tmp_path):
    pool = replace(POOL, model_api="openai", model_url="http://127.0.0.1:9", models=("unused",))
    async with working(tmp_path, pool, sandbox=bubblewrap(tmp_path)) as driver:
        assert await driver.result("test-1", "/review") == "/review"
