"""Wherever an adapter has to guess, or cannot restore a change, the task stops.

With `on_warning="warn"`, a test also sees what the task would have done next.
"""

from __future__ import annotations

import array
import asyncio
import importlib
import inspect
import io
import itertools
import sys
import uuid
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from types import ModuleType, SimpleNamespace

import agents
import httpx
import pydantic_ai
import pytest
from langchain_core.language_models import GenericFakeChatModel
from langchain_core.runnables import RunnableConfig
from langchain_core.tools import tool
from langgraph import func
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.types import Command, interrupt
from pydantic_ai.models.function import FunctionModel
from pydantic_ai.toolsets import DynamicToolset

from tests.interop.frameworks.drivers import FRAMEWORKS, LangGraph, Model, OpenAIAgents, PydanticAI, Tool, script
from zenmesh.agent import Failed, UnknownOutcome, agent
from zenmesh.agent.current import CURRENT_TASK
from zenmesh.contrib import _unrestored, not_stored
from zenmesh.contrib.langgraph import call_model
from zenmesh.contrib.openai_agents import durable_tool
from zenmesh.contrib.pydantic_ai import ZenmeshDurability
from zenmesh.testing import run_with_crashes_async, run_worker_async

pytestmark = pytest.mark.anyio

VENDOR = """
from dataclasses import dataclass, field

@dataclass
class Cart:
    items: list = field(default_factory=list)
    name: str = ""

class Basket:
    def __init__(self):
        self._items = []

    items = property(lambda self: self._items)
"""
ADD, PAY, WHOAMI = (script([(name, {})]) for name in ("add", "pay", "whoami"))


@dataclass
class Cart:
    items: list[str] = field(default_factory=list)
    name: str = ""
    requests: int = 0


@not_stored
class Service(Cart):
    pass


class Items(list):
    items = property(lambda self: vars(self).setdefault("added", []))

    def __bool__(self):  # LangGraph replaces a false context with None
        return True


PROCESS = SimpleNamespace(outbox=None, client=None)
REGISTRY: dict[str, Cart] = {}


@pytest.fixture(scope="module")
def anyio_backend():
    return "asyncio"


@pytest.fixture(params=FRAMEWORKS)
def framework(request):
    return request.param(Model())


@pytest.fixture(scope="module")
def vendor(tmp_path_factory):
    """A package that was installed with `pip install --target`, and is therefore not in site-packages."""
    (record := (target := tmp_path_factory.mktemp("target")) / "vendor-1.dist-info").mkdir()
    (record / "RECORD").write_text("vendor.py,,\n")
    (target / "vendor.py").write_text(VENDOR)
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(target)
        yield importlib.import_module("vendor")
    del sys.modules["vendor"]


def list_codes(run):
    return [text.code for text in run.warnings]


# changes that a replay does not restore


async def add(context) -> str:
    context.items.append("secret")
    return "added"


async def fill_and_ask(framework, create):
    @agent(on_warning="warn")
    async def worker(task):
        await framework.run(ADD, [Tool(add)], cart := create())
        await task.ask_async("Order?")
        return list(cart.items)

    return await run_worker_async(worker, answers=["yes"])


async def test_a_replay_does_not_fill_the_outbox_of_the_process_again(framework):
    PROCESS.outbox, sent = Cart(), []

    @agent(on_warning="warn")
    async def worker(task):
        await framework.run(ADD, [Tool(add)], PROCESS.outbox)
        sent.extend(PROCESS.outbox.items)
        PROCESS.outbox.items.clear()
        await task.ask_async("Close?")

    assert list_codes(await run_worker_async(worker, answers=["yes"])) == ["tool_change_lost"]
    assert sent == ["secret"]


async def test_an_object_of_a_module_that_is_imported_later_belongs_to_the_process(framework, monkeypatch):
    assert (await fill_and_ask(framework, Cart)).result == ["secret"]
    monkeypatch.setitem(sys.modules, "late_import", module := ModuleType("late_import"))

    def start_process():
        module.outbox = Cart()
        return module.outbox

    run = await fill_and_ask(framework, start_process)
    assert (run.result, list_codes(run)) == ([], ["tool_change_lost"])


