"""Programs in the styles that the frameworks document, each with a question in the middle.

A program runs once outside a task, where the adapters do nothing, and once as a task that is replayed after each
question. Its result, actions, questions and number of model requests must be the same. The model and the services
number their responses, so a repeated call changes the result.
"""

from __future__ import annotations

import asyncio
import json
import operator
import threading
import uuid
from dataclasses import dataclass, field
from typing import Annotated, Any, TypedDict

import agents
import pydantic_ai
import pytest
from agents.extensions.handoff_filters import remove_all_tools
from langchain_core.language_models import BaseChatModel
from langchain_core.messages import AIMessage, ToolMessage
from langchain_core.outputs import ChatGeneration, ChatResult
from langchain_core.runnables import RunnableLambda
from langchain_core.tools import tool
from langgraph import func
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.config import get_store, get_stream_writer
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, ToolRuntime, create_react_agent, tools_condition
from langgraph.store.memory import InMemoryStore
from langgraph.types import Command, Send, interrupt
from openai.types import responses
from pydantic_ai.capabilities import HandleDeferredToolCalls
from pydantic_ai.models.function import DeltaToolCall, FunctionModel

from zenmesh.agent import Failed
from zenmesh.agent.current import CURRENT_TASK
from zenmesh.contrib.langgraph import call_model, durable_tools
from zenmesh.contrib.openai_agents import DurableModel, durable_tool
from zenmesh.contrib.pydantic_ai import ZenmeshDurability
from zenmesh.testing import run_worker_async

pytestmark = [pytest.mark.anyio, pytest.mark.filterwarnings("ignore:create_react_agent")]

agents.set_tracing_disabled(True)

PROGRAMS = []
THREAD = {"configurable": {"thread_id": "1"}}


class World:
    """What outlives an attempt."""

    __module__ = "http.client"  # the adapters do not look inside a library's client

    def __init__(self):
        self.requests, self.actions, self.questions = 0, [], []
        self.store, self.saver, self.session = InMemoryStore(), InMemorySaver(), agents.SQLiteSession("1")

    def act(self, what):
        self.actions.append(what)
        return f"{what} #{len(self.actions)}"

    async def ask(self, text):
        if (task := CURRENT_TASK.get()) is not None:
            return await task.ask_async(text, answer_type=bool)
        return self.answer(text)

    def answer(self, text):
        self.questions.append(text)
        return True

    def respond(self, calls, seen):
        """Return the next of `calls`, or else a reply. `seen` has the conversation's prompts and tool results."""
        self.requests += 1
        kinds = [kind for kind, _ in seen]
        if (done := kinds[::-1].index("prompt") if "prompt" in kinds else len(kinds)) < len(calls):
            return f"call{self.requests}", *calls[done]
        return f"reply {self.requests} to {[str(content) for _, content in seen]}"


def program(function):
    PROGRAMS.append(function)
    return function


@pytest.fixture
def anyio_backend():
    return "asyncio"


# pydantic-ai


def create_pydantic_agent(world, name, *calls, handler=None, capabilities=(), **options):
    def respond(messages):
        kinds = {"user-prompt": "prompt", "tool-return": "result", "retry-prompt": "result"}
        parts = [part for message in messages for part in message.parts if part.part_kind in kinds]
        return world.respond(calls, [(kinds[part.part_kind], part.content) for part in parts])

    async def request(messages, info):
        if isinstance(response := respond(messages), str):
            return pydantic_ai.ModelResponse([pydantic_ai.TextPart(response)])
        return pydantic_ai.ModelResponse([pydantic_ai.ToolCallPart(*response[1:], response[0])])

    async def stream(messages, info):
        if isinstance(response := respond(messages), str):
            yield response[:5]
            yield response[5:]
        else:
            yield {0: DeltaToolCall(response[1], json.dumps(response[2]), tool_call_id=response[0])}

    capabilities = [*capabilities, ZenmeshDurability(event_stream_handler=handler)]
    model = FunctionModel(request, stream_function=stream)
    return pydantic_ai.Agent(model, name=name, capabilities=capabilities, **options)


