"""Tools without `durable_tool`, nodes without a step, and their events: a replay skips them, or stops before them.

`steps_of_0_11.json` has the steps that 0.11 had stored for the programs in `WAITING` when they asked their question.
"""

from __future__ import annotations

import asyncio
import json
import operator
import uuid
from pathlib import Path
from typing import Annotated, TypedDict

import agents
import anyio.to_thread
import pytest
from langchain_core.callbacks import adispatch_custom_event
from langchain_core.language_models.fake_chat_models import GenericFakeChatModel
from langchain_core.messages import RemoveMessage
from langchain_core.tools import tool
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.config import get_stream_writer
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode
from langgraph.types import Command, interrupt
from openai.types import responses
from pydantic import SecretStr

from tests.interop.frameworks.pattern_cases import THREAD, ChatModel, OpenAIModel, World, create_graph, list_texts
from tests.interop.frameworks.upgrade_cases import create_execution
from zenmesh.agent import Failed
from zenmesh.agent.current import CURRENT_TASK
from zenmesh.contrib.langgraph import call_model
from zenmesh.contrib.openai_agents import DurableModel, durable_tool
from zenmesh.testing import run_with_crashes_async, run_worker_async

pytestmark = pytest.mark.anyio

PROGRAMS = []
REPEATABLE = {"zenmesh": {"repeatable": True}}
SEEN = []


def program(function):
    PROGRAMS.append(function)
    return function


@pytest.fixture
def anyio_backend():
    return "asyncio"


async def run_until_stopped(run):
    """Return the world and the error of a program whose replay must stop."""
    world = World()
    task = await run_worker_async(lambda task: run(world), answers=world.answer, allow=Failed)
    return world, str(task.error)


# OpenAI Agents SDK


class NativeModel(OpenAIModel):
    """Calls a built-in tool once for each of `calls`."""

    async def get_response(self, system_instructions, input, *args, **kwargs):
        outputs = [item.get("output") for item in input if item.get("type", "").endswith("_output")]
        self.world.requests += 1
        if len(outputs) < len(self.calls):
            kind, fields = self.calls[len(outputs)]
            name = f"call{self.world.requests}"
            item = kind.model_validate({"id": name, "call_id": name, "status": "completed", **fields})
        else:
            text = responses.ResponseOutputText(type="output_text", text=str(outputs), annotations=[])
            fields = {"type": "message", "role": "assistant", "status": "completed"}
            item = responses.ResponseOutputMessage(id="reply", content=[text], **fields)
        return agents.ModelResponse(output=[item], usage=agents.Usage(), response_id=None)


def create_refund(world, **options):
    async def refund(context, text):
        return world.act(f"refund {json.loads(text)['order']}")

    schema = {"type": "object", "properties": {"order": {"type": "integer"}}}
    return agents.FunctionTool("refund", "Refund.", schema, refund, **options)


def create_clerk(world, tools, wrap=DurableModel, **options):
    calls = [("refund", {"order": 1}), ("refund", {"order": 2})]
    return agents.Agent("clerk", model=wrap(OpenAIModel(world, calls)), tools=tools, **options)


async def run_and_ask(world, assistant, **options):
    result = await agents.Runner.run(assistant, "Start.", **options)
    while result.interruptions:
        await world.ask(f"Allow {result.interruptions[0].arguments}?")
        (state := result.to_state()).approve(result.interruptions[0])
        result = await agents.Runner.run(assistant, state)
    await world.ask("Close?")
    return result.final_output


@program
async def hand_built_tool(world):
    return await run_and_ask(world, create_clerk(world, [create_refund(world)]))


@program
async def approved_tool(world):
    return await run_and_ask(world, create_clerk(world, [create_refund(world, needs_approval=True)]))


@program
async def decorated_tool_that_changes_its_context(world):
    @agents.function_tool
    def refund(context: agents.RunContextWrapper[list], order: int) -> str:
        context.context.append(world.act(f"refund {order}"))
        return "done"

    return await run_and_ask(world, create_clerk(world, [refund]), context=(receipts := [])), receipts


@program
async def agent_as_a_tool_whose_model_is_not_stored(world):
    clerk = create_clerk(world, [create_refund(world)], wrap=lambda model: model).as_tool("clerk", "Refund.")
    model = DurableModel(OpenAIModel(world, [("clerk", {"input": "Refund."})]))
    return await run_and_ask(world, agents.Agent("manager", model=model, tools=[clerk]))


