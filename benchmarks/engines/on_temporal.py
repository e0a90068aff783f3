"""The workloads on Temporal's development server, with a SQLite file. The clock starts when the worker starts."""

from __future__ import annotations

import asyncio
import shutil
import sys
import time
from datetime import timedelta
from importlib import import_module

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.testing import WorkflowEnvironment
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from benchmarks.engines import BATCH_SLOTS, SLEEP_S, STEPS, TASKS_PER_SLOT, main, time_batch, time_steps

QUEUE, PORT, TIMEOUT = "work", 7233, timedelta(minutes=5)
# By default, the server's only shard polls its queues at most 20 times per second, which would dominate `steps`.
# Lifting that limit does not speed up the other workloads.
UNTHROTTLED = [f"history.{queue}ProcessorMaxPollRPS=10000" for queue in ("transfer", "timer")]


@activity.defn
async def wait() -> None:
    await asyncio.sleep(SLEEP_S)


@activity.defn
async def add_one(number: int) -> int:
    return number + 1


@workflow.defn
class Waiting:
    """The workflow of `waiting`."""

    @workflow.run
    async def run(self, number: int) -> int:
        await workflow.execute_activity(wait, start_to_close_timeout=TIMEOUT)
        return number


@workflow.defn
class Stepping:
    """The workflow of `steps`."""

    @workflow.run
    async def run(self, number: int) -> int:
        for _ in range(STEPS):
            number = await workflow.execute_activity(add_one, number, start_to_close_timeout=TIMEOUT)
        return number


@workflow.defn
class Adding:
    """The workflow of `batch`."""

    @workflow.run
    async def run(self, number: int) -> int:
        return await workflow.execute_activity(add_one, number, start_to_close_timeout=TIMEOUT)


async def serve(slots: int) -> None:
    import_module("pydantic_ai")
    await Worker(
        await Client.connect(f"127.0.0.1:{PORT}"),
        task_queue=QUEUE,
        workflows=[Waiting, Stepping, Adding],
        activities=[wait, add_one],
        max_concurrent_activities=slots,
        workflow_runner=UnsandboxedWorkflowRunner(),  # the faster of its two runners
    ).run()


async def start_server(*settings: str) -> WorkflowEnvironment:
    """Start the server. It stops when the returned object is garbage-collected."""
    return await WorkflowEnvironment.start_local(
        port=PORT,
        dev_server_existing_path=shutil.which("temporal"),
        dev_server_database_filename="temporal.sqlite",
        dev_server_extra_args=[word for setting in settings for word in ("--dynamic-config-value", setting)],
    )


async def start_worker(slots: int) -> None:
    await asyncio.create_subprocess_exec(sys.executable, "-m", __spec__.name, "serve", str(slots))


async def waiting(slots: int) -> float:
    server = await start_server()
    inputs, began = list(range(TASKS_PER_SLOT * slots)), time.perf_counter()
    await start_worker(slots)
    handles = [await server.client.start_workflow(Waiting.run, n, id=str(n), task_queue=QUEUE) for n in inputs]
    assert [await handle.result() for handle in handles] == inputs
    return time.perf_counter() - began


async def steps() -> float:
    server = await start_server(*UNTHROTTLED)
    await start_worker(100)
    return await time_steps(lambda n: server.client.execute_workflow(Stepping.run, n, id=str(n), task_queue=QUEUE))


async def batch(count: int) -> float:
    server = await start_server()
    await start_worker(BATCH_SLOTS)
    in_flight = asyncio.Semaphore(BATCH_SLOTS)

    async def run_task(number: int) -> int:
        async with in_flight:
            return await server.client.execute_workflow(Adding.run, number, id=str(number), task_queue=QUEUE)

    return await time_batch(lambda inputs: asyncio.gather(*map(run_task, inputs)), count)


if __name__ == "__main__":
    if sys.argv[1] == "serve":
        asyncio.run(serve(int(sys.argv[2])))
    main(waiting, steps, batch)
