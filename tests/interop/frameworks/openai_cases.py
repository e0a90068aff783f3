"""Replays of what only the OpenAI Agents SDK has: sessions, handoff callbacks, error handlers and typed outputs."""

from __future__ import annotations

import itertools

import agents
import pytest
from pydantic import BaseModel

from tests.interop.frameworks.drivers import Model, OpenAIAgents, script
from zenmesh.agent import InvalidInput
from zenmesh.contrib.openai_agents import durable_tool
from zenmesh.testing import run_with_crashes_async, run_worker_async

pytestmark = pytest.mark.anyio


class Booking(BaseModel):
    flight: int = 0


@pytest.fixture
def anyio_backend():
    return "asyncio"


async def test_a_handoff_callback_runs_once_and_keeps_its_changes():
    flights = (number for number in itertools.count(100))  # stands for a service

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


@pytest.mark.parametrize("is_file", [False, True])
async def test_a_history_that_is_deleted_during_a_question_stays_deleted(tmp_path, is_file):
    in_memory = agents.SQLiteSession("customer")

    def open_session():
        return agents.SQLiteSession("customer", tmp_path / "sessions.db") if is_file else in_memory

    async def worker(task):
        await OpenAIAgents(Model()).run(script(), memory=open_session())
        await task.ask_async("Continue?")

    async def answer(text):
        assert len(await open_session().get_items()) == 2
        await open_session().clear_session()
        return "yes"

    await run_worker_async(worker, answers=answer)
    assert await open_session().get_items() == []


async def test_a_write_is_not_repeated_if_another_task_appends_during_a_crash():
    history, own = [], {"role": "user", "content": "own"}

    class Session(agents.memory.SessionABC):
        session_id = "customer"

        async def get_items(self, limit=None):
            return history[-limit:] if limit else history[:]

        async def add_items(self, items):
            history.extend(items)

        pop_item = clear_session = None

    async def worker(task):
        history.append({"role": "user", "content": f"message {len(history)} of another task"})
        await Session().add_items([own])

    def check(run):
        assert history.count(own) == 1

    await run_with_crashes_async(worker, reset=history.clear, check=check)
