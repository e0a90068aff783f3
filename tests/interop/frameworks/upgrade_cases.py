"""A task that was waiting when its worker was upgraded finds the steps that 0.9's adapters have stored.

`steps_of_0_9.json` has the steps that 0.9 had stored for each program when it asked its question.
"""

from __future__ import annotations

import json
from pathlib import Path

import anyio.to_thread
import pytest
from langgraph import func

from tests.interop.frameworks.drivers import FRAMEWORKS, LangGraph, Model, Tool, script
from zenmesh.agent import agent
from zenmesh.testing.attempts import Execution, Submission

pytestmark = pytest.mark.anyio

CALLS: list[str] = []


async def look_up(order: str) -> str:
    CALLS.append("look_up")
    return f"order {order}"


async def refund(context: str, order: str) -> str:
    CALLS.append("refund")
    return f"receipt for {context}"


async def work(task, framework):
    inner = script([("look_up", {"order": "C"})])
    lookups = [("look_up", {"order": order}) for order in "AB"]
    prompt = script(lookups, [("delegate", {"input": inner})], [("refund", {"order": "A"})])
    tools = [Tool(look_up), Tool(refund, {"once": True}), framework.delegate([Tool(look_up)])]
    replies = [await framework.run(prompt, tools, "ann") for _ in range(2)]
    await task.ask_async("Continue?")
    return replies


async def work_in_a_function(task, framework):
    @func.task
    async def reply(prompt):
        return await framework.run(prompt)

    @func.entrypoint()
    async def workflow(prompt):
        return await reply(prompt)

    result = await workflow.ainvoke(script())
    await task.ask_async("Continue?")
    return result


def create_execution(framework, work=work):
    async def worker(task):
        return await work(task, framework)

    empty = {"input": None, "saved": None, "files": {}, "after": (), "agents": {}}
    return Execution(Submission(agent=agent()(worker), key="", allow=(), max_steps=100, answers=["yes"], **empty))


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.mark.parametrize(
    ("name", "driver", "work"),
    [*((one.__name__, one, work) for one in FRAMEWORKS), ("functional", LangGraph, work_in_a_function)],
)
async def test_no_request_or_tool_is_repeated_after_an_upgrade(name, driver, work):
    stored = json.loads(Path(__file__).with_name("steps_of_0_9.json").read_bytes())[name]
    execution = create_execution(framework := driver(Model()), work)
    for step in stored["steps"]:
        execution.store(step.get("once", False), step["name"], step)
    execution.permits = {name: "done" for once, name in execution.steps if once}
    run = await anyio.to_thread.run_sync(execution.execute)
    assert run.result == stored["result"]
    assert (framework.model.requests, CALLS) == ([], [])
