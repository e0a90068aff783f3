"""The workloads on DBOS with SQLite, in one process. The clock starts before its imports."""

from __future__ import annotations

import asyncio
import time
from importlib import import_module
from typing import Any

from benchmarks.engines import SLEEP_S, STEPS, TASKS_PER_SLOT, TURNS, main, time_chats, time_steps

POLL_S = 0.1  # the default of 1 s would leave slots idle, and delay every message


def configure(**settings: object) -> Any:
    from dbos import DBOS

    database = {"system_database_url": "sqlite:///dbos.sqlite"}
    DBOS(config={"name": "benchmark", "run_admin_server": False, **database, **settings})
    return DBOS


async def waiting(slots: int) -> float:
    inputs, began = list(range(TASKS_PER_SLOT * slots)), time.perf_counter()
    import_module("pydantic_ai")
    dbos = configure()

    async def wait() -> None:
        await asyncio.sleep(SLEEP_S)

    async def work(number: int) -> int:
        await step()
        return number

    step, workflow = dbos.step()(wait), dbos.workflow()(work)
    dbos.launch()
    queue = await dbos.register_queue_async("work", worker_concurrency=slots, polling_interval_sec=POLL_S)
    handles = [await queue.enqueue_async(workflow, number) for number in inputs]
    assert [await handle.get_result(polling_interval_sec=POLL_S) for handle in handles] == inputs
    return time.perf_counter() - began


async def steps() -> float:
    dbos = configure()

    async def add_one(number: int) -> int:
        return number + 1

    async def work(number: int) -> int:
        for _ in range(STEPS):
            number = await step(number)
        return number

    step, workflow = dbos.step()(add_one), dbos.workflow()(work)
    dbos.launch()
    return await time_steps(workflow)


async def chats(count: int) -> float:
    """Each chat is one workflow, which receives messages and publishes each reply as an event."""
    from dbos import SetWorkflowID

    dbos = configure(notification_listener_polling_interval_sec=POLL_S)

    async def add_one(number: int) -> int:
        return number + 1

    async def work() -> None:
        history = []
        for _ in range(TURNS):
            number = await dbos.recv_async()
            history.append(await step(number))
            await dbos.set_event_async(str(number), history)

    async def say(chat: str, number: int) -> object:
        if number == 0:
            with SetWorkflowID(chat):
                await dbos.start_workflow_async(workflow)
        await dbos.send_async(chat, number, idempotency_key=f"{chat}/{number}")
        return await dbos.get_event_async(chat, str(number))

    step, workflow = dbos.step()(add_one), dbos.workflow()(work)
    dbos.launch()
    return await time_chats(say, count)


if __name__ == "__main__":
    main(waiting, steps, chats)