async def test_a_change_that_0_10_stored_for_an_object_of_the_process_is_not_restored(framework, monkeypatch):
    def start_process():
        if PROCESS.outbox is not None:
            monkeypatch.undo()
        PROCESS.outbox = Cart()
        return PROCESS.outbox

    PROCESS.outbox = None
    monkeypatch.setattr(_unrestored, "_find_globals", dict)
    run = await fill_and_ask(framework, start_process)
    assert (run.result, list_codes(run)) == ([], ["tool_change_lost"])


async def test_the_counters_of_a_client_may_differ_after_a_reload(framework):
    counts, orders = iter([40, 3]), iter([("ann", "ben"), ("ben", "ann")])

    async def whoami(context) -> str:
        context["client"].requests += 1
        return context["name"]

    @agent(on_warning="warn")
    async def worker(task):
        PROCESS.client, replies = Cart(requests=next(counts)), {}
        for name in next(orders):
            reply = await framework.run(WHOAMI, [Tool(whoami)], {"name": name, "client": PROCESS.client})
            replies[name] = reply["results"]
        await task.ask_async("Send?")
        return replies

    run = await run_worker_async(worker, answers=["yes"])
    assert (run.result, list_codes(run)) == ({"ann": ["ann"], "ben": ["ben"]}, ["tool_change_lost"])
    assert PROCESS.client.requests == 3


async def test_a_new_cart_in_a_global_dictionary_is_restored(framework):
    def register():
        REGISTRY["cart"] = Cart()
        return REGISTRY["cart"]

    run = await fill_and_ask(framework, register)
    assert (run.result, run.warnings) == (["secret"], [])


async def test_repeating_a_change_in_an_object_that_has_outlived_the_attempt_is_reported(framework):
    REGISTRY["cart"] = Cart()
    run = await fill_and_ask(framework, lambda: REGISTRY["cart"].items.clear() or REGISTRY["cart"])
    assert (run.result, list_codes(run)) == (["secret"], ["tool_change_lost"])


@pytest.mark.parametrize("name", ["Cart", "Basket", "Items"])
async def test_a_lost_change_is_reported_without_its_data(framework, vendor, name):
    run = await fill_and_ask(framework, getattr(vendor, name, Items))
    assert (run.result, list_codes(run)) == ([], ["tool_change_lost"])
    assert all(part in run.warnings[0] for part in ("'add'", name, "not_stored"))
    assert "secret" not in repr(run)


@pytest.mark.parametrize("create", [io.StringIO, partial(array.array, "u")], ids=["buffer", "array"])
async def test_a_change_to_a_library_s_buffer_fails_the_first_run_and_stops_a_replay(framework, create):
    async def add(context) -> str:
        report = context["report"]
        report.write("tea") if isinstance(report, io.StringIO) else report.extend("tea")
        return "added"

    async def worker(task):
        await framework.run(ADD, [Tool(add)], {"report": create()})
        return task.input and await task.ask_async("Order?")

    for answers in [], ["yes"]:
        run = await run_worker_async(worker, bool(answers), answers=answers, allow=Failed)
        assert "the tool 'add' changed" in str(run.error)


NOTES: list[str] = []


async def test_a_change_to_a_global_that_the_function_reads_stops_a_replay(framework):
    async def add() -> str:
        NOTES.append("tea")
        return "added"

    async def worker(task):
        NOTES.clear()
        await framework.run(ADD, [Tool(add)])
        await task.ask_async("Order?")
        return NOTES

    assert "the global 'NOTES'" in str((await run_worker_async(worker, answers=["yes"], allow=Failed)).error)


async def test_a_token_that_a_tool_fetches_is_not_stored(framework):
    async def add(context) -> str:
        context.access_token, context.expires_at = "MADE UP", 3600
        context.items.append("tea")
        return "added"

    async def worker(task):
        await framework.run(ADD, [Tool(add)], cart := Cart())
        await task.ask_async("Order?")
        return vars(cart)

    run = await run_worker_async(worker, answers=["yes"])
    assert (run.result, run.warnings) == ({"items": ["tea"], "name": "", "requests": 0}, [])
    assert "MADE UP" not in repr(run)


async def test_a_token_that_is_a_uuid_is_not_lost_silently(framework):
    async def add(context) -> str:
        context.token = uuid.uuid4().hex
        return "added"

    async def worker(task):
        await framework.run(ADD, [Tool(add)], Cart())
        await task.ask_async("Order?")

    assert "a UUID in 'token'" in str((await run_worker_async(worker, answers=["yes"], allow=Failed)).error)