@program
async def pydantic_ai_tool_with_deps_and_a_retry(world):
    async def roll(context: pydantic_ai.RunContext[dict], sides: int) -> str:
        context.deps["tries"] += 1
        if sides < 2:
            raise pydantic_ai.ModelRetry("too few sides")
        return world.act("roll")

    game = create_pydantic_agent(world, "game", ("roll", {"sides": 1}), ("roll", {"sides": 6}), tools=[roll])
    result = await game.run("Play.", deps=(deps := {"tries": 0}))
    await world.ask("Again?")
    return result.output, deps


@program
async def pydantic_ai_delegation_with_shared_usage(world):
    notes = []

    async def note(text: str) -> str:
        notes.append(world.act(text))
        return "noted"

    writer = create_pydantic_agent(world, "writer", ("note", {"text": "pun"}), tools=[note])

    async def delegate(context: pydantic_ai.RunContext[None]) -> str:
        return (await writer.run("Write.", usage=context.usage)).output

    result = await create_pydantic_agent(world, "editor", ("delegate", {}), tools=[delegate]).run("Pick.")
    await world.ask("Publish?")
    return result.output, result.usage.requests, notes


@program
async def pydantic_ai_handoff_in_an_output_function(world):
    async def query() -> str:
        return world.act("query")

    analyst = create_pydantic_agent(world, "analyst", ("query", {}), tools=[query])

    async def hand_off(context: pydantic_ai.RunContext[None], request: str) -> str:
        return (await analyst.run(request, message_history=context.messages[:-1])).output

    output = pydantic_ai.ToolOutput(hand_off, name="hand_off")
    router = create_pydantic_agent(world, "router", ("hand_off", {"request": "Count."}), output_type=output)
    result = await router.run("How many?")
    await world.ask("Send?")
    return result.output


@program
async def pydantic_ai_output_function_that_acts(world):
    async def book(context: pydantic_ai.RunContext[list], city: str) -> str:
        context.deps.append(city)
        return world.act(f"book {city}")

    output = pydantic_ai.ToolOutput(book, name="book")
    clerk = create_pydantic_agent(world, "clerk", ("book", {"city": "Oslo"}), output_type=output)
    result = await clerk.run("Book.", deps=(cities := []))
    await world.ask("Send?")
    return result.output, cities


@program
async def pydantic_ai_output_function_that_asks_for_a_retry(world):
    async def run_query(query: str) -> str:
        if "*" in query:
            raise pydantic_ai.ModelRetry(world.act("reject"))
        return world.act(query)

    calls = [("run_query", {"query": query}) for query in ("select *", "select name")]
    output = pydantic_ai.ToolOutput(run_query, name="run_query")
    result = await create_pydantic_agent(world, "sql", *calls, output_type=output).run("Names?")
    await world.ask("Send?")
    return result.output


@program
async def pydantic_ai_message_history(world):
    assistant = create_pydantic_agent(world, "assistant")
    saved = (await assistant.run("Tell a joke.")).all_messages_json()
    await world.ask("Explain it?")
    history = pydantic_ai.ModelMessagesTypeAdapter.validate_json(saved)
    return (await assistant.run("Explain.", message_history=history)).output


@program
async def pydantic_ai_approval_and_external_tool(world):
    async def update(context: pydantic_ai.RunContext[None]) -> str:
        if not context.tool_call_approved:
            raise pydantic_ai.ApprovalRequired(metadata={"reason": "protected"})
        return world.act("update")

    async def calculate() -> str:
        raise pydantic_ai.CallDeferred(metadata={"job": world.act("start")})

    calls, output = [("update", {}), ("calculate", {})], [str, pydantic_ai.DeferredToolRequests]
    assistant = create_pydantic_agent(world, "assistant", *calls, tools=[update, calculate], output_type=output)
    result = await assistant.run("Work.")
    while not isinstance(requests := result.output, str):
        answer, results = await world.ask(str(requests.metadata)), pydantic_ai.DeferredToolResults()
        results.approvals = {call.tool_call_id: answer for call in requests.approvals}
        results.calls = {call.tool_call_id: answer for call in requests.calls}
        result = await assistant.run(message_history=result.all_messages(), deferred_tool_results=results)
    return result.output


@program
async def pydantic_ai_inline_approval(world):
    async def delete() -> str:
        return world.act("delete")

    async def approve(context, requests):
        answers = {call.tool_call_id: await world.ask(call.tool_call_id) for call in requests.approvals}
        return pydantic_ai.DeferredToolResults(approvals=answers)

    tools, capabilities = [pydantic_ai.Tool(delete, requires_approval=True)], [HandleDeferredToolCalls(approve)]
    calls = [("delete", {})] * 2
    return (await create_pydantic_agent(world, "a", *calls, tools=tools, capabilities=capabilities).run("Go.")).output


