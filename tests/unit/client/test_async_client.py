"""`AsyncClient` against a real API server: many waits, cancellation, and iterators that outlive a timed-out wait."""

from __future__ import annotations

import gc
import os
import socket
import subprocess
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import anyio
import pytest
import trio

import zenmesh
from lending.protocol.commands.task_commands import (
    TaskShow,
    TaskStop,
    TaskSubmit,
    TaskSubmitMany,
    TaskWait,
    TaskWaitMany,
)
from mesh.api.server import Api, Limits
from mesh.protocol.commands import Success
from mesh.protocol.replication.watches import WatchMemory
from tests.support.fakecontrol import FakeControl, serving_in_thread
from zenmesh.client import multiplexing
from zenmesh.client.async_call import AsyncCall
from zenmesh.client.slots import Slots
from zenmesh.common import sockets
from zenmesh.common.waiting import Signal, blocking, pause, wait_for

ID = "0a" * 16


class Node(FakeControl):
    """Holds the operations whose classes are in `held`, until they are removed from it."""

    def __init__(self):
        super().__init__()
        self.held, self.waiting, self.cancelled = {TaskWait, TaskWaitMany, WatchMemory}, Counter(), []

    async def execute(self, operation):
        self.asked.append(operation)
        kind = type(operation)
        self.waiting[kind] += 1
        try:
            while kind in self.held and (kind in (TaskSubmit, TaskSubmitMany) or operation.wait_s):  # noqa: ASYNC110
                await trio.sleep(0.02)
        finally:
            self.waiting[kind] -= 1
        return Success(result=self._result(operation))

    def _result(self, operation):
        is_held = type(operation) in self.held
        match operation:
            case TaskSubmit(key=key) if key.startswith("echo "):
                return {"id": key, "state": "RUNNING"}
            case TaskShow() | TaskSubmit():
                return {"id": ID, "state": "RUNNING"}
            case TaskWait():
                return {"id": ID, "state": "RUNNING" if is_held else "DONE", "result": 7}
            case TaskSubmitMany():
                return {"tasks": [{"id": f"{number:032x}"} for number in range(len(operation.items))]}
            case TaskWaitMany():
                return {
                    "tasks": [{"id": one, "state": "DONE", "result": 7} for one in operation.tasks if not is_held]
                }
            case TaskStop():
                self.cancelled.append(operation.task)
                return {"id": operation.task, "state": "CANCELLED"}
            case WatchMemory():
                values = {} if is_held else {"key": 7}
                return {"values": values, "removed": [], "omitted": [], "complete": False, "cursor": "1"}
        return {}


@pytest.fixture
def node(tmp_path):
    with serving_in_thread(control := Node(), tmp_path / "control.sock"):
        yield control


@pytest.fixture(params=["asyncio", "trio", "asyncio without greenlet"])
def run(request, node, tmp_path, monkeypatch):
    """Run an async function, passing it a client."""
    if "greenlet" in request.param:
        monkeypatch.setattr("zenmesh.client.stacks.greenlet", None)

    async def main(test):
        async with zenmesh.AsyncClient(tmp_path) as client:
            with anyio.fail_after(60):
                await test(client)

    return lambda test: anyio.run(main, test, backend=request.param.split()[0])


async def until(condition):
    while not condition():  # noqa: ASYNC110  it changes in another thread
        await anyio.sleep(0.005)


async def cancel_when(condition, work, then=lambda: None):
    async with anyio.create_task_group() as group:
        group.start_soon(work)
        await until(condition)
        group.cancel_scope.cancel()
        threading.Timer(0.05, then).start()


@pytest.mark.parametrize("run", ["asyncio", "trio"], indirect=True)
def test_more_waits_than_connections_share_one_thread(run, node):
    async def test(client):
        async def wait():
            results.append(await task.result())

        results, threads, task = [], threading.active_count(), await client.task(ID)
        async with anyio.create_task_group() as group:
            for _ in range(200):
                group.start_soon(wait)
            await until(lambda: node.waiting[TaskWait] == 200)
            assert threading.active_count() <= threads + 1
            node.held.clear()
        assert results == [7] * 200
        assert len(node.asked) == 1 + 200

    run(test)


def test_submissions_and_waits_work_on_a_node_without_multiplexing(run, node, tmp_path, monkeypatch):
    monkeypatch.setattr(Api, "multiplexer", lambda _: None)
    (old := tmp_path / "old").mkdir()
    node.held.clear()

    async def test(_):
        async with zenmesh.AsyncClient(old) as client:
            assert await (await client.submit("echo")).result() == 7
        assert [type(one) for one in node.asked] == [TaskSubmit, TaskWait]

    with serving_in_thread(node, old / "control.sock"):
        run(test)


