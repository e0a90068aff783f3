"""What a graph's `messages` stream receives when `call_model` returns a stored response."""

from __future__ import annotations

import itertools

import pytest
from langchain_core.language_models import GenericFakeChatModel
from langgraph.graph import START, MessagesState, StateGraph

from zenmesh.contrib.langgraph import call_model
from zenmesh.testing import run_with_crashes_async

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