@program
async def pydantic_ai_streamed_text(world):
    async with create_pydantic_agent(world, "assistant").run_stream("Greet.") as result:
        text = "".join([delta async for delta in result.stream_text(delta=True, debounce_by=None)])
    await world.ask("Send?")
    return text


@program
async def pydantic_ai_event_stream_handler(world):
    kinds = []

    async def forecast() -> str:
        return world.act("forecast")

    async def collect(context, events):
        async for event in events:
            kinds.append(event.event_kind)

    assistant = create_pydantic_agent(world, "weather", ("forecast", {}), tools=[forecast], handler=collect)
    result = await assistant.run("Rain?")
    await world.ask("Send?")
    return result.output, kinds


# the OpenAI Agents SDK


class OpenAIModel(agents.Model):
    def __init__(self, world, calls):
        self.world, self.calls = world, calls

    async def get_response(self, system_instructions, input, *args, **kwargs):
        items = [item for item in input if item.get("role") == "user" or "output" in item]
        seen = [("result", item["output"]) if "output" in item else ("prompt", item["content"]) for item in items]
        if isinstance(response := self.world.respond(self.calls, seen), str):
            text = responses.ResponseOutputText(type="output_text", text=response, annotations=[])
            fields = {"type": "message", "role": "assistant", "status": "completed"}
            item = responses.ResponseOutputMessage(id=uuid.uuid4().hex, content=[text], **fields)
        else:
            fields = {"call_id": response[0], "name": response[1], "arguments": json.dumps(response[2])}
            item = responses.ResponseFunctionToolCall(type="function_call", **fields)
        return agents.ModelResponse(output=[item], usage=agents.Usage(requests=1), response_id=None)

    async def stream_response(self, *args, **kwargs):
        (item,) = (await self.get_response(*args, **kwargs)).output
        if item.type == "message":
            delta = item.content[0].text
            yield responses.ResponseTextDeltaEvent.model_construct(type="response.output_text.delta", delta=delta)
        response = responses.Response.model_construct(id=uuid.uuid4().hex, output=[item])
        yield responses.ResponseCompletedEvent.model_construct(type="response.completed", response=response)


def create_openai_agent(world, name, *calls, tools=(), **options):
    tools = [
        durable_tool(one if isinstance(one, agents.FunctionTool) else agents.function_tool(one)) for one in tools
    ]
    return agents.Agent(name, model=DurableModel(OpenAIModel(world, calls)), tools=tools, **options)


@dataclass
class Booking:
    flight: str = ""
    seats: list[str] = field(default_factory=list)


@program
async def openai_tool_that_uses_a_helper(world):
    log = []

    def record(entry):
        log.append(entry)
        return entry

    def forecast(city: str) -> str:
        return record(world.act(city))

    assistant = create_openai_agent(world, "weather", ("forecast", {"city": "Oslo"}), tools=[forecast])
    result = await agents.Runner.run(assistant, "Rain?")
    await world.ask("Send?")
    return result.final_output, log


@program
async def openai_agent_as_a_streaming_tool(world):
    bills, kinds = [], []

    async def find_bill() -> str:
        bills.append(world.act("bill"))
        return "found"

    billing = create_openai_agent(world, "billing", ("find_bill", {}), tools=[find_bill])
    tools = [billing.as_tool("billing", "Finds bills.", on_stream=lambda event: kinds.append(event["event"].type))]
    result = await agents.Runner.run(create_openai_agent(world, "a", ("billing", {"input": "?"}), tools=tools), "Hi.")
    await world.ask("Send?")
    return result.final_output, bills, kinds, result.context_wrapper.usage.requests


@program
async def openai_handoff_with_a_callback_and_a_filter(world):
    async def assign_flight(context):
        context.context.flight = world.act("flight")

    async def reserve(context: agents.RunContextWrapper[Booking]) -> str:
        await world.ask(f"Reserve on {context.context.flight}?")
        context.context.seats.append(world.act("seat"))
        return "reserved"

    seats = create_openai_agent(world, "seats", ("reserve", {}), tools=[reserve])
    handoff = agents.handoff(seats, on_handoff=assign_flight, input_filter=remove_all_tools)
    triage = create_openai_agent(world, "triage", ("transfer_to_seats", {}), handoffs=[handoff])
    result = await agents.Runner.run(triage, "A seat.", context=(booking := Booking()))
    await world.ask("Send?")
    return result.final_output, result.last_agent.name, vars(booking)