@pytest.mark.parametrize("is_installed", [False, True])
async def test_a_program_s_module_may_be_named_like_an_integration(framework, is_installed, tmp_path, monkeypatch):
    name = f"langchain_shop_{type(framework).__name__}_{is_installed}"
    (directory := tmp_path / ("site-packages" if is_installed else "source")).mkdir()
    (directory / f"{name}.py").write_text(f"{VENDOR}\n{inspect.getsource(add)}")
    monkeypatch.syspath_prepend(directory)
    shop = importlib.import_module(name)

    async def worker(task):
        await framework.run(ADD, [Tool(shop.add)], cart := shop.Cart())
        await task.ask_async("Order?")
        return cart.items

    run = await run_worker_async(worker, answers=["yes"])
    assert (run.result, run.warnings) == (["secret"], [])


async def test_a_dynamic_toolset_s_changes_to_an_enclosing_function_s_variables_are_restored():
    async def worker(task):
        cart = []

        def create_toolset(context):
            async def add() -> str:
                cart.append("tea")
                return "added"

            return pydantic_ai.FunctionToolset([add])

        await pydantic_ai.Agent(
            FunctionModel(PydanticAI(Model())._respond),
            name="shop",
            toolsets=[DynamicToolset(create_toolset, id="cart")],
            capabilities=[ZenmeshDurability()],
        ).run(ADD)
        await task.ask_async("Order?")
        return cart

    run = await run_worker_async(worker, answers=["yes"])
    assert (run.result, run.warnings) == (["tea"], [])


async def test_changes_inside_clients_and_marked_classes_are_not_reported(framework):
    async def add(context) -> str:
        context["service"].items.append("token")
        return (await context["client"].get("http://shop.test/")).text

    async def worker(task):
        transport = httpx.MockTransport(lambda _: httpx.Response(200, headers={"set-cookie": "id=1"}))
        async with httpx.AsyncClient(transport=transport) as client:
            await framework.run(ADD, [Tool(add)], {"client": client, "service": Service()})
        await task.ask_async("Order?")

    assert (await run_worker_async(worker, answers=["yes"])).warnings == []


async def test_a_change_to_a_graph_s_configuration_is_reported():
    @tool(description="A tool.")
    async def add(config: RunnableConfig) -> str:
        config["configurable"]["cart"].append("tea")
        return "added"

    @agent(on_warning="warn")
    async def worker(task):
        await LangGraph(Model()).build([add], "Help.").ainvoke({"messages": [ADD]}, {"configurable": {"cart": []}})
        await task.ask_async("Order?")

    assert list_codes(await run_worker_async(worker, answers=["yes"])) == ["tool_change_lost"]


async def test_the_changes_of_a_graph_s_function_that_raised_are_restored_or_reported(vendor):
    @agent(on_warning="warn")
    async def worker(task):
        own, foreign = Cart(), vendor.Cart()

        @func.task
        async def book():
            own.items.append("flight")
            foreign.items.append("flight")
            raise ConnectionError("no rooms")

        @func.entrypoint()
        async def workflow(input):
            await book()

        with suppress(ConnectionError):
            await workflow.ainvoke("trip")
        await task.ask_async("Undo?")
        return own.items

    run = await run_worker_async(worker, answers=["yes"])
    assert (run.result, list_codes(run)) == (["flight"], ["tool_change_lost"])


async def test_the_changes_of_a_graph_s_overlapping_functions_are_restored_once_or_reported():
    @agent(on_warning="warn")
    async def worker(task):
        names, barrier = [], asyncio.Barrier(2)

        @func.task
        async def fetch(name):
            names.extend([name] * 2)
            with suppress(TimeoutError):
                await asyncio.wait_for(barrier.wait(), 0.2)  # after a crash, the other call may be stored

        @func.entrypoint()
        async def workflow(input):
            await asyncio.gather(*map(fetch, input))

        await workflow.ainvoke("ab")
        await task.ask_async("Continue?")
        return "".join(sorted(names))

    def check(run):
        assert run.result == "aabb" or (run.crash and "tool_change_lost" in list_codes(run))

    runs = await run_with_crashes_async(worker, answers=lambda text: "yes", check=check)
    assert runs[0].warnings == []


