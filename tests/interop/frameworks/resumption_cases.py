"""A resumed or retried task keeps its threads, its approved drafts, and each customer's own results."""

from __future__ import annotations

import asyncio
import json
import operator
from dataclasses import dataclass
from typing import Annotated, TypedDict

import pydantic_ai
import pytest
from langchain_core.runnables import RunnableConfig
from langchain_core.tools import tool
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolRuntime
from langgraph.types import Command, RetryPolicy, interrupt

from tests.interop.frameworks.drivers import FRAMEWORKS, LangGraph, Model, PydanticAI, Storage, Tool, script
from zenmesh.agent import Failed, agent
from zenmesh.testing import run_worker_async

pytestmark = pytest.mark.anyio

THREAD = {"configurable": {"thread_id": "customer"}}
TURN = ["human", "ai", "tool", "ai"]
CONFIRM = script([("confirm", {})])
WHOAMI = script([("whoami", {})])


class Log(TypedDict):
    out: Annotated[list[str], operator.add]


@dataclass
class Customer:
    name: str


@pytest.fixture(scope="module")
def anyio_backend():
    return "asyncio"


async def confirm() -> str:
    return "confirmed"


def create_limited_model(turn):
    """Return a model that fails its first request for a turn."""
    errors = [ConnectionError("429")]

    async def limit(instructions, current):
        if current == turn and errors:
            raise errors.pop()

    return Model(before=limit)


async def list_messages(saver):
    state = await LangGraph(Model()).build([], "", saver).aget_state(THREAD)
    return [message.type for message in state.values["messages"]]


def create_graph(*nodes, saver=None):
    builder = StateGraph(Log).add_sequence(nodes).add_edge(START, nodes[0].__name__)
    return builder.compile(saver or InMemorySaver())


async def drive(task, graph, input):
    result = await graph.ainvoke(input, THREAD)
    while "__interrupt__" in result:
        answer = await task.ask_async(result["__interrupt__"][0].value, answer_type=bool)
        result = await graph.ainvoke(Command(resume=answer), THREAD)
    return result


# threads


@pytest.mark.parametrize("needs_approval", [False, True])
@pytest.mark.parametrize("turn", [0, 1])
async def test_a_retried_task_writes_its_finished_turn(turn, needs_approval):
    framework, saver = LangGraph(create_limited_model(turn)), InMemorySaver()

    async def worker(task):
        return await framework.run(CONFIRM, [Tool(confirm, needs_approval=needs_approval)], memory=saver)

    run = await run_worker_async(worker, answers=lambda text: True, retries=1)
    assert run.result["results"] == ["confirmed"]
    assert await list_messages(saver) == TURN


async def test_a_call_whose_error_is_caught_writes_its_progress():
    framework, saver = LangGraph(create_limited_model(1)), InMemorySaver()

    async def worker(task):
        graph = framework.build([Tool(confirm)], "Help.", saver)
        with pytest.raises(ConnectionError):
            await graph.ainvoke({"messages": [CONFIRM]}, THREAD)
        await task.ask_async("Try again?")
        await graph.ainvoke(None, THREAD)
        await task.ask_async("Anything else?")

    async def answer(text):
        assert await list_messages(saver) == (TURN[:3] if text == "Try again?" else TURN)
        return "yes"

    await run_worker_async(worker, answers=answer)
    assert await list_messages(saver) == TURN


@pytest.mark.parametrize("restart", [1, 2, 3])
@pytest.mark.parametrize("is_shared", [False, True])
async def test_a_thread_is_restored_once_after_a_restart(restart, is_shared):
    framework, savers, questions = LangGraph(Model()), [InMemorySaver()], []

    async def chat(task):
        return await framework.run(script(note="other"), memory=savers[-1])

    async def worker(task):
        await task.ask_async("Start?", answer_type=bool)
        await framework.run(CONFIRM, [Tool(confirm, needs_approval=True)], memory=savers[-1])
        await task.ask_async("Anything else?", answer_type=bool)
        await task.ask_async("Really?", answer_type=bool)
        await framework.run(script(), memory=savers[-1])

    async def answer(text):
        questions.append(text)
        if len(questions) == restart:
            savers.append(InMemorySaver())
        if is_shared and text == "Really?":
            await run_worker_async(chat)
        return True

    await run_worker_async(worker, answers=answer)
    assert await list_messages(savers[-1]) == TURN + ["human", "ai"] * (1 + is_shared)