@program
async def openai_session_with_a_correction(world):
    assistant = create_openai_agent(world, "assistant")
    for prompt in ("Hello.", "2 + 2?"):
        await agents.Runner.run(assistant, prompt, session=world.session)
    removed = [(await world.session.pop_item())["role"] for _ in range(2)]
    await world.ask("Correct it?")
    result = await agents.Runner.run(assistant, "2 + 3?", session=world.session)
    return removed, result.final_output, len(await world.session.get_items())


@program
async def openai_approval_with_a_serialized_state(world):
    async def is_large(context, arguments, call_id):
        return arguments["amount"] > 10

    @agents.function_tool(needs_approval=is_large)
    async def pay(context: agents.RunContextWrapper[dict], amount: int) -> str:
        context.context["paid"].append(amount)
        return world.act(f"pay {amount}")

    assistant = create_openai_agent(world, "a", *(("pay", {"amount": one}) for one in (5, 20, 30)), tools=[pay])
    result = await agents.Runner.run(assistant, "Pay.", context={"paid": []})
    while result.interruptions:
        state = await agents.RunState.from_json(assistant, json.loads(result.to_state().to_string()))
        for call in result.interruptions:
            (state.approve if await world.ask(call.arguments) else state.reject)(call)
        result = await agents.Runner.run(assistant, state)
    return result.final_output, result.context_wrapper.context


@program
async def openai_streamed_approval_with_a_session(world):
    @agents.function_tool(needs_approval=True)
    async def cancel() -> str:
        return world.act("cancel")

    assistant, input, events = create_openai_agent(world, "a", ("cancel", {}), tools=[cancel]), "Cancel.", []
    while True:
        result = agents.Runner.run_streamed(assistant, input, session=world.session)
        events += [getattr(event, "name", event.type) async for event in result.stream_events()]
        if not result.interruptions:
            break
        await world.ask("Allow?")
        (input := result.to_state()).approve(result.interruptions[0])
    await world.ask("Send?")
    return result.final_output, events, len(await world.session.get_items())


@program
async def openai_parallel_drafts_behind_a_guardrail(world):
    @agents.input_guardrail(run_in_parallel=False)
    async def check(context, agent, input):
        verdict = await agents.Runner.run(create_openai_agent(world, "checker"), input)
        return agents.GuardrailFunctionOutput(verdict.final_output, tripwire_triggered=False)

    writer = create_openai_agent(world, "writer")
    drafts = await asyncio.gather(*(agents.Runner.run(writer, "Translate.") for _ in range(3)))
    picker = create_openai_agent(world, "picker", input_guardrails=[check])
    result = await agents.Runner.run(picker, str(sorted(draft.final_output for draft in drafts)))
    await world.ask("Send?")
    return result.final_output, result.input_guardrail_results[0].output.output_info


# LangGraph


class ChatModel(BaseChatModel):
    world: Any
    calls: Any = ()
    _llm_type = property(lambda self: "mock")

    def _generate(self, messages, *args, **kwargs):
        kinds = {"human": "prompt", "tool": "result"}
        response = self.world.respond(
            self.calls, [(kinds[one.type], one.text) for one in messages if one.type in kinds]
        )
        calls = [] if isinstance(response, str) else [dict(zip(("id", "name", "args"), response, strict=True))]
        return ChatResult(
            generations=[ChatGeneration(message=AIMessage("" if calls else response, tool_calls=calls))]
        )


def create_graph(world, *calls, tools=(), state=MessagesState, **options):
    async def think(values):
        return {"messages": [await call_model(ChatModel(world=world, calls=calls), values["messages"])]}

    builder = StateGraph(state).add_node(think).add_node(ToolNode(tools, awrap_tool_call=durable_tools))
    builder.add_edge(START, "think").add_conditional_edges("think", tools_condition).add_edge("tools", "think")
    return builder.compile(**options)


def list_texts(state):
    return [message.text for message in state["messages"]]


