"""Replays of what only the OpenAI Agents SDK has: handoff callbacks, error handlers and typed tool outputs."""

from __future__ import annotations

import itertools

import agents
import pytest
from pydantic import BaseModel

from tests.interop.frameworks.drivers import Model, OpenAIAgents, script
from zenmesh.agent import InvalidInput
from zenmesh.contrib.openai_agents import durable_tool
from zenmesh.testing import run_worker_async

pytestmark = pytest.mark.anyio


class Booking(BaseModel):
    flight: int = 0


@pytest.fixture
def anyio_backend():
    return "asyncio"


async def test_a_handoff_callback_runs_once_and_keeps_its_changes():
    flights = itertools.count(100)

    async def choose_flight(context):
        context.context.flight = next(flights)

    async def worker(task):
        driver, booking = OpenAIAgents(Model()), Booking()
        handoff = agents.handoff(driver.build([], "Book.", "seats"), on_handoff=choose_flight)
        triage = driver.build([], "Route.", "triage", handoffs=[handoff])
        result = await agents.Runner.run(triage, script([("transfer_to_seats", {})]), context=booking)
        await task.ask_async("Continue?")
        return booking.flight, result.last_agent.name

    assert (await run_worker_async(worker, answers=["yes"])).result == [100, "seats"]


async def test_a_stored_output_keeps_its_class():
    @agents.function_tool
    async def book() -> Booking:
        return Booking(flight=7)

    def finish(context, results):
        return agents.ToolsToFinalOutputResult(True, f"flight {results[0].output.flight}")

    async def worker(task):
        assistant = OpenAIAgents(Model()).build([durable_tool(book)], "Book.", "seats", tool_use_behavior=finish)
        result = await agents.Runner.run(assistant, script([("book", {})]))
        await task.ask_async("Continue?")
        return result.final_output

    assert (await run_worker_async(worker, answers=["yes"])).result == "flight 7"


async def test_the_default_error_handler_does_not_hide_invalid_input():
    @agents.function_tool
    async def book() -> str:
        raise InvalidInput("no such flight")

    async def worker(task):
        await OpenAIAgents(Model()).run(script([("book", {})]), [durable_tool(book)])

    assert str((await run_worker_async(worker, allow=InvalidInput)).error) == "no such flight"