async def submit_all(client, submissions):
    """Submit concurrently, and return each task's ID or the class of its error."""

    async def submit(number, arguments):
        try:
            results[number] = (await client.submit("echo", **{"key": f"echo {number}", **arguments})).id
        except zenmesh.ZenmeshError as error:
            results[number] = type(error)

    results = [None] * len(submissions)
    async with anyio.create_task_group() as group:
        for pair in enumerate(submissions):
            group.start_soon(submit, *pair)
    return results


def test_concurrent_submissions_share_a_connection_and_their_writes(run, node, monkeypatch):
    connect, send = Mock(wraps=sockets.connect), socket.socket.send
    monkeypatch.setattr(sockets, "connect", connect)
    monkeypatch.setattr(multiplexing, "_IDLE_S", 30)

    async def release():
        await until(lambda: node.waiting[TaskSubmit] == 50)
        node.held.clear()

    async def test(client):
        await client.submit("echo")
        writes = []
        monkeypatch.setattr(socket.socket, "send", lambda *both: writes.append(bytes(both[1])) or send(*both))
        node.held.add(TaskSubmit)
        async with anyio.create_task_group() as group:
            group.start_soon(release)
            assert await submit_all(client, [{}] * 50) == [f"echo {number}" for number in range(50)]
        assert connect.call_count == 2  # the first was for the version check
        assert sum(b"task/submit" in data for data in writes) < 10

    run(test)


def test_an_invalid_or_oversized_submission_fails_alone(run, node):
    async def test(client):
        submissions = [{}, {"max_usd": "much"}, {"user": "x" * (2 << 20)}, {"input": "x" * 500_000}, {}]
        errors = [zenmesh.UsageError] * 2
        assert await submit_all(client, submissions) == ["echo 0", *errors, "echo 3", "echo 4"]
        assert len(node.asked) == 3

    run(test)


def test_a_submission_is_accepted_while_waits_fill_the_multiplexer(run, node, tmp_path, monkeypatch):
    monkeypatch.setattr("mesh.api.server.Limits", partial(Limits, multiplexed=0))
    (full := tmp_path / "full").mkdir()

    async def test(_):
        async with zenmesh.AsyncClient(full, reconnect_s=0) as client:
            assert (await client.submit("echo")).id == ID

    with serving_in_thread(node, full / "control.sock"):
        run(test)
    assert len(node.asked) == 1


def test_submissions_are_repeated_unchanged_if_their_connection_is_lost(run, node, tmp_path):
    async def lose_connection():
        await until(lambda: node.waiting[TaskSubmit] == 3)
        multiplexing._connections[tmp_path / "control.sock"]._shut_down()
        await until(lambda: len(node.asked) == 1 + 6)
        node.held.clear()

    async def test(client):
        await client.task(ID)
        node.held.add(TaskSubmit)
        async with anyio.create_task_group() as group:
            group.start_soon(lose_connection)
            assert await submit_all(client, [{}] * 3) == ["echo 0", "echo 1", "echo 2"]
        assert list(Counter((one.key, one.submission_id) for one in node.asked[1:]).values()) == [2, 2, 2]

    run(test)


def test_threads_submit_on_the_connection_of_a_blocked_event_loop(run, node):
    async def test(client):
        await client.submit("echo")
        keys = [f"echo {number}" for number in range(40)]
        with ThreadPoolExecutor(8) as threads:
            assert list(threads.map(lambda key: client._sync.submit("echo", key=key).id, keys)) == keys

    run(test)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.parametrize("run", ["asyncio"], indirect=True)
def test_a_reader_that_survives_a_fork_leaves_the_parents_connection_open(run, node, tmp_path, monkeypatch):
    monkeypatch.setattr(multiplexing, "_IDLE_S", 30)

    async def test(client):
        await client.submit("echo")
        connection = multiplexing._connections[tmp_path / "control.sock"]
        if (child := os.fork()) == 0:
            try:
                connection._run()  # under gevent, the child has a copy of every thread
            finally:
                os._exit(0)
        await anyio.to_thread.run_sync(os.waitpid, child, 0)
        assert (await client.submit("echo", key="echo 1")).id == "echo 1"
        assert multiplexing._connections[tmp_path / "control.sock"] is connection

    run(test)


@pytest.mark.parametrize("run", ["asyncio", "trio"], indirect=True)
def test_submissions_and_waits_work_if_no_thread_can_start(run, node, monkeypatch):
    node.held.clear()
    monkeypatch.setattr(threading.Thread, "start", Mock(side_effect=RuntimeError("can't start new thread")))

    async def test(client):
        assert await (await client.submit("echo")).result() == 7

    run(test)


def test_a_cancelled_wait_is_withdrawn_from_the_node(run, node):
    async def test(client):
        task = await client.task(ID)
        await cancel_when(lambda: node.waiting[TaskWait], task.result)
        await until(lambda: not node.waiting[TaskWait])
        with pytest.raises(zenmesh.WaitTimeout):
            await task.result(timeout=0.05)
        assert node.cancelled == []

    run(test)