class Profile(MessagesState):
    name: str


class Jokes(TypedDict):
    jokes: Annotated[list, operator.add]


@program
async def langgraph_tool_that_updates_the_state(world):
    @tool(description="Find the user.")
    async def find_user(runtime: ToolRuntime) -> Command:
        message = ToolMessage("found", tool_call_id=runtime.tool_call_id)
        return Command(update={"name": world.act("user"), "messages": [message]})

    state = await create_graph(world, ("find_user", {}), tools=[find_user], state=Profile).ainvoke(
        {"messages": ["?"]}
    )
    await world.ask("Send?")
    return state["name"], list_texts(state)


@program
async def langgraph_prebuilt_agent_with_a_sub_agent(world):
    sources = []

    @tool(description="Search.")
    def search() -> str:
        sources.append(world.act("search"))
        return "found"

    researcher = create_graph(world, ("search", {}), tools=[search])

    @tool(description="Research.")
    async def research() -> str:
        return list_texts(await researcher.ainvoke({"messages": ["Search."]}))[-1]

    async def request(messages):
        return await call_model(ChatModel(world=world, calls=[("research", {})]), messages)

    tools = ToolNode([research], awrap_tool_call=durable_tools)
    state = await create_react_agent(lambda state, runtime: RunnableLambda(request), tools).ainvoke(
        {"messages": ["?"]}
    )
    await world.ask("Send?")
    return list_texts(state), sources


@program
async def langgraph_handoff_to_the_parent_graph(world):
    @tool(description="Transfer.")
    async def transfer(runtime: ToolRuntime) -> Command:
        messages = [*runtime.state["messages"], ToolMessage(world.act("transfer"), tool_call_id=runtime.tool_call_id)]
        return Command(goto="hotels", update={"messages": messages}, graph=Command.PARENT)

    builder = StateGraph(MessagesState).add_node("flights", create_graph(world, ("transfer", {}), tools=[transfer]))
    builder.add_node("hotels", create_graph(world)).add_edge(START, "flights")
    state = await builder.compile().ainvoke({"messages": ["A trip."]})
    await world.ask("Send?")
    return list_texts(state)


@program
async def langgraph_map_reduce(world):
    async def write(subject):
        return {"jokes": [(await call_model(ChatModel(world=world), subject)).text]}

    builder = StateGraph(Jokes).add_node(write)
    builder.add_conditional_edges(START, lambda state: [Send("write", "cats")] * 3)
    state = await builder.compile().ainvoke({"jokes": []})
    await world.ask(f"Send {sorted(state['jokes'])}?")
    return sorted(state["jokes"])


@program
async def langgraph_edited_state_and_time_travel(world):
    @tool(description="Search.")
    async def search(query: str) -> str:
        return world.act(query)

    options = {"checkpointer": world.saver, "interrupt_before": ["tools"]}
    graph = create_graph(world, ("search", {"query": "rain"}), tools=[search], **options)
    message = (await graph.ainvoke({"messages": ["Weather?"]}, THREAD))["messages"][-1]
    await world.ask("Edit?")
    message.tool_calls[0]["args"] = {"query": "sun"}
    await graph.aupdate_state(THREAD, {"messages": [message]})
    first = await graph.ainvoke(None, THREAD)
    history = [one async for one in graph.aget_state_history(THREAD)]
    await world.ask("Try again?")
    second = await graph.ainvoke(None, history[1].config)
    await world.ask("Send?")
    return list_texts(first), list_texts(second), len(history)


async def remember_in(world, store):
    async def remember(state):
        known = [item.value["fact"] for item in await get_store().asearch(("ann",))]
        reply = await call_model(ChatModel(world=world), f"{state['messages'][-1].text} {known}")
        await get_store().aput(("ann",), key := uuid.uuid4().hex, {"fact": reply.text})
        return {"messages": [reply], "name": key}

    graph = StateGraph(Profile).add_node(remember).add_edge(START, "remember").compile(store=store)
    state = await graph.ainvoke({"messages": ["I like tea."]})
    await world.ask("Continue?")
    await graph.ainvoke({"messages": ["And cake."]})
    return [item.value for item in store.search(("ann",))], store.get(("ann",), state["name"]).value


@program
async def langgraph_long_term_memory(world):
    return await remember_in(world, world.store)