async def test_a_lost_thread_is_not_restored_over_another_task_s_messages():
    framework, savers = LangGraph(Model()), [InMemorySaver()]

    async def chat(task):
        return await framework.run(script(), memory=savers[-1])

    async def worker(task):
        return await framework.run(CONFIRM, [Tool(confirm, needs_approval=True)], memory=savers[-1])

    async def answer(text):
        savers.append(InMemorySaver())
        await run_worker_async(chat)
        return True

    assert "another run has written" in str((await run_worker_async(worker, answers=answer, allow=Failed)).error)
    assert await list_messages(savers[-1]) == ["human", "ai"]


async def test_a_replay_sees_the_turn_of_a_step_that_it_skips():
    framework, saver = LangGraph(Model()), InMemorySaver()

    async def worker(task):
        await task.step_async("greet", lambda: framework.run(script(note="a"), memory=saver))
        reply = await framework.run(script(note="b"), memory=saver)
        await task.ask_async("Send?")
        return reply["notes"]

    assert (await run_worker_async(worker, answers=["yes"])).result == ["a", "b"]


async def test_a_task_can_branch_from_an_earlier_checkpoint():
    def note(state):
        return {"out": ["note"]}

    graph = create_graph(note)
    await graph.ainvoke({"out": ["a"]}, THREAD)
    earlier = (await graph.aget_state(THREAD)).config
    await graph.ainvoke({"out": ["b"]}, THREAD)

    @agent(on_warning="warn")  # the node has no step
    async def worker(task):
        await graph.ainvoke({"out": ["c"]}, earlier)
        await task.ask_async("Continue?")

    await run_worker_async(worker, answers=["yes"])
    assert (await graph.aget_state(THREAD)).values == {"out": ["a", "note", "c", "note"]}


# drafts


@pytest.mark.parametrize("place", ["node", "tool"])
@pytest.mark.parametrize("driver", FRAMEWORKS)
async def test_the_approved_draft_is_the_one_that_is_delivered(driver, place):
    writer = driver(Model())

    async def review() -> str:
        """Write drafts until one is approved."""
        while True:
            draft = (await writer.run(script()))["serial"]
            if interrupt(draft):
                return draft

    async def write(state):
        return {"out": [await review()]}

    async def worker(task):
        if place == "node":
            (delivered,) = (await drive(task, create_graph(write), {"out": []}))["out"]
        else:
            graph = LangGraph(Model()).build([tool(review)], "Help.", InMemorySaver())
            delivered = (await drive(task, graph, {"messages": [script([("review", {})])]}))["messages"][2].text
        await task.ask_async("Anything else?", answer_type=bool)
        return delivered

    run = await run_worker_async(worker, answers=[False, True, True])
    rejected, approved, _ = run.questions
    assert run.result == approved != rejected
    assert len(writer.model.requests) == 2


async def test_a_node_that_is_retried_asks_the_model_again():
    writer, drafts = LangGraph(Model()), []

    async def write(state):
        drafts.append(draft := (await writer.run(script()))["serial"])
        if draft == drafts[0]:
            raise ConnectionError("too long")
        return {"out": [draft] if interrupt(draft) else []}

    async def worker(task):
        retry = RetryPolicy(initial_interval=0, jitter=False)
        builder = StateGraph(Log).add_node(write, retry_policy=retry).add_edge(START, "write")
        return (await drive(task, builder.compile(InMemorySaver()), {"out": []}))["out"]

    run = await run_worker_async(worker, answers=[True])
    assert run.result == run.questions != drafts[:1]


# customers


