"""The adapters away from the manual's path: approvals, repeated and invalid calls, and concurrent runs."""

from __future__ import annotations

import asyncio
import itertools
import json
from contextlib import suppress

import agents
import pydantic_ai
import pytest
from langchain_core.tools import tool
from langchain_openai import ChatOpenAI
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition
from openai import AsyncOpenAI
from pydantic_ai.models.openai import OpenAIChatModel
from pydantic_ai.models.test import TestModel

from tests.support.scripted_model import OUTPUT_TOKENS, Call, Say, ScriptedModel
from tests.support.support_desk import call_in_parallel
from zenmesh import TaskFailed
from zenmesh.agent import UnknownOutcome
from zenmesh.agent.current import FAKE_SCHEMAS
from zenmesh.contrib import langgraph, openai_agents
from zenmesh.contrib import pydantic_ai as pydantic_adapter
from zenmesh.testing import run_with_crashes_async, run_worker_async

pytestmark = pytest.mark.anyio

_KEPT = []  # a client that is garbage-collected would close its connections in another event loop


class Follower(ScriptedModel):
    """A prompt is a list of turns in JSON, each a list of tool calls. The final answer lists the tools' results."""

    def answer(self, request):
        self.queue.append(self._step)
        return super().answer(request)

    def _step(self, request):
        messages = request.body["messages"]
        turns = json.loads(next(message["content"] for message in messages if message["role"] == "user"))
        if (turn := sum(message["role"] == "assistant" for message in messages)) < len(turns):
            return call_in_parallel(request, *(Call(*call) for call in turns[turn]))
        return Say(json.dumps(request.results))


class PydanticAI:
    def __init__(self):
        self.model = OpenAIChatModel("mock")

    async def run(self, prompt, function, options, remote, instructions, client=None):
        assistant = pydantic_ai.Agent(
            self.model,
            name="test",
            instructions=instructions,
            tools=[pydantic_ai.Tool(function, metadata={"zenmesh": options})],
            capabilities=[pydantic_adapter.ZenmeshDurability()],
        )
        toolset = pydantic_ai.FunctionToolset(
            [await pydantic_adapter.remote_tool(name, client=client) for name in remote]
        )
        return (await assistant.run(prompt, toolsets=[toolset] if remote else [])).output


class OpenAIAgents:
    def __init__(self):
        agents.set_tracing_disabled(True)
        self.model = openai_agents.DurableModel(agents.OpenAIChatCompletionsModel("mock", AsyncOpenAI()))

    async def run(self, prompt, function, options, remote, instructions, client=None):
        tools = [openai_agents.durable_tool(agents.function_tool(function), **options)]
        tools += [await openai_agents.remote_tool(name, client=client) for name in remote]
        assistant = agents.Agent(name="test", instructions=instructions, model=self.model, tools=tools)
        return (await agents.Runner.run(assistant, prompt)).final_output


class LangGraph:
    def __init__(self):
        self.model = ChatOpenAI(model="mock")

    async def run(self, prompt, function, options, remote, instructions, client=None):
        tools = [tool(function), *[await langgraph.remote_tool(name, client=client) for name in remote]]
        tools[0].metadata = {"zenmesh": options}

        async def think(state):
            messages = [("system", instructions), *state["messages"]]
            return {"messages": [await langgraph.call_model(self.model.bind_tools(tools), messages)]}

        builder = StateGraph(MessagesState).add_node(think)
        builder.add_node(ToolNode(tools, awrap_tool_call=langgraph.durable_tools)).add_edge(START, "think")
        builder.add_conditional_edges("think", tools_condition).add_edge("tools", "think")
        return (await builder.compile().ainvoke({"messages": [prompt]}))["messages"][-1].text


@pytest.fixture(scope="module")
def anyio_backend():
    return "asyncio"


@pytest.fixture(scope="module")
def server():
    with Follower() as server, pytest.MonkeyPatch.context() as patch:
        patch.setenv("OPENAI_BASE_URL", f"{server.url}/v1")
        patch.setenv("OPENAI_API_KEY", "made-up")
        yield server


@pytest.fixture(scope="module", params=[PydanticAI, OpenAIAgents, LangGraph])
async def framework(request, server):
    _KEPT.append(request.param())
    return _KEPT[-1]


@pytest.fixture
def converse(framework, server):
    """Return a function that has the model make the given turns of calls, and returns the results that it saw."""
    clock = itertools.count()

    async def converse(function, *turns, remote=(), **options):
        instructions = f"The time is {next(clock)}."  # differs in every attempt
        return json.loads(await framework.run(json.dumps(turns), function, options, remote, instructions))

    server.requests.clear()
    yield converse
    assert not server.refused


async def echo(text: str) -> str:
    """Return the text."""
    return text


async def test_an_agent_also_runs_outside_a_task(converse):
    assert await converse(echo, [("echo", {"text": "hi"})]) == ["hi"]


async def test_each_approval_suspends_the_task_and_repeats_no_request(converse, server):
    async def worker(task):
        async def refund(order: str) -> str:
            """Refund an order."""
            return "refunded" if await task.ask_async(f"Refund {order}?", answer_type=bool) else "declined"

        return await converse(refund, [("refund", {"order": "A"})], [("refund", {"order": "A"})])

    run = await run_worker_async(worker, answers=[True, False])
    assert run.result == ["refunded", "declined"]
    assert len(server.requests) == 3


async def test_a_once_only_tool_runs_once_even_if_the_model_repeats_the_call(converse):
    refunds = []

    async def refund(order: str) -> str:
        """Refund an order."""
        refunds.append(order)
        return f"receipt {order}"

    async def worker(task):
        first, second = ("refund", {"order": "A"}), ("refund", {"order": "B"})
        return await converse(refund, [first], [first, second], once=True)

    assert (await run_worker_async(worker)).result == ["receipt A"] * 2 + ["receipt B"]
    assert refunds == ["A", "B"]