@program
async def langgraph_store_that_ends_with_the_attempt(world):
    return await remember_in(world, InMemoryStore())


@program
async def langgraph_memory_that_a_tool_saves(world):
    @tool(description="Save.")
    async def save(runtime: ToolRuntime) -> str:
        await runtime.store.aput(("ann",), "drink", {"name": world.act("tea")})
        return "saved"

    store = InMemoryStore()
    await create_graph(world, ("save", {}), tools=[save], store=store).ainvoke({"messages": ["I like tea."]})
    await world.ask("Continue?")
    return store.get(("ann",), "drink").value


@program
async def langgraph_approval_in_a_tool(world):
    @tool(description="Send.")
    async def send(to: str) -> str:
        return world.act(f"send to {to}") if interrupt({"to": to}) else "cancelled"

    calls = [("send", {"to": name}) for name in ("ann", "bob")]
    graph = create_graph(world, *calls, tools=[send], checkpointer=world.saver)
    state = await graph.ainvoke({"messages": ["Send."]}, THREAD)
    while "__interrupt__" in state:
        state = await graph.ainvoke(Command(resume=await world.ask(str(state["__interrupt__"][0].value))), THREAD)
    return list_texts(state)


@program
async def langgraph_functional_api(world):
    @func.task
    def write(topic):
        return world.act(f"essay on {topic}")

    @func.task
    async def publish(essay):
        return world.act(f"publish {essay}") if interrupt(essay) else None

    @func.entrypoint(checkpointer=world.saver)
    async def workflow(topic):
        return await publish(await write(topic))

    await workflow.ainvoke("cats", THREAD)
    result = await workflow.ainvoke(Command(resume=await world.ask("Publish?")), THREAD)
    await world.ask("Announce?")
    return result


@program
async def langgraph_blocking_tasks_in_parallel(world):
    await world.ask("Start?")
    done, lock = [], threading.Lock()

    @func.task
    def fetch(name):
        with lock:
            world.act("fetch")
            done.append(name)
        return name.upper()

    @func.entrypoint(checkpointer=InMemorySaver())
    def workflow(names):
        return [future.result() for future in [fetch(name) for name in names]], interrupt("Keep?")

    await asyncio.to_thread(workflow.invoke, "abc", THREAD)
    result = await asyncio.to_thread(workflow.invoke, Command(resume=await world.ask("Keep?")), THREAD)
    return result, sorted(done)


@program
async def langgraph_custom_stream(world):
    @tool(description="Query.")
    async def query(runtime: ToolRuntime) -> str:
        get_stream_writer()({"progress": 0})
        runtime.stream_writer({"progress": 100})
        return world.act("query")

    graph = create_graph(world, ("query", {}), tools=[query])
    stream = graph.astream({"messages": ["Count."]}, stream_mode=["custom", "updates"])
    items = [item if mode == "custom" else list(item) async for mode, item in stream]
    await world.ask("Send?")
    return items


@pytest.mark.parametrize("run", PROGRAMS, ids=lambda run: run.__name__)
async def test_a_replayed_program_behaves_as_it_does_outside_a_task(run):
    plain, replayed, attempts = World(), World(), []
    expected = json.loads(json.dumps(await run(plain)))

    async def worker(task):
        attempts.append(None)
        return await run(replayed)

    task = await run_worker_async(worker, answers=replayed.answer)
    assert task.result == expected
    assert task.warnings == []
    assert replayed.actions == plain.actions
    assert (replayed.questions, replayed.requests) == (plain.questions, plain.requests)
    assert len(attempts) > len(plain.questions) > 0


@pytest.mark.parametrize("create_id", [str, uuid.uuid4], ids=["same thread", "new thread"])
async def test_an_approval_is_not_applied_to_a_request_that_has_changed(create_id):
    world = World()

    def review(state):
        if interrupt(draft := world.act("draft")):
            world.act(f"publish {draft}")

    async def worker(task):
        graph = StateGraph(MessagesState).add_node(review).add_edge(START, "review").compile(world.saver)
        await graph.ainvoke({"messages": []}, thread := {"configurable": {"thread_id": f"thread {create_id()}"}})
        await graph.ainvoke(Command(resume=await world.ask("Publish?")), thread)

    assert "in a step" in str((await run_worker_async(worker, answers=world.answer, allow=Failed)).error)
    assert world.actions == ["draft", "draft"]
