"""Readers of streams on real nodes: questions and disconnects."""

from __future__ import annotations

import json
import signal
import subprocess
import sys

import anyio
import pytest

import zenmesh
from tests.support.processes import ZENMESH
from tests.support.processes import zenmesh as cli
from zenmesh.testing import Federation

pytestmark = pytest.mark.processes

PATIENCE_S = 60
WORKERS = """
from zenmesh.agent import agent

@agent(concurrency=20)
async def chat(task):
    task.write("Hello")
    task.write("\\x1b, world")
    if task.input == "hang":
        await task.sleep_async(600)
    task.write({"paid": await task.ask_async("Pay?", answer_type=bool)})
"""
GREETING = ["Hello", "\x1b, world"]


@pytest.fixture(scope="module")
def mesh(tmp_path_factory):
    project = tmp_path_factory.mktemp("chats")
    (project / "chat_workers.py").write_text(WORKERS)
    with pytest.MonkeyPatch.context() as patch, Federation("shop", "team") as federation:
        patch.syspath_prepend(project)
        patch.chdir(project)
        federation["team"].lend("chat", worker="chat_workers:chat")
        yield federation
    sys.modules.pop("chat_workers", None)


def test_a_handler_stops_at_a_question_and_another_one_continues(mesh):
    task = mesh["shop"].submit("chat", "ask")
    for _ in range(2):  # the second reader connects after the question
        with task.stream(PATIENCE_S, waiting=True, cancel_on_close=True) as stream:
            *values, marker = (next(stream) for _ in range(3))
        assert (values, marker.question["text"]) == (GREETING, "Pay?")
    with pytest.raises(zenmesh.UsageError, match="closed"):
        next(stream)

    arguments = "task", "stream", task.id, "--waiting", "--cancel-on-close", "--home", str(mesh.directory / "shop")
    assert cli(*arguments).out == "Hello?, world\n"
    row = json.loads(cli(*arguments, "--json", "--after", stream.cursor).out)
    assert row == {"kind": "waiting", "value": marker.question, "cursor": stream.cursor}

    task.answer(marker.question["id"], value=True)
    rest = list(task.stream(PATIENCE_S, after=stream.cursor, waiting=True, cancel_on_close=True))
    assert rest in ([{"paid": True}], [zenmesh.StreamRestart(), *GREETING, {"paid": True}])


@pytest.mark.parametrize("cancels", [True, False])
def test_leaving_the_loop_cancels_the_task_only_on_request(mesh, cancels):
    task = mesh["shop"].submit("chat", "hang")
    for _ in task.stream(PATIENCE_S, cancel_on_close=cancels):
        break
    assert task.cancel() is not cancels


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_a_cancelled_handler_cancels_its_task(mesh, backend):
    async def handle() -> None:
        async with zenmesh.AsyncClient(mesh.directory / "shop") as node:
            task = await node.submit("chat", "hang")
            with anyio.CancelScope() as scope:
                async for _ in task.stream(PATIENCE_S, cancel_on_close=True):
                    scope.cancel()
            assert (await task.refresh())["state"] == "CANCELLED"

    anyio.run(handle, backend=backend)


def test_a_terminated_command_cancels_its_task(mesh):
    task = mesh["shop"].submit("chat", "hang")
    home = "--home", str(mesh.directory / "shop")
    command = [*ZENMESH, "task", "stream", task.id, "--json", "--cancel-on-close", *home]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as reader:
        assert json.loads(reader.stdout.readline())["value"] == "Hello"
        reader.send_signal(signal.SIGTERM)
        reader.communicate()
    assert task.refresh()["state"] == "CANCELLED"