async def call_twice(world, tool, kind, **fields):
    model = DurableModel(NativeModel(world, [(kind, fields)] * 2))
    return await run_and_ask(world, agents.Agent("operator", model=model, tools=[tool]))


@program
async def shell_tool(world):
    def execute(request):
        return agents.ShellResult([agents.ShellCommandOutput(stdout=world.act(request.data.action.commands[0]))])

    kind, action = responses.ResponseFunctionShellToolCall, {"commands": ["deploy"]}
    return await call_twice(world, agents.ShellTool(executor=execute), kind, type="shell_call", action=action)


@program
async def local_shell_tool(world):
    shell = agents.LocalShellTool(lambda request: world.act(request.data.action.command[0]))
    kind, action = responses.response_output_item.LocalShellCall, {"command": ["deploy"], "env": {}, "type": "exec"}
    return await call_twice(world, shell, kind, type="local_shell_call", action=action)


@program
async def custom_tool_that_fails(world):
    def query(context, text):
        raise ValueError(world.act(text))

    kind, fields = responses.ResponseCustomToolCall, {"type": "custom_tool_call", "name": "sql", "input": "DELETE"}
    return await call_twice(world, agents.CustomTool("sql", "Run SQL.", query), kind, **fields)


@program
async def patch_tool(world):
    class Editor:
        def delete_file(self, operation):
            return agents.ApplyPatchResult(output=world.act(operation.path))

    kind, operation = responses.ResponseApplyPatchToolCall, {"type": "delete_file", "path": "notes"}
    return await call_twice(
        world, agents.ApplyPatchTool(Editor()), kind, type="apply_patch_call", operation=operation
    )


def create_computer(world):
    class Browser(agents.Computer):
        def click(self, x, y, button):
            world.act("click")

        def screenshot(self):
            return str(len(world.actions))

        double_click = drag = keypress = move = scroll = type = wait = None

    fields = {"type": "computer_call", "action": {"type": "click", "button": "left", "x": 1, "y": 1}}
    return agents.ComputerTool(Browser()), responses.ResponseComputerToolCall, {**fields, "pending_safety_checks": []}


@program
async def computer_tool(world):
    computer, kind, fields = create_computer(world)
    return await call_twice(world, computer, kind, **fields)


async def test_a_replay_does_not_click_on_a_new_screen():
    async def run(world):
        computer, kind, fields = create_computer(world)
        assistant = agents.Agent(
            "operator", model=DurableModel(NativeModel(world, [(kind, fields)])), tools=[computer]
        )
        await run_and_ask(world, assistant)
        await agents.Runner.run(assistant, "Confirm the order.")

    world, error = await run_until_stopped(run)
    assert (world.actions, "declare_stateless('Browser')" in error) == (["click"], True)


@pytest.mark.parametrize("adapt", [lambda tool: tool, durable_tool])
async def test_a_replay_stops_before_the_tool_of_a_model_that_is_not_stored(adapt):
    world, error = await run_until_stopped(
        lambda world: run_and_ask(world, create_clerk(world, [adapt(create_refund(world))], lambda model: model))
    )
    assert (world.actions, "DurableModel" in error) == (["refund 1", "refund 2"], True)


async def test_a_replay_stops_before_a_handoff_that_is_built_by_hand():
    async def run(world):
        async def escalate(context, text):
            world.act("page")
            return agents.Agent("expert", model=DurableModel(OpenAIModel(world, [])))

        handoff = agents.Handoff("escalate", "Escalate.", {}, escalate, "expert")
        model = DurableModel(OpenAIModel(world, [("escalate", {})]))
        await run_and_ask(world, agents.Agent("triage", model=model, handoffs=[handoff]))

    world, error = await run_until_stopped(run)
    assert (world.actions, "on_handoff" in error) == (["page"], True)


# LangGraph


class Log(TypedDict):
    log: Annotated[list, operator.add]


def chain(state, *nodes, **options):
    return StateGraph(state).add_sequence(nodes).add_edge(START, nodes[0].__name__).compile(**options)


@program
async def nodes_around_an_approval(world):
    def review(state):
        return {"log": [world.act(f"refund {interrupt('Refund?')}")]}

    def confirm(state):
        return {"log": [interrupt("Really?")]}

    async def charge(state):
        return {"log": [world.act("charge")]}

    builder = StateGraph(Log).add_sequence([charge, ("inner", chain(Log, review, confirm))]).add_edge(START, "charge")
    graph, answers = builder.compile(world.saver), iter(["first", "second"])
    state = await graph.ainvoke({"log": []}, THREAD)
    while "__interrupt__" in state:
        await world.ask(state["__interrupt__"][0].value)
        state = await graph.ainvoke(Command(resume=next(answers)), THREAD)
    await world.ask("Close?")
    return state["log"]


