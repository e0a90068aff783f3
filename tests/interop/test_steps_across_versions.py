"""Steps, calls, questions, streams and hosted agents work between this release and the previous one."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import anyio
import pytest

import zenmesh
from tests.interop.test_takeover_of_work import backup_of
from tests.processes.client.test_mcp_agents import connect
from tests.support.coding import TURN_S, typed
from tests.support.earlier import Earlier
from tests.support.processes import Federation
from tests.support.waiting_tasks import open_question
from zenmesh.contrib._remote import RemoteAgent

pytestmark = [pytest.mark.processes, pytest.mark.history]

WORKER = """
import os

def double(task, number: int) -> int:
    return 2 * number

async def use_tool(task):
    from zenmesh.contrib._remote import RemoteAgent
    return await (await RemoteAgent.fetch(task.input, None, None, {})).call({"input": 21})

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
    tmp_path: Path, previous: Earlier, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    for directory in tmp_path, previous.place:  # where the commands of each version run
        (directory / "stepping.py").write_text(WORKER)
    with Federation(tmp_path) as federation:
        old, new = federation.home("old", previous.launch), federation.home("new").init()
        typed(old, "init", "--swarm", "old", "--project", "demo")
        typed(old, "federation", "create", "--name", "test")
        old.run().wait_ready(TURN_S)
        new.join(old.invite())
        new.run().wait_ready(TURN_S)
        for home in old, new:
            ordinary = "--open", "--to", "*", "--no-hosted"
            typed(home, "lend", home.name, *ordinary, "--", "stepping:work")
            typed(home, "lend", f"{home.name}-chat", *ordinary, "--concurrency", "10", "--", "stepping:chat")
            for name in "double", "use_tool":
                typed(home, "lend", f"{home.name}-{name}", *ordinary, "--", f"stepping:{name}")
            typed(home, "lend", f"{home.name}-hosted", "--hosted", "--open", "--to", "*", "--", "stepping:work")
        backup_of(federation, new, "spare", previous.launch)
        monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
        for borrower, lender in (old, new), (new, old):
            borrower.wait_offered(f"{lender.name}-hosted")
            with zenmesh.connect(borrower.directory) as node:
                task = node.submit(lender.name, borrower.name, subtask_depth=1)
                task.answer(open_question(node, task, "Approve?")[1], value=True)
                result = task.result(TURN_S)
                entries = node.call("task/tree", {"task": task.id})["entries"]
                stored = [entry["result"].strip('"') for entry in entries if entry["kind"] in ("step", "once")]
                assert result == ["echo", True, *stored]
                assert node.submit(lender.name, "large").result(TURN_S) == 2_000_000
                assert node.submit(f"{lender.name}-hosted", "large").result(TURN_S) == 2_000_000
                chats = [node.submit(f"{lender.name}-chat", chat) for chat in range(10)]
                with ThreadPoolExecutor(10) as threads:
                    streams = list(threads.map(lambda chat: list(chat.stream(TURN_S)), chats))
                assert streams == [[[chat, number] for number in range(20)] for chat in range(10)]
                anyio.run(check_tools, node, lender.name, f"{borrower.name}-double")
        assert "offence" not in old.log_path.read_text() + new.log_path.read_text()


async def check_tools(node: zenmesh.Client, lender: str, own_tool: str) -> None:
    """Call a typed agent of `lender` as a tool, and let one of its agents call ours."""
    tool = f"{lender}-double"
    assert node.submit(tool, 1, schema=node.schema(tool)["hash"]).result(TURN_S) == 2
    assert node.submit(f"{lender}-use_tool", own_tool, subtask_depth=1).result(TURN_S) == "42"
    assert await (await RemoteAgent.fetch(tool, None, node, {})).call({"input": 4}) == "8"
    async with connect(node, "auto", agents=[tool]) as client:
        assert (await client.call_tool(tool, {"input": 5})).structured_content == {"result": 10}