@pytest.mark.parametrize(("key", "cancelled"), [(None, [ID]), ("mine", [])])
def test_a_cancelled_submission_leaves_no_task_that_cannot_be_found(run, node, key, cancelled):
    async def test(client):
        node.held.add(TaskSubmit)
        await cancel_when(lambda: node.waiting[TaskSubmit], lambda: client.submit("echo", key=key), node.held.clear)
        assert node.cancelled == cancelled

    run(test)


def test_a_submission_that_is_cancelled_while_it_waits_for_a_connection_is_not_sent(run, node):
    async def test(client):
        slots = client._sync._session.transport._slots
        slots._count = 0
        await cancel_when(lambda: slots.queued, lambda: client.submit("echo"), lambda: setattr(slots, "_count", 1))
        assert node.asked == []

    run(test)


@pytest.mark.parametrize("during", [TaskSubmitMany, TaskWaitMany])
def test_a_cancelled_map_cancels_its_tasks_before_it_returns(run, node, during):
    async def test(client):
        async def consume():
            async for _ in results:
                pytest.fail("no task has ended")

        node.held.add(during)
        results = client.map("echo", [1, 2, 3])
        await cancel_when(lambda: node.waiting[during], consume, lambda: node.held.discard(TaskSubmitMany))
        assert len(node.cancelled) == 3
        with pytest.raises(zenmesh.UsageError, match="was cancelled"):
            await anext(results)

    run(test)


def test_iterators_continue_after_a_cancelled_wait(run, node):
    async def test(client):
        await client.task(ID)
        watch, results = client.memory.watch("key"), client.map("echo", [1, 2])
        for _ in range(2):
            await cancel_when(lambda: node.waiting[WatchMemory], lambda: anext(watch))
            await cancel_when(lambda: node.waiting[TaskWaitMany], lambda: anext(results))
        node.held.clear()
        assert [await anext(watch), *[one async for one in results]] == [7, 7, 7]
        assert node.cancelled == []
        await watch.aclose()

    run(test)


@pytest.mark.filterwarnings("ignore:Async generator:ResourceWarning")
@pytest.mark.parametrize("how", ["closed", "dropped"])
def test_a_suspended_map_cancels_its_tasks_when_it_is_given_up(run, node, how):
    async def test(client):
        results = [client.map("echo", [1, 2])]
        await cancel_when(lambda: node.waiting[TaskWaitMany], lambda: anext(results[0]))
        if how == "closed":
            await results[0].aclose()
        else:
            results.clear()
            gc.collect()
            await until(lambda: len(node.cancelled) == 2)
        assert len(node.cancelled) == 2

    run(test)


def test_a_cancelled_call_waits_for_its_file_operation_to_clean_up(run):
    steps = []

    @blocking
    def copy():
        try:
            steps.append("started")
            pause(60)
        finally:
            steps.append("cleaned up")

    async def test(_):
        await cancel_when(lambda: steps, AsyncCall(copy).run)
        assert steps == ["started", "cleaned up"]

    run(test)


def test_a_plain_callback_may_block_and_call_the_synchronous_client(run, node, tmp_path):
    async def test(client):
        def on_change(_):
            seen.append(
                (threading.current_thread() is threading.main_thread(), zenmesh.connect(tmp_path).task(ID).id)
            )

        seen, task = [], await client.task(ID)
        task.info["revision"] = 1
        node.held.clear()
        await task.wait(on_change=on_change)
        assert seen == [(False, ID)]

    run(test)


def test_a_suspended_iterator_does_not_keep_a_connection_slot(run):
    slots, release = Slots(1, lend_when_suspended=True), Signal()

    def request():
        with slots.acquire():
            return wait_for(release)

    async def test(_):
        suspended = AsyncCall(request)
        await cancel_when(lambda: slots.used, lambda: suspended.run(resumable=True))
        assert not slots.used
        release.set()
        assert await suspended.run()

    run(test)


@pytest.mark.long
def test_an_agent_with_only_the_standard_library_can_use_it(node, tmp_path):
    program = f"import asyncio, sys, zenmesh; print(asyncio.run(zenmesh.AsyncClient(sys.argv[1]).task({ID!r})).id)"
    root = Path(zenmesh.__file__).parents[1]
    assert subprocess.check_output([sys.executable, "-S", "-c", program, tmp_path], cwd=root, text=True).strip() == ID


def test_an_iterator_times_out_even_if_each_of_its_waits_is_cancelled_sooner(run):
    async def test(client):
        await client.task(ID)
        watch = client.memory.watch("key", timeout=0.5)

        async def poll():
            while True:
                with anyio.move_on_after(0.05):
                    await anext(watch)

        with pytest.raises(zenmesh.WaitTimeout):
            await poll()

    run(test)
