"""Steps, calls, questions and streams work between today's nodes and 0.9. A large step names the node to upgrade."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import anyio
import pytest

import zenmesh
from tests.interop.test_takeover_of_work import backup_of
from tests.processes.client.test_mcp_agents import connect
from tests.support.coding import TURN_S, typed
from tests.support.earlier import BEFORE_LARGE_STEPS, Earlier
from tests.support.processes import Federation, Home, patiently
from tests.support.waiting_tasks import open_question
from zenmesh.contrib._remote import RemoteAgent

pytestmark = [pytest.mark.processes, pytest.mark.history]

WORKER = """
import os

def wait(task):
    task.save("started")
    task.sleep(600)

def double(task, number: int) -> int:
    return 2 * number

async def use_tool(task):
    from zenmesh.contrib._remote import RemoteAgent
    return await (await RemoteAgent.fetch("double", None, None, {})).call({"input": 21})

def work(task):
    if task.input == "large":
        return len(task.step("image", lambda: "x" * 2_000_000))
    if task.input == "echo":
        return task.input
    token = task.step("token", lambda: os.urandom(8).hex())
    receipt = task.step("pay", lambda: os.urandom(8).hex(), once=True)
    echoed = task.call_sync(task.input, "echo")
    return [echoed, task.ask("Approve?", answer_type=bool), token, receipt]

async def chat(task):
    for number in range(20):
        task.write([task.input, number])
        await task.sleep_async(0.02)
"""


def test_steps_work_in_both_directions_with_an_old_node(
    tmp_path: Path, release: Callable[[str], Earlier], monkeypatch: pytest.MonkeyPatch
) -> None:
    earlier = release(BEFORE_LARGE_STEPS)
    monkeypatch.chdir(tmp_path)
    for directory in tmp_path, earlier.place:  # where the commands of each version run
        (directory / "stepping.py").write_text(WORKER)
    with Federation(tmp_path) as federation:
        old, new = federation.home("old", earlier.launch), federation.home("new").init()
        typed(old, "init", "--swarm", "old", "--project", "demo")
        typed(old, "federation", "create", "--name", "test")
        old.run().wait_ready(TURN_S)
        new.join(old.invite())
        new.run().wait_ready(TURN_S)
        for home in old, new:
            typed(home, "lend", home.name, "--open", "--", "stepping:work")
            typed(home, "lend", f"{home.name}-chat", "--open", "--concurrency", "10", "--", "stepping:chat")
        refusals = {"old": "exceeds the limit of 1 MiB", "new": "0.10 or newer: upgrade the borrower old"}
        for borrower, lender in (old, new), (new, old):
            borrower.wait_offered(lender.name)
            with zenmesh.connect(borrower.directory) as node:
                task = node.submit(lender.name, borrower.name, subtask_depth=1)
                task.answer(open_question(node, task, "Approve?")[1], value=True)
                result = task.result(TURN_S)
                entries = node.call("task/tree", {"task": task.id})["entries"]
                stored = [entry["result"].strip('"') for entry in entries if entry["kind"] in ("step", "once")]
                assert result == ["echo", True, *stored]
                assert refusals[lender.name] in node.submit(lender.name, "large").wait(TURN_S)["error"]
                chats = [node.submit(f"{lender.name}-chat", chat) for chat in range(10)]
                with ThreadPoolExecutor(10) as threads:
                    streams = list(threads.map(lambda chat: list(chat.stream(TURN_S)), chats))
                assert streams == [[[chat, number] for number in range(20)] for chat in range(10)]
        for name in "double", "use_tool":
            typed(new, "lend", name, "--open", "--", f"stepping:{name}")
            old.wait_offered(name)
        with zenmesh.connect(old.directory) as node:  # it cannot require a schema for a remote tool's call
            assert node.submit("use_tool", subtask_depth=1).result(TURN_S) == "42"
            assert anyio.run(anyio.run(RemoteAgent.fetch, "double", None, node, {}).call, {"input": 4}) == "8"
        check_hosted_agent_is_out_of_reach(old, new)
        backup_of(federation, new, "spare", earlier.launch)
        monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
        with zenmesh.connect(new.directory) as node:
            anyio.run(check_tools_work_with_an_old_backup, node)
            with pytest.raises(zenmesh.UsageError, match="upgrade the borrower's backup"):
                node.submit("double", 1, session="user/42")
            with pytest.raises(zenmesh.UsageError, match="upgrade the borrower's backup"):
                node.submit("new", "new", subtask_depth=1).send("note", 1)
        assert "offence" not in old.log_path.read_text() + new.log_path.read_text()


async def check_tools_work_with_an_old_backup(node: zenmesh.Client) -> None:
    with pytest.raises(zenmesh.UsageError, match="upgrade the borrower's backup"):
        node.submit("double", 1, schema=node.schema("double")["hash"])
    assert node.submit("use_tool", subtask_depth=1).result(TURN_S) == "42"
    assert await (await RemoteAgent.fetch("double", None, node, {})).call({"input": 4}) == "8"
    async with connect(node, "auto", agents=["double"]) as client:
        assert (await client.call_tool("double", {"input": 5})).structured_content == {"result": 10}


def check_hosted_agent_is_out_of_reach(old: Home, new: Home) -> None:
    """The old node is not offered a hosted agent, and can neither lease it nor move a task to it."""
    typed(new, "lend", "wait", "--hosted", "--open", "--", "stepping:wait")
    typed(new, "lend", "later", "--open", "--", "stepping:double")
    old.wait_offered("later")
    assert "wait" not in [offer["type"] for offer in old.call("agents")["offers"]]
    with zenmesh.connect(old.directory) as node:
        with pytest.raises(zenmesh.Rejected, match="offers no agents of type 'wait'"):
            node.lease("wait", to="new")
        typed(old, "lend", "wait", "--open", "--", "stepping:wait")
        task = node.submit("wait")
        assert any(task.refresh()["state"] == "RUNNING" for _ in patiently(TURN_S))
        with pytest.raises(zenmesh.Rejected, match="offers no agents of type 'wait'"):
            node.migrate(task.info["agent"], to="new")
        assert task.refresh()["swarm"] == "old"
