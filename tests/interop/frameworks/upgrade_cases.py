"""A task that was waiting when its worker was upgraded finds the steps that 0.9's adapters have stored.

`steps_of_0_9.json` has the steps that 0.9 had stored for each program when it asked its question.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from pathlib import Path

import anyio.to_thread
import pytest
from langgraph import func

from tests.interop.frameworks.drivers import FRAMEWORKS, LangGraph, Model, OpenAIAgents, Tool, script
from zenmesh.agent import Failed, agent
from zenmesh.testing.attempts import Execution, Submission

pytestmark = pytest.mark.anyio

CALLS: list[str] = []
STORED = json.loads(Path(__file__).with_name("steps_of_0_9.json").read_bytes())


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


def create_execution(framework, work=work, on_warning="warn", answers=("yes",)):
    @agent(on_warning=on_warning)
    async def worker(task):
        return await work(task, framework)

    empty = {"input": None, "saved": None, "files": {}, "after": (), "agents": {}}
    return Execution(Submission(agent=worker, key="", allow=(Failed,), max_steps=100, answers=answers, **empty))


async def resume(name, framework, work):
    execution = create_execution(framework, work)
    for step in STORED[name]["steps"]:
        execution.store(step.get("once", False), step["name"], step)
    execution.permits = {name: "done" for once, name in execution.steps if once}
    return await anyio.to_thread.run_sync(execution.execute)


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.mark.parametrize(
    ("name", "driver", "work"),
    [*((one.__name__, one, work) for one in FRAMEWORKS), ("functional", LangGraph, work_in_a_function)],
)
async def test_no_request_or_tool_is_repeated_after_an_upgrade(name, driver, work):
    run = await resume(name, framework := driver(Model()), work)
    assert run.result == STORED[name]["result"]
    # Only `delegate` has mutable data in its closure. The second run receives the first one's refund.
    assert all("'delegate' made" in text or "'refund' did not run" in text for text in run.warnings)
    assert (framework.model.requests, CALLS) == ([], [])


@dataclass
class Shopping:
    customer: str = "ann"
    cart: list[str] = field(default_factory=list)

    def put(self, item):
        self.cart.append(item)


def create_adders():
    async def changes(context: Shopping, item: str) -> str:
        context.cart.append(item)
        return "ok"

    async def may_change(context: Shopping, item: str) -> str:
        context.put(item)
        return "ok"

    async def reads(context: Shopping, item: str) -> str:
        return context.customer

    return changes, may_change, reads


@pytest.mark.parametrize("driver", FRAMEWORKS)
async def test_changes_that_were_not_stored_are_not_lost_silently(driver):
    runs = []
    for function in create_adders():
        function.__name__ = "add"

        async def work(task, framework, function=function):
            await framework.run(script([("add", {"item": "apple"})]), [Tool(function)], Shopping())
            return await task.ask_async("Continue?")

        runs.append(await resume(f"cart {driver.__name__}", framework := driver(Model()), work))
        assert not framework.model.requests
    changes, may_change, reads = runs
    assert "'add' changes `context.cart.append`" in str(changes.error)
    assert may_change.result == "yes"
    assert "'add' made to its context are lost" in may_change.warnings[0]
    assert (reads.result, reads.warnings) == ("yes", [])


async def test_a_run_that_is_already_in_its_session_is_not_repeated():
    framework, prompt = OpenAIAgents(Model()), script([("look", {"item": "a"})])
    session = framework.create_memory()
    await session.add_items([{"role": "user", "content": prompt}, {"role": "assistant", "content": "a draft"}])
    run = await resume(
        "session OpenAIAgents", framework, lambda task, framework: framework.run(prompt, memory=session)
    )
    assert "version 0.9 has added its run to a session" in str(run.error)
    assert not framework.model.requests