@program
async def blocking_graph_with_a_loop(world):
    def charge(state):
        return Command(update={"log": [world.act("charge")]}, goto="charge" if len(state["log"]) < 2 else [])

    state = chain(Log, charge).invoke({"log": []})
    await world.ask("Close?")
    return state


@program
async def node_that_trims_messages_and_changes_its_context(world):
    def trim(state, runtime):
        runtime.context["receipt"] = world.act("archive")
        get_stream_writer()(("archived", b"\xff"))
        return {"messages": [RemoveMessage(state["messages"][0].id)]}

    stream = chain(MessagesState, trim).astream(
        {"messages": ["old", "new"]}, context=(receipts := {"receipt": None}), stream_mode=["custom", "values"]
    )
    items = [repr(item) if mode == "custom" else list_texts(item) async for mode, item in stream]
    await world.ask("Close?")
    return items, receipts


@program
async def node_whose_failure_is_caught(world):
    def charge(state):
        raise ValueError(world.act("charge"))

    with pytest.raises(ValueError, match="charge") as raised:
        await chain(Log, charge).ainvoke({"log": []})
    await world.ask("Close?")
    return str(raised.value)


@program
async def concurrent_runs_that_start_in_another_order(world):
    async def charge(state):
        return {"log": [world.act(state["log"][0])]}

    customers = ["bob", "ann"] if world.actions else ["ann", "bob"]
    states = await asyncio.gather(*(chain(Log, charge).ainvoke({"log": [name]}) for name in customers))
    await world.ask("Close?")
    return sorted(state["log"] for state in states)


@program
async def tool_node_without_durable_tools(world):
    @tool(description="Refund.")
    def refund() -> str:
        return world.act("refund")

    async def think(state):
        return {"messages": [await call_model(ChatModel(world=world, calls=[("refund", {})]), state["messages"])]}

    state = await chain(MessagesState, think, ("tools", ToolNode([refund]))).ainvoke({"messages": ["Refund."]})
    await world.ask("Close?")
    return list_texts(state)


async def read_events(world, graph):
    """Return what identifies each event, with a model's consecutive chunks as one."""
    events, names = [], {}
    async for event in graph.astream_events({"messages": ["Start."]}):
        names.setdefault(event["run_id"], event["name"])
        data = event["data"]
        value = data if event["event"] == "on_custom_event" else data.get("chunk", data.get("output"))
        text = getattr(value, "text", value if isinstance(value, str) else "")
        if event["event"] == "on_chat_model_stream" == events[-1][0] if events else False:
            events[-1][-1] += text
        else:
            path = [names[id] for id in (*event["parent_ids"], event["run_id"])]
            events.append([event["event"], path, event["tags"], event["metadata"].get("langgraph_node"), text])
    await world.ask("Send?")
    return events


@program
async def events_of_models_and_tools(world):
    @tool(description="Search.")
    async def search() -> str:
        await adispatch_custom_event("progress", "half")
        return world.act("search")

    return await read_events(world, create_graph(world, ("search", {}), tools=[search]))


def create_writer():
    model = GenericFakeChatModel(messages=iter(["Dear customer, hello", "Regards, the shop"]))

    async def greet(state):
        return {"messages": [await call_model(model, state["messages"])]}

    async def sign(state):
        return {"messages": [await GenericFakeChatModel(messages=iter(["Regards, us"])).ainvoke("Sign.")]}

    return chain(MessagesState, greet, sign)


@program
async def events_with_tokens(world):
    events = await read_events(world, create_writer())
    assert [one[-1] for one in events if one[0] == "on_chat_model_stream"] == ["Dear customer, hello", "Regards, us"]
    return events


@program
async def messages_of_version_3(world):
    run = await create_writer().astream_events({"messages": ["Start."]}, version="v3")
    texts = [str(await message.text) async for message in run.messages]
    await world.ask("Send?")
    return texts


