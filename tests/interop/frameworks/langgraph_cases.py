"""Replays of what only LangGraph has: the `messages` stream, and a tool's `Command`."""

from __future__ import annotations

import itertools

import pytest
from langchain_core.language_models import GenericFakeChatModel
from langchain_core.messages import ToolMessage
from langchain_core.tools import tool
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolRuntime
from langgraph.types import Command

from tests.interop.frameworks.drivers import LangGraph, Model, script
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
