"""Readers of streams on real nodes: questions, disconnects, and many streams at a time."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import anyio
import pytest

import zenmesh
from tests.support.processes import ZENMESH, patiently
from tests.support.processes import zenmesh as cli
from zenmesh.client.stream_group import StreamGroup
from zenmesh.testing import Federation

pytestmark = pytest.mark.processes

PATIENCE_S = 60
WORKERS = """
from zenmesh.agent import agent

@agent(concurrency=20)
async def chat(task):
    if isinstance(task.input, int):
        for number in range(20):
            task.write([task.input, number])
            await task.sleep_async(0.02)
        return await task.ask_async("Done?", answer_type=bool)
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


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_grouped_readers_receive_their_own_values_and_questions(mesh, backend, monkeypatch):
    pages, deliver = [], StreamGroup._deliver
    monkeypatch.setattr(StreamGroup, "_deliver", lambda group, more: (pages.extend(more), deliver(group, more)))

    async def chat(node: zenmesh.AsyncClient, number: int) -> None:
        task, shown = await node.submit("chat", number), []
        async for item in task.stream(PATIENCE_S, waiting=True):
            if isinstance(item, zenmesh.Waiting):
                assert shown == [[number, token] for token in range(20)]
                await task.answer(item.question["id"], value=True)
            else:
                shown = [] if item == zenmesh.StreamRestart() else [*shown, item]
        assert len(shown) == 20

    async def chat_concurrently() -> None:
        async with zenmesh.AsyncClient(mesh.directory / "shop") as node, anyio.create_task_group() as chats:
            for number in range(12):
                chats.start_soon(chat, node, number)

    anyio.run(chat_concurrently, backend=backend)
    assert pages


def test_grouped_readers_time_out_fail_and_survive_a_restart(mesh):
    def read_until_cancelled(stream: zenmesh.Stream) -> list:
        items = []
        with pytest.raises(zenmesh.TaskCancelled):
            items.extend(stream)
        return items

    tasks = [mesh["shop"].submit("chat", "hang") for _ in range(6)]
    streams = [task.stream(PATIENCE_S) for task in tasks]
    assert [[next(stream), next(stream)] for stream in streams] == [GREETING] * 6
    with ThreadPoolExecutor(6) as threads:
        waits = [threads.submit(read_until_cancelled, stream) for stream in streams]
        try:
            assert any(any(stream._member for stream in streams) for _ in patiently(PATIENCE_S))
            with pytest.raises(zenmesh.WaitTimeout):
                next(tasks[0].stream(0.2, after=streams[0].cursor))
            with pytest.raises(zenmesh.UsageError, match="not a cursor"):
                next(tasks[0].stream(PATIENCE_S, after=streams[0].cursor.partition("-")[0] + "-2"))
            mesh.kill("shop").undo()
        finally:
            for task in tasks:
                task.cancel()
        for wait in waits:  # a node that is killed may lose the latest values of a task that does not succeed
            assert wait.result() in ([], [zenmesh.StreamGap()])


def test_a_terminated_command_cancels_its_task(mesh):
    task = mesh["shop"].submit("chat", "hang")
    home = "--home", str(mesh.directory / "shop")
    command = [*ZENMESH, "task", "stream", task.id, "--json", "--cancel-on-close", *home]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as reader:
        assert json.loads(reader.stdout.readline())["value"] == "Hello"
        reader.send_signal(signal.SIGTERM)
        reader.communicate()
    assert task.refresh()["state"] == "CANCELLED"
