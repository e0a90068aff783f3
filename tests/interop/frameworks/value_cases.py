"""A tool's result, its metadata and a model's response come back unchanged, or a replay refuses them by name."""

from __future__ import annotations

import math
import random
from collections import Counter
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from enum import StrEnum
from typing import Any
from zoneinfo import ZoneInfo

import agents
import pydantic_ai
import pytest
from langchain_core.messages import AIMessage, ToolMessage
from langchain_core.runnables import RunnableLambda
from langchain_core.tools import tool
from langgraph.graph import START, StateGraph
from pydantic import BaseModel, Field, SecretStr
from pydantic_ai.models.function import FunctionModel

from tests.interop.frameworks.pattern_cases import World, create_graph, create_openai_agent, create_pydantic_agent
from zenmesh.agent import Failed
from zenmesh.contrib import not_stored
from zenmesh.contrib.langgraph import call_model
from zenmesh.contrib.pydantic_ai import ZenmeshDurability
from zenmesh.testing import run_worker_async

pytestmark = pytest.mark.anyio


class Status(StrEnum):
    PAID = "paid"


class Change(BaseModel):
    name: str = ""
    address: str = ""


class Move(Change):
    at: datetime | None = None


class Account(BaseModel):
    name: str
    note: str = Field("", exclude=True)


@dataclass
class Line:
    amount: Any


@not_stored
class Box(list):
    """Carries values into and out of a task."""


NOON = datetime(2027, 7, 1, 12, tzinfo=ZoneInfo("Europe/Berlin"))
LEAVES = [
    b"%PDF\xe2\xe3",
    b"a,b",
    math.inf,
    NOON,
    Decimal("1.10"),
    Status.PAID,
    Change(name="Anna"),
    Move(at=NOON),
    7,
]
CONTAINERS = [
    list,
    tuple,
    Line,
    lambda items: dict(enumerate(items)),
    lambda items: {"counts": Counter(a=len(items))},
]


def generate(choices, depth):
    if not depth:
        return choices.choice(LEAVES)
    return choices.choice(CONTAINERS)([generate(choices, choices.randrange(depth)) for _ in range(3)])


def describe(value):
    """Return a text that differs if a type, a value or the set fields of a model do."""
    inner = value.values() if isinstance(value, dict) else value if isinstance(value, list | tuple) else ()
    inner = [value.amount] if isinstance(value, Line) else inner
    return repr((type(value), value, sorted(getattr(value, "model_fields_set", ())), list(map(describe, inner))))


async def call_pydantic_tool(function, **options):
    assistant = create_pydantic_agent(World(), "clerk", ("make", {}), tools=[pydantic_ai.Tool(function, **options)])
    return (await assistant.run("Start.")).all_messages()[2].parts[0]


async def pydantic_result(box):
    return (await call_pydantic_tool(lambda: box[0], name="make")).content


async def pydantic_metadata(box):
    return (await call_pydantic_tool(lambda: pydantic_ai.ToolReturn("made", metadata=box[0]), name="make")).metadata


async def pydantic_response(box):
    def make(messages, info):
        return pydantic_ai.ModelResponse([pydantic_ai.TextPart("made", provider_details={"value": box[0]})])

    assistant = pydantic_ai.Agent(FunctionModel(make), name="make", capabilities=[ZenmeshDurability()])
    return (await assistant.run("Start.")).response.parts[0].provider_details["value"]


async def openai_result(box):
    make = agents.function_tool(lambda: box[0], name_override="make")
    result = await agents.Runner.run(create_openai_agent(World(), "clerk", ("make", {}), tools=[make]), "Start.")
    return result.new_items[1].output


async def call_langgraph_tool(**fields):
    @tool(description="Make.")
    async def make() -> Any:
        return ToolMessage("made", tool_call_id="call1", **fields)

    return (await create_graph(World(), ("make", {}), tools=[make]).ainvoke({"messages": ["Start."]}))["messages"][2]


async def langgraph_artifact(box):
    return (await call_langgraph_tool(artifact=box[0])).artifact


async def langgraph_metadata(box):
    return (await call_langgraph_tool(response_metadata={"value": box[0]})).response_metadata["value"]


async def langgraph_response(box):
    model = RunnableLambda(lambda messages: AIMessage("made", additional_kwargs={"value": box[0]}))
    return (await call_model(model, "Start.")).additional_kwargs["value"]


async def langgraph_state(box):
    graph = StateGraph(dict).add_node("make", lambda state: {"value": box[0]}).add_edge(START, "make").compile()
    return (await graph.ainvoke({}))["value"]


PATHS = [
    *(pydantic_result, pydantic_metadata, pydantic_response, openai_result),
    *(langgraph_artifact, langgraph_metadata, langgraph_response, langgraph_state),
]


@pytest.fixture
def anyio_backend():
    return "asyncio"


async def replay(path, value):
    """Return what each attempt has received, and the task."""
    box, received = Box([value]), Box()

    async def worker(task):
        received.append(await path(box))
        await task.ask_async("Continue?")

    def answer(text):
        box[0] = "computed again"
        return "yes"

    return received, await run_worker_async(worker, answers=answer, allow=Failed)


@pytest.mark.parametrize("path", PATHS)
async def test_a_value_comes_back_unchanged(path):
    choices = random.Random(path.__name__)
    value = [*LEAVES, *(generate(choices, 3) for _ in range(20))]
    received, task = await replay(path, value)
    assert task.error is None
    assert list(map(describe, received)) == [describe(value)] * 2


@pytest.mark.parametrize("path", PATHS)
async def test_a_secret_is_not_stored_and_a_replay_refuses_it(path):
    received, task = await replay(path, {"key": SecretStr("hunter2")})
    assert received == [{"key": SecretStr("hunter2")}]
    assert "SecretStr" in str(task.error)
    assert "make" in str(task.error) or path is langgraph_response
    assert "hunter2" not in repr(task)


async def test_an_annotation_restores_a_local_class_and_leaves_out_excluded_fields():
    class Receipt(Account):
        at: datetime

    async def path(box):
        def make() -> Any:
            return box[0]

        make.__annotations__["return"] = Receipt
        return (await call_pydantic_tool(make)).content

    received, task = await replay(path, Receipt(name="Anna", note="private", at=NOON))
    assert list(map(repr, received)) == [repr(Receipt(name="Anna", at=NOON))] * 2
    assert "private" not in repr(task)


async def test_an_excluded_field_is_not_stored_without_an_annotation_either():
    _, task = await replay(pydantic_result, Account(name="Anna", note="private"))
    assert "'note' is excluded" in str(task.error)
    assert ["private" in repr(record) for name, record in task.steps.items() if "call_tool" in name] == [False]


async def test_a_once_only_tool_keeps_a_result_that_has_no_json_form():
    async def path(box):
        options = {"name": "make", "metadata": {"zenmesh": {"once": True}}}
        return (await call_pydantic_tool(lambda: pydantic_ai.ToolReturn("paid", metadata=box[0]), **options)).metadata

    received, task = await replay(path, handle := object())
    assert received == [handle]
    assert "the tool 'make' (metadata)" in str(task.error)


async def test_a_structured_output_keeps_its_unset_fields():
    received, _ = await replay(
        lambda box: call_model(RunnableLambda(lambda messages: box[0]), "Start.", result_type=Move), Move(at=NOON)
    )
    assert list(map(describe, received)) == [describe(Move(at=NOON))] * 2
