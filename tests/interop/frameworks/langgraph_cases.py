"""Replays of what only LangGraph has: the `messages` stream, threads, `interrupt()` and a tool's `Command`."""

from __future__ import annotations

import itertools
import json

import pytest
from langchain_core.language_models import GenericFakeChatModel
from langchain_core.messages import ToolMessage
from langchain_core.tools import tool
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.config import get_config
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolRuntime
from langgraph.types import Command, interrupt

from tests.interop.frameworks.drivers import LangGraph, Model, Tool, script
from zenmesh.agent import Failed
from zenmesh.contrib.langgraph import call_model
from zenmesh.testing import run_with_crashes_async, run_worker_async

pytestmark = pytest.mark.anyio


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.mark.parametrize("returns_message", [False, True])
async def test_every_attempt_streams_the_same_text(returns_message):
    planner = GenericFakeChatModel(messages=itertools.repeat("a private plan"), tags=["nostream"])
    writer = GenericFakeChatModel(messages=itertools.repeat("a first draft")).with_config(tags=["draft"])

    async def draft(state):
        await call_model(planner, "Plan")
        reply = await call_model(writer, "Write")
        return {"messages": [reply]} if returns_message else {}

    async def write(task):
        graph = StateGraph(MessagesState).add_node(draft).add_edge(START, "draft").compile()
        items = [item async for item in graph.astream({"messages": []}, stream_mode="messages")]
        assert all(metadata["tags"] == ["draft"] for _, metadata in items)
        return "".join(message.text for message, _ in items)

    assert {run.result for run in await run_with_crashes_async(write)} == {"a first draft"}


@pytest.mark.parametrize("subgraphs", [False, True])
async def test_a_replay_streams_the_responses_of_a_stored_sub_agent(subgraphs):
    attempts = []

    async def worker(task):
        driver = LangGraph(Model())
        graph, prompt = driver.build([driver.delegate([])], "Help."), script([("delegate", {"input": script()})])
        items = [
            one async for one in graph.astream({"messages": [prompt]}, stream_mode="messages", subgraphs=subgraphs)
        ]
        items = items if subgraphs else [((), one) for one in items]
        attempts.append([(len(path), data["langgraph_node"], message.text) for path, (message, data) in items])
        await task.ask_async("Continue?")

    await run_worker_async(worker, answers=["yes"])
    assert attempts[0] == attempts[1]
    assert any(depth == 1 and "Assist." in text for depth, _, text in attempts[1]) == subgraphs


async def test_a_stored_command_refers_to_the_messages_of_this_attempt():
    calls = []

    @tool
    def transfer(runtime: ToolRuntime) -> Command:
        """Hand the conversation to another agent."""
        calls.append("transfer")
        messages = [*runtime.state["messages"], ToolMessage("moved", tool_call_id=runtime.tool_call_id)]
        return Command(goto="hotels", graph=Command.PARENT, update={"messages": messages})

    async def worker(task):
        driver = LangGraph(Model())
        builder = StateGraph(MessagesState).add_node("flights", driver.build([transfer], "flights"))
        graph = builder.add_node("hotels", driver.build([], "hotels")).add_edge(START, "flights").compile()
        state = await graph.ainvoke({"messages": [script([("transfer", {})])]})
        await task.ask_async("Continue?")
        return [message.type for message in state["messages"]]

    assert (await run_worker_async(worker, answers=["yes"])).result == ["human", "ai", "tool", "ai"]
    assert calls == ["transfer"]


PAY = [("pay", {"amount": 5})]


async def run_with_answers(tool, turns, answers):
    async def worker(task):
        graph, config = (
            LangGraph(Model()).build([tool], "Help.", InMemorySaver()),
            {"configurable": {"thread_id": "t"}},
        )
        state = await graph.ainvoke({"messages": [script(*turns)]}, config)
        for answer in answers:
            state = await graph.ainvoke(Command(resume=answer), config)
        await task.ask_async("Continue?")
        return json.loads(state["messages"][-1].text)["results"]

    return await run_worker_async(worker, answers=["yes"], allow=Failed)


@pytest.mark.parametrize("has_happened", [False, True])
async def test_a_once_only_tool_that_acts_before_an_interrupt_does_not_act_again(has_happened):
    paid = []

    async def pay(amount: int) -> str:
        paid.append(amount)
        return interrupt("Where should the receipt go?")

    options = {"happened": lambda context, amount: bool(paid)} if has_happened else {}
    run = await run_with_answers(Tool(pay, {"once": True, **options}), [PAY], ["mail"])
    assert "Call interrupt() before the action" in str(run.error)
    assert paid == [5]


async def test_a_rejected_once_only_call_can_be_approved_later_but_acts_once():
    paid = []

    async def pay(amount: int) -> str:
        if interrupt("Pay?") == "no":
            return "rejected"
        paid.append(amount)
        return "paid"

    tool = Tool(pay, {"once": True, "happened": lambda context, amount: "paid" if paid else None})
    run = await run_with_answers(tool, [PAY] * 3, ["no", "yes", "of course"])
    assert (run.result, paid) == (["rejected", "paid", "paid"], [5])


async def test_a_once_only_tool_notices_another_customer_in_the_config():
    async def pay(amount: int) -> str:
        return get_config()["configurable"]["customer"]

    async def worker(task):
        graph = LangGraph(Model()).build([Tool(pay, {"once": True})], "Help.")
        for name in ("ann", "bob"):
            await graph.ainvoke({"messages": [script(PAY)]}, {"configurable": {"customer": name}})

    assert "`key`" in str((await run_worker_async(worker, allow=Failed)).error)


async def test_a_graph_that_waits_does_not_replace_the_turn_of_another_task():
    driver, memory, other = LangGraph(Model()), InMemorySaver(), script(note="other")

    async def chat(task):
        await driver.run(other, memory=memory)

    async def worker(task):
        async def ask() -> str:
            return await task.ask_async("Continue?")

        await driver.run(script([("ask", {})]), [Tool(ask)], memory=memory)

    async def answer(text):
        await run_worker_async(chat)
        return "yes"

    assert "another run has written" in str((await run_worker_async(worker, answers=answer, allow=Failed)).error)
    assert await driver.read_prompts(memory) == [other]
