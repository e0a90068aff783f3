"""The workers of `trace_cases.py`. Every input, result and error message contains "SECRET"."""

import asyncio
import os
import signal
import threading

import telemetry  # noqa: F401
from opentelemetry import trace

from zenmesh.agent import agent
from zenmesh.agent.process import span_export

span_export.WAIT_S = 60  # for a loaded machine
tracer = trace.get_tracer("workers")


@agent(concurrency=20)
async def support(task):
    """Runs a model, and calls `billing`."""
    from pydantic_ai import Agent
    from pydantic_ai.capabilities import Instrumentation
    from pydantic_ai.models.instrumented import InstrumentationSettings
    from pydantic_ai.models.test import TestModel

    from zenmesh.contrib.pydantic_ai import ZenmeshDurability

    async def refund() -> str:
        return await task.call("billing", task.input, retries=1)

    instrumentation = Instrumentation(settings=InstrumentationSettings(include_content=False))
    assistant = Agent(
        TestModel(), name="assistant", tools=[refund], capabilities=[ZenmeshDurability(), instrumentation]
    )
    return (await assistant.run(task.input)).output


def billing(task):
    """Fails its first attempt."""
    assessed = []

    def assess():
        with tracer.start_as_current_span("own work"):
            assessed.append(True)
        return "SECRET amount"

    amount = task.step("assess", assess, strict=False)
    if assessed:
        raise ValueError(task.input)
    return amount


_arrived = set()


async def _act(task):
    action, *arguments = task.input.split()[1:]
    with tracer.start_as_current_span("own work", attributes={"task": task.id}):
        if action == "meet":  # all tasks are running concurrently
            _arrived.add(task.id)
            while len(_arrived) < int(arguments[0]):
                await task.sleep_async(0.01)
        elif action == "ask":
            return await task.ask_async("SECRET question?")
        elif action == "hang" and not task.resumed:
            task.say("started")
            await task.sleep_async(600)
        elif action == "unencodable":
            return object()
        elif action == "call":
            return await task.call("plain", "SECRET return")
        elif action == "submit":
            import zenmesh

            async with zenmesh.AsyncClient() as node:
                return await (await node.submit("plain", "SECRET return")).result()
    return "SECRET result"


shared = agent(concurrency=20)(_act)
in_trio = agent(loop="trio")(_act)


def returns_awaitable(task):
    return _act(task)


def plain(task):
    return asyncio.run(_act(task))


def dies_after_result(task):
    """Is killed as soon as its result has been sent."""
    send = task._attempt.node.send

    def send_and_die(op, **members):
        send(op, **members)
        if op == "result":
            os.kill(os.getpid(), signal.SIGKILL)
            threading.Event().wait()

    task._attempt.node.send = send_and_die
    return task.step("last", lambda: "SECRET result")