# runs with one prompt


async def replay_in_reverse(serve):
    orders = iter([("ann", "ben"), ("ben", "ann")])

    @agent(on_warning="warn")
    async def worker(task):
        names, audit = next(orders), []
        replies = dict(zip(names, await asyncio.gather(*(serve(name, audit) for name in names)), strict=True))
        await task.ask_async("Send?")
        return {name: reply["results"] for name, reply in replies.items()}

    return await run_worker_async(worker, answers=["yes"])


async def test_every_variable_of_a_closure_tells_runs_apart(framework):
    def create_endpoint(method, path):
        async def call() -> str:
            return f"{method} {path}"

        call.__name__ = path
        return Tool(call)

    async def serve(name, audit):
        audit.append(name)

        async def whoami() -> str:
            return name if name in audit else "unknown"

        return await framework.run(WHOAMI, [*(create_endpoint("GET", f"list_{n}") for n in range(13)), Tool(whoami)])

    run = await replay_in_reverse(serve)
    assert (run.result, run.warnings) == ({"ann": ["ann"], "ben": ["ben"]}, [])


async def test_the_data_of_an_installed_class_tells_runs_apart(framework, vendor):
    async def whoami(context) -> str:
        return context.name

    run = await replay_in_reverse(lambda name, _: framework.run(WHOAMI, [Tool(whoami)], vendor.Cart(name=name)))
    assert (run.result, run.warnings) == ({"ann": ["ann"], "ben": ["ben"]}, [])


@pytest.mark.parametrize("differs", ["changing context", "client", "time of day"])
async def test_runs_that_only_their_order_tells_apart_are_reported(framework, differs):
    clock = itertools.count()

    async def serve(name, audit):
        context, slot = Cart(name=name, requests=next(clock)), "10:30"
        if differs == "client":
            context = httpx.Client(transport=httpx.MockTransport(print), headers={"user": name})
        elif differs == "time of day":
            context, slot = None, {"ann": "10:30", "ben": "11:00"}[name]

        async def whoami() -> str:
            return slot

        return await framework.run(WHOAMI, [Tool(whoami)], context)

    assert list_codes(await replay_in_reverse(serve)) == ["runs_ambiguous"]


async def test_runs_that_are_equal_or_clearly_different_are_not_reported_after_any_crash(framework):
    clock = itertools.count()

    async def worker(task):
        with httpx.Client(transport=httpx.MockTransport(print)) as client:
            now = f"tick {next(clock)}"
            await asyncio.gather(*(framework.run(script(note="draft"), [], [client, now], now) for _ in range(2)))
            await asyncio.gather(*(framework.run(script(), [], [client, name]) for name in ("ann", "ben")))
        await task.ask_async("Send?")

    runs = await run_with_crashes_async(worker, answers=lambda text: "yes")
    assert [run.warnings for run in runs] == [[]] * len(runs)


@pytest.mark.parametrize("on_warning", ["warn", "fail"])
async def test_a_time_in_a_prompt_does_not_silently_replace_an_approved_draft(framework, on_warning):
    clock = itertools.count()

    @agent(on_warning=on_warning)
    async def worker(task):
        draft = await framework.run(script(note=str(next(clock))))
        await task.ask_async("Send?")
        return draft

    run = await run_worker_async(worker, answers=["yes"], allow=Failed)
    assert list_codes(run)[0] == "call_replaced"
    assert (run.error is None, len(framework.model.requests)) == ((True, 2) if on_warning == "warn" else (False, 1))


async def test_a_second_tip_stops_the_task_before_the_model_is_told_that_it_was_paid(framework):
    async def pay() -> str:
        return "paid"

    @agent(on_warning="fail")
    async def worker(task):
        for _ in range(2):
            await framework.run(PAY, [Tool(pay, {"once": True})])

    assert "`key`" in str((await run_worker_async(worker, allow=Failed)).error)
    assert [turn for _, _, turn in framework.model.requests] == [0, 1, 0]


# approvals in a graph