async def check_replies(serve):
    """Serve two customers with one prompt, and replay them in the other order."""
    orders = iter([("ann", "ben"), ("ben", "ann")])

    async def worker(task):
        names = next(orders)
        replies = dict(zip(names, await asyncio.gather(*map(serve, names)), strict=True))
        await task.ask_async("Send?")
        return {name: reply["results"] for name, reply in replies.items()}

    assert (await run_worker_async(worker, answers=["yes"])).result == {"ann": ["ann"], "ben": ["ben"]}


@pytest.mark.parametrize("kind", [str, Customer, lambda name: [name]], ids=["string", "object", "list"])
@pytest.mark.parametrize("driver", FRAMEWORKS)
async def test_runs_are_told_apart_by_their_tools_closures(driver, kind):
    framework, started = driver(Model()), {}

    async def serve(name):
        started[name] = len(started)
        customer = kind(name)

        async def whoami() -> str:
            assert started
            return "ann" if "ann" in str(customer) else "ben"

        return await framework.run(WHOAMI, [Tool(whoami)])

    await check_replies(serve)
    assert len(framework.model.requests) == 4


@pytest.mark.parametrize("driver", FRAMEWORKS)
async def test_an_object_that_runs_share_does_not_reorder_them(driver):
    framework, cache = driver(Model()), {}

    async def whoami() -> str:
        return cache["name"]

    async def worker(task):
        replies = []
        for _ in range(2):
            replies.append((await framework.run(script(), [Tool(whoami)]))["serial"])
            cache["name"] = "ann"
        await task.ask_async(str(replies))
        return str(replies)

    run = await run_worker_async(worker, answers=lambda text: "yes")
    assert run.questions == [run.result]


def serve_with_pydantic_ai(source, **options):
    async def whoami(context: pydantic_ai.RunContext) -> str:
        return context.user_id or context.metadata["name"]

    assistant = PydanticAI(Model()).build([pydantic_ai.Tool(whoami, metadata={"zenmesh": options})], "Help.", "desk")

    async def serve(name):
        customer = {"metadata": {"name": name}} if source == "metadata" else {"user_id": name}
        return json.loads((await assistant.run(WHOAMI, **customer)).output)

    return serve


def serve_with_langgraph(source, **options):
    class State(MessagesState):
        name: str

    @tool(description="A tool.")
    async def whoami(runtime: ToolRuntime, config: RunnableConfig) -> str:
        return runtime.state.get("name") or config["metadata"]["name"]

    whoami.metadata = {"zenmesh": options}
    builder = LangGraph(Model()).build([whoami], "Help.", state=State).builder

    async def serve(name):
        state, config = ({}, {"metadata": {"name": name}}) if source == "metadata" else ({"name": name}, None)
        result = await builder.compile().ainvoke({"messages": [WHOAMI], **state}, config)
        return json.loads(result["messages"][-1].text)

    return serve


SOURCES = [
    (serve_with_pydantic_ai, "metadata"),
    (serve_with_pydantic_ai, "user_id"),
    (serve_with_langgraph, "metadata"),
    (serve_with_langgraph, "state"),
]


@pytest.mark.parametrize(("create", "source"), SOURCES)
async def test_runs_are_told_apart_by_their_settings(create, source):
    await check_replies(create(source))


@pytest.mark.parametrize(("create", "source"), SOURCES)
async def test_a_once_only_tool_notices_another_customer_in_the_settings(create, source):
    serve, receipts = create(source, once=True), []

    @agent(on_warning="warn")
    async def worker(task):
        for name in ("ann", "ann", "ben"):
            receipts.extend((await serve(name))["results"])

    assert "`key`" in str((await run_worker_async(worker, allow=Failed)).error)
    assert receipts == ["ann", "ann"]


# code that runs again


async def test_a_finished_node_does_not_run_again():
    payments = Storage()

    async def worker(task):
        async def charge(state):
            payments.append(5)

        def review(state):
            interrupt("Confirm?")

        await drive(task, create_graph(charge, review), {"out": []})

    assert ((await run_worker_async(worker, answers=[True])).warnings, payments) == ([], [5])