async def test_an_unknown_outcome_fails_the_task_instead_of_reaching_the_model(converse):
    async def worker(task):
        return await converse(echo, [("echo", {"text": "hi"})], once=True)

    def check(run):
        assert len(run.actions) <= 1
        if run.crash is not None and run.crash.point in ("before_action", "after_action"):
            assert UnknownOutcome in (type(run.error), type(run.error.__cause__))
        else:
            assert run.result == ["hi"]

    await run_with_crashes_async(worker, allow=Exception, check=check)


async def test_concurrent_runs_keep_their_results_if_they_start_in_another_order(converse, server):
    orders = iter(["AB", "BA"])

    async def worker(task):
        order = next(orders)
        results = await asyncio.gather(*(converse(echo, [("echo", {"text": text})]) for text in order))
        await task.ask_async("Continue?")  # starts a second attempt
        return dict(zip(order, results, strict=True))

    assert (await run_worker_async(worker, answers=["yes"])).result == {"A": ["A"], "B": ["B"]}
    assert len(server.requests) == 4


async def test_the_model_can_correct_the_input_of_a_remote_agent(converse, server):
    def total(numbers: list[int]) -> dict:
        """Add numbers."""
        return {"sum": sum(numbers)}

    async def worker(task):
        turns = [("math_total", {"input": ["one"]})], [("math_total", {"input": [1, 2]})]
        return await converse(echo, *turns, remote=["math.total"])

    refusal, result = (await run_worker_async(worker, agents={"math.total": total})).result
    assert "0: Input should be a valid integer" in refusal
    assert json.loads(result) == {"sum": 3}
    (offer,) = [one["function"] for one in server.requests[0].body["tools"] if one["function"]["name"] != "echo"]
    assert offer["parameters"]["properties"] == {"input": {"type": "array", "items": {"type": "integer"}}}


async def test_the_failure_of_a_remote_agent_ends_the_run(converse):
    async def worker(task):
        return await converse(echo, [("divide", {"input": 0})], remote=["divide"])

    error = (await run_worker_async(worker, agents={"divide": lambda number: 1 / number}, allow=Exception)).error
    failure = error if isinstance(error, TaskFailed) else error.__cause__
    assert failure.error_type == "ZeroDivisionError"


async def test_a_remote_tool_names_the_option_that_the_task_lacks(tmp_path):
    async def worker(task):
        task._socket = str(tmp_path / "absent.sock")  # as on a node, for a task without subtask_depth
        FAKE_SCHEMAS.set(None)
        await pydantic_adapter.remote_tool("vendor")

    run = await run_worker_async(worker, allow=Exception)
    assert "such as 'vendor': submit it with --subtask-depth 1" in str(run.error)


async def test_a_pydantic_ai_model_can_be_replaced_as_the_reference_describes(server):
    durability = pydantic_adapter.ZenmeshDurability()
    assistant = pydantic_ai.Agent("openai-chat:mock", name="test", defer_model_check=True, capabilities=[durability])

    async def worker(task):
        return (await assistant.run("hello")).output

    fake = TestModel(custom_output_text="replaced")
    pydantic_adapter.ZenmeshDurability.from_agent(assistant).register_model("fake", fake)
    with assistant.override(model="fake"):
        assert {run.result for run in await run_with_crashes_async(worker)} == {"replaced"}


@pytest.mark.parametrize("turn_spans", [False, True])
async def test_openai_agents_are_identified_by_name_even_if_their_instructions_change(turn_spans):
    config = agents.RunConfig(tracing_disabled=True, tracing={"include_task_and_turn_spans": turn_spans})
    orders = iter([("French", "German"), ("German", "French")])
    with ScriptedModel() as server:
        server.queue.extend([Say("Bonjour"), Say("Hallo")])

        async def worker(task):
            order, replies = next(orders), {}
            async with AsyncOpenAI(base_url=f"{server.url}/v1", api_key="made-up") as client:
                model = openai_agents.DurableModel(agents.OpenAIResponsesModel("mock", client))
                for name in order:
                    translator = agents.Agent(name, instructions=f"{order[0]} comes first.", model=model)
                    replies[name] = (await agents.Runner.run(translator, "Hello", run_config=config)).final_output
            await task.ask_async("Continue?")  # starts a second attempt
            return replies

        assert (await run_worker_async(worker, answers=["yes"])).result == {"French": "Bonjour", "German": "Hallo"}
        assert len(server.requests) == 2


async def test_openai_agents_do_not_store_an_incomplete_stream():
    with ScriptedModel() as server:
        server.queue.extend([Say("Hal", flaw="cut"), Say("Hello")])

        async def worker(task):
            async with AsyncOpenAI(base_url=f"{server.url}/v1", api_key="made-up") as client:
                model = openai_agents.DurableModel(agents.OpenAIResponsesModel("mock", client))
                config = agents.RunConfig(tracing_disabled=True)
                for _ in range(2):
                    result = agents.Runner.run_streamed(agents.Agent("test", model=model), "Hi", run_config=config)
                    with suppress(agents.ModelBehaviorError):
                        [event async for event in result.stream_events()]
                        await task.ask_async("Continue?")  # starts a second attempt
                        return result.final_output, result.context_wrapper.usage.output_tokens
            raise AssertionError("neither run finished")

        assert (await run_worker_async(worker, answers=["yes"])).result == ["Hello", OUTPUT_TOKENS]
        assert len(server.requests) == 2