async def ask_until_done(node, **options):
    """Run a graph of one node, and resume it by the ID of each interrupt, as the manual does."""
    graph = StateGraph(MessagesState).add_node("review", node, **options).add_edge(START, "review")
    graph, thread = graph.compile(InMemorySaver()), {"configurable": {"thread_id": "customer"}}
    result, task, number = await graph.ainvoke({"messages": []}, thread), CURRENT_TASK.get(), 0
    while requests := result.get("__interrupt__"):
        number += 1
        answer = await task.ask_async(requests[0].value, answer_type=bool, name=f"approval {number}")
        result = await graph.ainvoke(Command(resume={requests[0].id: answer}), thread)


async def test_a_graph_that_drafts_again_after_each_rejection_is_not_reported():
    writer = GenericFakeChatModel(messages=(f"draft {number}" for number in itertools.count()))

    async def review(state):
        while not interrupt((await call_model(writer, "Draft.")).text):
            pass

    run = await run_worker_async(lambda task: ask_until_done(review), answers=[False, False, False, True])
    assert (run.questions, run.warnings) == (["draft 0", "draft 1", "draft 2", "draft 3"], [])


@pytest.mark.parametrize("is_repeatable", [False, True])
async def test_a_node_without_a_step_is_stored_unless_it_is_repeatable(is_repeatable):
    def review(state):
        interrupt("Allow?")

    async def worker(task):
        await ask_until_done(review, metadata={"zenmesh": {"repeatable": True}} if is_repeatable else None)
        return await task.ask_async("Close?", answer_type=bool)

    run = await run_worker_async(worker, answers=[True, True])
    assert (run.result, any(name.startswith("node:review") for name in run.steps)) == (True, not is_repeatable)


# once-only tools


@pytest.mark.parametrize("has_key", [False, True])
@pytest.mark.parametrize("has_history", [False, True])
async def test_a_second_tip_is_paid_or_reported(framework, has_history, has_key):
    tips, memory = [], framework.create_memory() if has_history else None

    async def pay() -> str:
        tips.append(5)
        return "paid"

    @agent(on_warning="warn")
    async def worker(task):
        for number in range(2):
            key = {"key": lambda context, number=number: number} if has_key else {}
            prompt = script([("pay", {})], note=str(number * has_history))
            await framework.run(prompt, [Tool(pay, {"once": True, **key})], memory=memory)

    run = await run_worker_async(worker)
    assert (tips, list_codes(run)) == (([5, 5], []) if has_key else ([5], ["tool_result_reused"]))
    assert all("`key`" in text for text in run.warnings)


@pytest.mark.parametrize("has_key", [False, True])
async def test_two_equal_calls_in_one_reply_stop_the_task_unless_a_key_decides(framework, has_key):
    tips, numbers = [], (number for number in itertools.count())

    async def pay() -> str:
        tips.append(5)
        return "paid"

    async def worker(task):
        key = {"key": lambda context: next(numbers)} if has_key else {}
        return (await framework.run(script([("pay", {})] * 2), [Tool(pay, {"once": True, **key})]))["results"]

    run = await run_worker_async(worker, allow=Failed)
    assert (tips, run.result) == (([5, 5], ["paid", "paid"]) if has_key else ([5], None))
    assert has_key or all(part in str(run.error) for part in ("'pay' twice", "`key`"))


async def run_reporting_errors(driver, function, happened, prompt, results):
    """Run a once-only tool whose exceptions the framework passes to the model. `results` are what that receives."""
    options = {"once": True, **({"happened": lambda context: happened()} if happened else {})}

    class Recorder(Model):
        async def respond(self, instructions, prompts, seen):
            results[:] = seen
            return await super().respond(instructions, prompts, seen)

    if driver is LangGraph:
        graph = LangGraph(Recorder()).build([Tool(function, options)], "Help.")
        graph.nodes["tools"].bound._handle_tool_errors = True
        await graph.ainvoke({"messages": [prompt]})
    elif driver is OpenAIAgents:
        await driver(Recorder()).run(prompt, [durable_tool(agents.function_tool(function), **options)])
    else:
        await driver(Recorder()).run(prompt, [Tool(function, options)])