@pytest.mark.filterwarnings("ignore::Warning")
@pytest.mark.parametrize("run", PROGRAMS, ids=lambda run: run.__name__)
async def test_a_replayed_program_behaves_as_it_does_outside_a_task(run):
    plain, replayed = World(), World()
    expected = json.loads(json.dumps(await run(plain)))
    task = await run_worker_async(lambda task: run(replayed), answers=replayed.answer)
    assert (task.result, task.warnings) == (expected, [])
    assert (replayed.actions, replayed.requests) == (plain.actions, plain.requests)
    assert replayed.questions == plain.questions != []


@pytest.mark.parametrize("run", [approved_tool, concurrent_runs_that_start_in_another_order])
async def test_a_crash_repeats_at_most_the_call_in_progress(run):
    world = World()

    def check(task):
        assert len(set(world.actions)) == 2 <= len(world.actions) <= 3

    await run_with_crashes_async(lambda task: run(world), answers=world.answer, reset=world.__init__, check=check)


@pytest.mark.filterwarnings("ignore::Warning")
async def test_a_replay_stops_if_it_cannot_repeat_a_stream():
    async def run(world):
        async for _ in create_writer().astream_log({"messages": ["Start."]}):
            pass
        await world.ask("Send?")

    assert "the events of the model of the node 'greet' were not stored" in (await run_until_stopped(run))[1]


@pytest.mark.parametrize(
    ("mistake", "problem"), [("secret", "SecretStr"), ("global", "'SEEN'"), ("input", "another input")]
)
@pytest.mark.parametrize("metadata", [None, REPEATABLE])
async def test_a_replay_stops_before_a_node_that_it_cannot_skip_unless_that_is_repeatable(mistake, problem, metadata):
    async def run(world):
        def log_in(state):
            world.act("log in")
            SEEN.extend([None] * (mistake == "global"))
            return {"log": [SecretStr("hunter2")] * (mistake == "secret")}

        graph = StateGraph(Log).add_node(log_in, metadata=metadata).add_edge(START, "log_in").compile()
        await graph.ainvoke({"log": [uuid.uuid4()] * (mistake == "input")})
        await world.ask("Close?")
        return len(SEEN)

    world, error = await run_until_stopped(run)
    assert (len(world.actions), problem in error) == ((2, False) if metadata else (1, True))


async def test_a_whole_graph_can_be_repeatable():
    async def run(world):
        def look_up(state):
            world.act("look up")

        await chain(Log, look_up).ainvoke({"log": []}, {"metadata": REPEATABLE})
        await world.ask("Close?")

    world, error = await run_until_stopped(run)
    assert (world.actions, error) == (["look up"] * 2, "None")


async def test_what_a_node_writes_to_the_stream_is_replayed():
    def report(state):
        CURRENT_TASK.get().write(uuid.uuid4().hex)

    async def worker(task):
        await chain(Log, report, checkpointer=InMemorySaver()).ainvoke({"log": []}, THREAD)
        await task.ask_async("Close?")

    first, _restart, replayed = (await run_worker_async(worker, answers=["yes"])).stream
    assert replayed == first


# tasks that 0.11 has left waiting


async def node_without_a_step(world, question="Close?"):
    def charge(state):
        world.act("charge")

    await chain(Log, charge).ainvoke({"log": []})
    await world.ask(question)


async def model_and_tools(world):
    @tool(description="Refund.")
    async def refund() -> str:
        return world.act("refund")

    await create_graph(world, ("refund", {}), tools=[refund]).ainvoke({"messages": ["Refund."]})
    await world.ask("Close?")
    await node_without_a_step(world, "Archive?")


# Each program, what it must do after the upgrade, and whether it must stop instead.
WAITING = [
    (hand_built_tool, [], True),
    (approved_tool, ["refund 1", "refund 2"], False),
    (node_without_a_step, [], True),
    (model_and_tools, ["charge"], False),
]


async def resume(name, world, run):
    """Continue the task that 0.11 has stored for the program `name`."""
    world.requests = 100  # the IDs of new calls must differ from the stored ones
    execution = create_execution(None, lambda task, _: run(world), on_warning="fail", answers=world.answer)
    for step in json.loads(Path(__file__).with_name("steps_of_0_11.json").read_bytes())[name]:
        execution.store(False, step["name"], step)
    return await anyio.to_thread.run_sync(execution.execute)


@pytest.mark.parametrize(("run", "actions", "must_stop"), WAITING)
async def test_a_task_of_0_11_continues_or_stops_without_repeating_a_call(run, actions, must_stop):
    task = await resume(run.__name__, world := World(), run)
    assert (world.actions, "version 0.11 has started this task" in str(task.error)) == (actions, must_stop)
    assert must_stop or task.error is None