@pytest.mark.parametrize("driver", FRAMEWORKS)
@pytest.mark.parametrize("problem", ["refused", "reply lost", "no happened"])
async def test_a_once_only_tool_s_temporary_error_is_not_returned_forever(driver, problem):
    paid, tries, results = [], [], []

    async def pay() -> str:
        tries.append(1)
        if len(tries) > 1 or problem == "reply lost":
            paid.append(5)
        if len(tries) == 1:
            raise pydantic_ai.ToolFailed("503")
        return "paid"

    async def worker(task):
        happened = None if problem == "no happened" else lambda: "paid" if paid else None
        await run_reporting_errors(driver, pay, happened, script([("pay", {})], [("pay", {})]), results)
        await task.ask_async("Close?")
        return [result == "paid" for result in results]

    run = await run_worker_async(worker, answers=["yes"], allow=Failed)
    expected = {"refused": ([False, True], [5]), "reply lost": ([True, True], [5]), "no happened": (None, [])}
    assert (run.result, paid) == expected[problem]
    assert problem != "no happened" or "`happened`" in str(run.error)


async def test_a_call_that_the_model_repeats_in_one_turn_is_not_reported(framework):
    async def worker(task):
        audit = []

        async def look() -> str:
            audit.append("look")
            return "found"

        async def pay() -> str:
            audit.append("pay")
            return "paid"

        prompt = script([("pay", {})], [("look", {})], [("pay", {})])
        await framework.run(prompt, [Tool(look, needs_approval=True), Tool(pay, {"once": True})])
        return audit

    run = await run_worker_async(worker, answers=[True])
    assert (run.result, run.warnings) == (["pay", "look"], [])


@pytest.mark.parametrize("kind", [list, set])
async def test_a_once_only_tool_notices_another_collection_of_orders(framework, kind):
    def create_tool(orders):
        async def pay() -> str:
            return f"refunded {orders}"

        return Tool(pay, {"once": True})

    async def worker(task):
        return [await framework.run(PAY, [create_tool(kind([order]))]) for order in (1, 2)]

    assert "`key`" in str((await run_worker_async(worker, allow=Failed)).error)


# zenmesh's own errors


async def wait() -> str:
    """Misuse `receive`, which cannot be called in a step."""
    return await CURRENT_TASK.get().receive_async("confirmation")


WAIT = script([("wait", {})])


def create_handling_graph(tools):
    graph = LangGraph(Model()).build(tools, "Help.")
    graph.nodes["tools"].bound._handle_tool_errors = True
    return graph


async def test_an_error_of_zenmesh_fails_the_task(framework):
    tools = [durable_tool(agents.function_tool(wait)) if isinstance(framework, OpenAIAgents) else Tool(wait)]

    async def worker(task):
        await framework.run(WAIT, tools)

    assert "cannot be received inside a step" in str((await run_worker_async(worker, allow=Exception)).error)


async def test_the_error_of_a_tool_s_own_step_still_reaches_only_the_model():
    async def wait() -> str:
        task = CURRENT_TASK.get()
        try:
            return await task.step_async("parse", int, "many")
        finally:
            await task.ask_async("Continue?")  # the next attempt replays the exception

    async def worker(task):
        return await OpenAIAgents(Model()).run(WAIT, [durable_tool(agents.function_tool(wait))])

    run = await run_worker_async(worker, answers=["yes"])
    assert (len(run.result["results"]), run.warnings) == (1, [])


@pytest.mark.parametrize("driver", [OpenAIAgents, LangGraph])
async def test_an_error_of_zenmesh_that_the_program_s_handler_hides_is_reported(driver):
    @agent(on_warning="warn")
    async def worker(task):
        if driver is LangGraph:
            await create_handling_graph([Tool(wait)]).ainvoke({"messages": [WAIT]})
        else:
            handled = agents.function_tool(wait, failure_error_function=lambda context, error: "failed")
            await driver(Model()).run(WAIT, [durable_tool(handled)])

    run = await run_worker_async(worker)
    assert list_codes(run) == ["tool_error_hidden"]
    assert "cannot be received inside a step" in run.warnings[0]


async def test_an_unknown_outcome_that_a_graph_s_handler_hides_is_reported():
    async def pay() -> str:
        return "paid"

    @agent(on_warning="warn")
    async def worker(task):
        return (await create_handling_graph([Tool(pay, {"once": True})]).ainvoke({"messages": [PAY]}))["messages"][
            2
        ].text

    runs = await run_with_crashes_async(worker, check=lambda run: None)
    hidden = [list_codes(run) for run in runs if UnknownOutcome.__name__ in run.result]
    assert hidden == [["tool_error_hidden"]] * 2
