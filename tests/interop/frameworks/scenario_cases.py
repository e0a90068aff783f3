"""The same scenarios in all three frameworks, interrupted by their questions and by a crash at every point.

No decision may be acted on in two ways, and the last attempt must account for every action. The model never repeats a
response, so a request that is repeated after its response was used changes what the scenario sees.

All crashes together take minutes, so most scenarios include them only if ZENMESH_EVERY_CRASH is set.
"""

from __future__ import annotations

import asyncio
import base64
import gc
import itertools
import json
import os
import random
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any

import httpx
import openai
import pytest
from pydantic import BaseModel

from tests.interop.frameworks.drivers import FRAMEWORKS, Model, Storage, Tool, script
from zenmesh.agent import Failed, InvalidInput, agent
from zenmesh.agent.current import CURRENT_TASK
from zenmesh.contrib import _shared_state
from zenmesh.testing import run_with_crashes_async, run_worker_async

pytestmark = [pytest.mark.anyio, pytest.mark.filterwarnings("error::pytest.PytestUnraisableExceptionWarning")]

LEDGER = Storage()  # the outside world
IMAGE = random.Random(1).randbytes(3000)


class Item(BaseModel):
    name: str
    price: Decimal


@dataclass
class Shopping:
    customer: str = ""
    cart: list[Item] = field(default_factory=list)
    total: Decimal = Decimal(0)
    undo: list[Any] = field(default_factory=list)


@pytest.fixture(scope="module")
def anyio_backend():
    return "asyncio"


@pytest.fixture(params=FRAMEWORKS)
def framework(request, monkeypatch):
    monkeypatch.setattr(_shared_state, "PATIENCE_S", 30)  # the outcome must not depend on the machine's load
    LEDGER.clear()
    gc.freeze()  # the frameworks' modules would make each collection slow
    yield request.param(Model())
    gc.collect()  # reports any coroutine that an adapter has abandoned


async def interrupt_everywhere(
    framework, worker, check, *, requests, concurrent=1, spared=0, in_ci=False, warnings=(), answers=lambda text: True
):
    """Check every run. A crash may repeat only the `concurrent` model requests that were in progress.

    It may also lose an error, which saves the `spared` requests that would have followed from it.
    """

    worker = agent(on_warning="warn" if warnings else "fail")(worker)

    def reset():
        LEDGER.clear()
        framework.model.requests.clear()

    async def check_run(run):
        assert len(run.questions) == len(set(run.questions))
        assert {text.code for text in run.warnings} <= {*warnings}
        repeated = len(framework.model.requests) - requests
        assert -spared <= repeated <= (0 if run.crash is None else concurrent), framework.model.requests
        if (checked := check(run)) is not None:
            await checked

    if not (in_ci or os.environ.get("ZENMESH_EVERY_CRASH")):
        await check_run(await run_worker_async(worker, answers=answers))
        return
    runs = await run_with_crashes_async(worker, reset=reset, check=check_run, answers=answers)
    assert len(runs) > 2 * requests
    assert runs[0].questions


async def confirm(reply):
    """Act on a reply before and after a question. Both actions must see the same one."""
    task = CURRENT_TASK.get()
    await task.step_async("show", LEDGER.append, ["shown", reply])
    await task.ask_async(f"Send {json.dumps(reply, sort_keys=True)}?", answer_type=bool)
    return reply


def assert_one_reply(run):
    assert {json.dumps(entry[1]) for entry in LEDGER if entry[0] == "shown"} == {json.dumps(run.result)}


def list_actions(kind):
    return [entry[1:] for entry in LEDGER if entry[0] == kind]


# state that tools change


async def add(context: Shopping, name: str) -> str:
    context.cart.append(Item(name=name, price=Decimal("1.5")))
    context.total += Decimal("1.5")
    return "added"


def add_in_thread(context: Shopping, name: str) -> str:
    context.cart.append(Item(name=name, price=Decimal("1.5")))
    context.total += Decimal("1.5")
    return "added"


async def add_after_request(context: Shopping, name: str) -> str:
    for _ in name:
        await asyncio.sleep(0)
    return await add(context, name)


def place_order(names, total):
    LEDGER.append(("ordered", names, total))
    return "ordered"


async def check_out(context: Shopping) -> str:
    task, names = CURRENT_TASK.get(), [item.name for item in context.cart]
    await task.ask_async(f"Order {names}?", answer_type=bool)

    def happened():
        return "ordered" if list_actions("ordered") else None

    return await task.step_async("order", place_order, names, str(context.total), once=True, happened=happened)


@pytest.mark.parametrize(
    ("function", "is_parallel"), [(add, False), (add, True), (add_in_thread, True), (add_after_request, True)]
)
async def test_a_cart_that_tools_fill_is_restored(framework, function, is_parallel):
    calls = [(function.__name__, {"name": name}) for name in ("teapot", "cup")]
    turns = [*([calls] if is_parallel else [[call] for call in calls]), [("check_out", {})]]

    async def worker(task):
        shopping = Shopping()
        cart = shopping.cart
        await framework.run(script(*turns), [Tool(function), Tool(check_out)], shopping)
        return [item.name for item in cart]

    def check(run):
        assert sorted(run.result) == ["cup", "teapot"]
        assert list_actions("ordered") == [(run.result, "3.0")]

    await interrupt_everywhere(framework, worker, check, requests=len(turns) + 1, in_ci=not is_parallel)


async def test_a_sub_agent_changes_the_same_context(framework):
    inner = script([("add", {"name": "cup"})])
    turns = [("add", {"name": "tea"})], [("delegate", {"input": inner})], [("check_out", {})]

    async def worker(task):
        await framework.run(script(*turns), [Tool(add), framework.delegate([Tool(add)]), Tool(check_out)], Shopping())

    def check(run):
        assert list_actions("ordered") == [(["tea", "cup"], "3.0")]

    await interrupt_everywhere(framework, worker, check, requests=6)


async def test_variables_of_the_enclosing_function_are_restored(framework):
    async def worker(task):
        names, count = [], 0

        async def remember(name: str) -> str:
            nonlocal count
            names.append(name)
            count += 1
            return "done"

        await framework.run(script(*([("remember", {"name": name})] for name in "ab")), [Tool(remember)])
        return await confirm([names, count])

    def check(run):
        assert run.result == [["a", "b"], 2]

    await interrupt_everywhere(framework, worker, check, requests=3)


async def test_a_context_that_outlives_the_attempt_is_not_changed_twice(framework):
    shopping = Shopping()

    async def worker(task):
        await framework.run(
            script([("add", {"name": "tea"})], [("check_out", {})]), [Tool(add), Tool(check_out)], shopping
        )

    await run_worker_async(worker, answers=[True])
    assert list_actions("ordered") == [(["tea"], "1.5")]


async def test_an_undo_list_is_restored_with_the_changes_of_a_tool_that_raised(framework):
    async def book(context: Shopping, what: str) -> str:
        context.undo.append(("cancel", what))
        if what == "hotel":
            raise ConnectionError("no rooms")
        return "booked"

    async def worker(task):
        shopping = Shopping()
        with pytest.raises(Exception, match=r"no rooms|book"):
            await framework.run(
                script(*([("book", {"what": what})] for what in ("flight", "hotel"))), [Tool(book)], shopping
            )
        assert all(isinstance(entry, tuple) for entry in shopping.undo)
        return await confirm(shopping.undo)

    def check(run):
        assert run.result == [["cancel", "flight"], ["cancel", "hotel"]]

    await interrupt_everywhere(framework, worker, check, requests=2)


async def test_a_change_that_cannot_be_restored_fails_only_a_replay(framework):
    async def book(context: Shopping) -> str:
        context.undo.append(lambda: None)
        return "booked"

    async def worker(task):
        await framework.run(script([("book", {})]), [Tool(book)], shopping := Shopping())
        if task.input == "ask":
            await task.ask_async("Continue?")
        LEDGER.append(len(shopping.undo))

    await run_worker_async(worker)
    error = (await run_worker_async(worker, "ask", answers=["yes"], allow=Failed)).error
    assert "'book'" in str(error)
    assert "function in " in str(error)
    assert ".undo" in str(error)
    assert LEDGER == [1]


async def test_changes_that_are_too_large_for_an_exception_fail_the_replay(framework):
    async def book(context: Shopping) -> str:
        context.undo.append("x" * 100_000)
        raise ConnectionError("no rooms")

    async def worker(task):
        with suppress(Exception):
            await framework.run(script([("book", {})]), [Tool(book)], Shopping())
        await task.ask_async("Continue?")

    assert "too large to store" in str((await run_worker_async(worker, answers=["yes"], allow=Failed)).error)


async def test_tools_that_only_read_the_context_run_in_parallel(framework, monkeypatch):
    monkeypatch.setattr(_shared_state, "PATIENCE_S", 0.01)
    barrier = asyncio.Barrier(3)

    async def meet(context: Shopping, name: str) -> str:
        await barrier.wait()
        return context.customer + name

    async def worker(task):
        return await framework.run(script([("meet", {"name": name}) for name in "abc"]), [Tool(meet)], Shopping("x"))

    assert (await run_worker_async(worker)).result["results"] == ["xa", "xb", "xc"]


async def test_changes_that_cannot_be_told_apart_are_not_applied_twice(framework, monkeypatch):
    monkeypatch.setattr(_shared_state, "PATIENCE_S", 0.01)

    async def worker(task):
        reserved, added = asyncio.Event(), asyncio.Event()

        async def reserve(context: Shopping) -> str:
            await add(context, "reserved")
            reserved.set()
            if not LEDGER:
                await added.wait()
                LEDGER.append(("waited",))
            return await check_out(context)

        async def extend(context: Shopping) -> str:
            await reserved.wait()
            added.set()
            return await add(context, "extra")

        await framework.run(script([("reserve", {}), ("extend", {})]), [Tool(reserve), Tool(extend)], Shopping())

    run = await run_worker_async(worker, answers=lambda text: True, allow=Failed)
    if run.error is None:  # the answer arrived while `extend` was being stored
        assert list_actions("ordered") == [(["reserved", "extra"], "3.0")]
    else:
        assert "'reserve' was interrupted" in str(run.error)
        assert not list_actions("ordered")


# concurrent and repeated runs


async def name_customer(context: Shopping) -> str:
    return context.customer


@pytest.mark.parametrize("differs", ["context", "instructions"])
async def test_concurrent_runs_with_one_prompt_keep_their_replies_in_any_order(framework, differs):
    orders = itertools.cycle([("ann", "bob"), ("bob", "ann")])

    async def remind(name):
        context, instructions = (Shopping(name), "Help.") if differs == "context" else (Shopping(), name)
        reply = await framework.run(script([("name_customer", {})]), [Tool(name_customer)], context, instructions)
        return name, reply

    async def worker(task):
        replies = dict(await asyncio.gather(*map(remind, next(orders))))
        return await confirm(dict(sorted(replies.items())))

    def check(run):
        assert_one_reply(run)
        for name, reply in run.result.items():
            assert (reply["results"][0] if differs == "context" else reply["for"]) == name

    await interrupt_everywhere(framework, worker, check, requests=4, concurrent=2)


@pytest.mark.parametrize("names", [("ann", "bob"), ("at 10:30", "at 11:00")])
async def test_runs_that_do_not_overlap_keep_their_replies_in_any_order(framework, names):
    orders = iter([names, names[::-1]])

    @agent(on_warning="warn")
    async def worker(task):
        names = next(orders)
        replies = {name: (await framework.run(script(), instructions=name))["for"] for name in names}
        await task.ask_async("Continue?")
        return replies

    assert (await run_worker_async(worker, answers=["yes"])).result == {name: name for name in names}
    assert len(framework.model.requests) == 2


async def test_a_clock_in_the_instructions_does_not_reorder_a_quick_replay(framework):
    clock = iter(["10:30", "10:31", "10:31", "10:31"])

    @agent(on_warning="warn")
    async def worker(task):
        replies = [(await framework.run(script(), instructions=next(clock)))["for"] for _ in range(2)]
        await task.ask_async("Continue?")
        return replies

    assert (await run_worker_async(worker, answers=["yes"])).result == ["10:30", "10:31"]


async def test_a_context_and_instructions_may_differ_in_every_attempt(framework):
    clock = itertools.count()

    async def worker(task):
        now = f"tick {next(clock)}"
        return await confirm([await framework.run(script(), [], Shopping(now), now) for _ in range(2)])

    await interrupt_everywhere(framework, worker, assert_one_reply, requests=2)


async def pay(context: Shopping, amount: int) -> str:
    LEDGER.append(("paid", context.customer, amount))
    return f"receipt for {context.customer}"


def find_payment(context: Shopping, amount: int) -> str | None:
    return f"receipt for {context.customer}" if ("paid", context.customer, amount) in LEDGER else None


PAY = script([("pay", {"amount": 20})])
ONCE = {"once": True, "happened": find_payment}
KEYED = {**ONCE, "key": lambda context, amount: context.customer}


@pytest.mark.parametrize("failing_turn", [0, 1])
async def test_a_run_that_is_repeated_after_a_429_keeps_its_reply_and_pays_once(framework, failing_turn):
    async def limit_once(instructions, turn):
        if turn == failing_turn and ("limited",) not in LEDGER:
            LEDGER.append(("limited",))
            response = httpx.Response(
                429, headers={"retry-after": "3"}, request=httpx.Request("POST", "http://model")
            )
            raise openai.RateLimitError("slow down", response=response, body={"code": "rate_limit"})

    async def worker(task):
        waits = []
        while True:
            try:
                reply = await framework.run(PAY, [Tool(pay, ONCE)], Shopping("ann"))
            except openai.RateLimitError as error:
                waits.append([error.status_code, error.response.headers["retry-after"], error.code])
            else:
                return await confirm({**reply, "waits": waits})

    def check(run):
        assert_one_reply(run)
        assert list_actions("paid") == [("ann", 20)]
        assert run.result["results"] == ["receipt for ann"]
        assert run.result["waits"] in ([[429, "3", "rate_limit"]], [] if run.crash else None)

    framework.model.before = limit_once
    await interrupt_everywhere(
        framework,
        worker,
        check,
        requests=3 + failing_turn,
        spared=failing_turn,
        warnings=["tool_result_reused"] * failing_turn,
    )


async def test_a_run_inside_a_step_that_is_retried_keeps_its_reply(framework):
    async def draft():
        reply = await framework.run(script())
        if not list_actions("rejected"):
            LEDGER.append(("rejected", reply))
            raise ValueError("too long")
        return await confirm(reply)

    async def worker(task):
        return await task.step_async("draft", draft, retries=1)

    def check(run):
        assert_one_reply(run)
        assert run.crash or list_actions("rejected") != [(run.result,)]

    await interrupt_everywhere(framework, worker, check, requests=2, spared=1)


# once-only tools


async def test_a_once_only_tool_with_a_key_acts_for_each_customer(framework):
    async def worker(task):
        replies = [await framework.run(PAY, [Tool(pay, KEYED)], Shopping(name)) for name in ("ann", "bob", "ann")]
        return await confirm([reply["results"] for reply in replies])

    def check(run):
        assert list_actions("paid") == [("ann", 20), ("bob", 20)]
        assert run.result == [["receipt for ann"], ["receipt for bob"], ["receipt for ann"]]

    await interrupt_everywhere(framework, worker, check, requests=6)


async def test_without_a_key_a_second_customer_fails_and_adding_one_does_not_pay_the_first_again(framework):
    releases = iter([ONCE, KEYED])

    async def worker(task):
        options, replies = next(releases) if task.input == "upgrade" else ONCE, []
        for name in ("ann", "bob"):
            replies += (await framework.run(PAY, [Tool(pay, options)], Shopping(name)))["results"]
            await task.ask_async(f"Continue after {name}?") if name == "ann" else None
        return replies

    run = await run_worker_async(worker, answers=["yes"], allow=Failed)
    assert "`key`" in str(run.error)
    assert list_actions("paid") == [("ann", 20)]
    LEDGER.clear()
    assert (await run_worker_async(worker, "upgrade", answers=["yes"])).result == [
        "receipt for ann",
        "receipt for bob",
    ]
    assert list_actions("paid") == [("ann", 20), ("bob", 20)]


@pytest.mark.parametrize("fails", [False, True])
async def test_adding_a_key_does_not_repeat_an_action_that_raised(framework, fails):
    releases = itertools.chain([{}], itertools.repeat({"key": lambda context, amount: amount}))

    async def pay(amount: int) -> str:
        LEDGER.append(amount)
        raise TimeoutError("the bank's reply was lost")

    async def worker(task):
        options = {"once": True, **next(releases)}
        with suppress(Exception):
            await framework.run(PAY, [Tool(pay, options)])
        if fails and "key" not in options:
            raise Failed("not paid")
        await task.ask_async("Continue?")

    await run_worker_async(worker, answers=["yes"], retries=1)
    assert LEDGER == [20]


async def test_a_key_must_not_contain_an_object_without_a_hash_of_its_data(framework):
    class Customer:
        name = "ann"

    async def worker(task):
        options = {"once": True, "key": lambda context, amount: (Customer(), amount)}
        await framework.run(PAY, [Tool(pay, options)], Shopping())

    assert "must be data" in str((await run_worker_async(worker, allow=Failed)).error)
    assert not LEDGER


async def charge(context: Shopping, amount: int) -> str:
    LEDGER.append(amount)
    context.total += amount
    return "paid"


CHARGE = script([("charge", {"amount": 5})])


async def test_a_repeated_run_with_a_new_context_receives_the_changes_of_a_once_only_tool(framework):
    async def worker(task):
        first, second, other = Shopping(), Shopping(), Shopping(total=Decimal(100))
        tools = [Tool(charge, {"once": True, "key": lambda context, amount: amount})]
        for shopping in (first, first, second, *([other] if task.input else [])):
            await framework.run(CHARGE, tools, shopping)
        await task.ask_async("Continue?")
        return int(first.total), int(second.total)

    assert ((await run_worker_async(worker, answers=["yes"])).result, LEDGER) == ([5, 5], [5])
    assert "same context object" in str((await run_worker_async(worker, "other", allow=Failed)).error)


@pytest.mark.parametrize("repeats_changes", [False, True])
async def test_happened_must_repeat_the_changes_of_its_tool(framework, repeats_changes):
    def happened(context, amount):
        if LEDGER and repeats_changes:
            context.total += amount
        return "paid" if LEDGER else None

    async def worker(task):
        await framework.run(CHARGE, [Tool(charge, {"once": True, "happened": happened})], shopping := Shopping())
        await task.ask_async("Continue?")
        return int(shopping.total)

    def check(run):
        assert LEDGER == [5]
        assert run.result == 5 or (not repeats_changes and "same changes in `happened`" in str(run.error))

    await run_with_crashes_async(worker, reset=LEDGER.clear, check=check, answers=lambda text: "yes", allow=Failed)


@pytest.mark.parametrize("has_helper", [False, True])
async def test_a_once_only_tool_notices_another_customer_in_its_closure(framework, has_helper):
    def create_tool(customer):
        def send():
            return customer

        async def pay(amount: int) -> str:
            return customer

        async def pay_through_helper(amount: int) -> str:
            return send()

        pay_through_helper.__name__ = "pay"
        return Tool(pay_through_helper if has_helper else pay, {"once": True})

    async def worker(task):
        return [await framework.run(PAY, [create_tool(name)]) for name in ("ann", "bob")]

    assert "`key`" in str((await run_worker_async(worker, allow=Failed)).error)


async def test_once_only_tools_with_one_name_do_not_share_a_result(framework):
    async def refund_fee(amount: int) -> str:
        return "fee"

    async def refund_order(amount: int) -> str:
        return "order"

    async def worker(task):
        refund_fee.__name__ = refund_order.__name__ = "pay"
        return [await framework.run(PAY, [Tool(one, {"once": True})]) for one in (refund_fee, refund_order)]

    assert "`key`" in str((await run_worker_async(worker, allow=Failed)).error)


# memory


async def ask_first(context: Shopping, amount: int) -> str:
    task = CURRENT_TASK.get()
    await task.ask_async(f"Pay {amount}?", answer_type=bool)
    return await task.step_async(f"pay {amount}", pay, context, amount, once=True, happened=find_payment)


@pytest.mark.parametrize("survives", [True, False])
async def test_a_replay_neither_reads_nor_repeats_its_own_writes_to_memory(framework, survives):
    memories = []
    prompts = [script([("ask_first", {"amount": amount})], note=str(amount)) for amount in (1, 2)]

    async def worker(task):
        if not LEDGER or not (survives or isinstance(memories[-1], list)):
            LEDGER.append(("created",))
            memories.append(framework.create_memory())
        replies = [
            await framework.run(one, [Tool(ask_first)], Shopping("ann"), memory=memories[-1]) for one in prompts
        ]
        return await confirm(replies)

    async def check(run):
        assert_one_reply(run)
        assert [reply["notes"] for reply in run.result] == [["1"], ["1", "2"]]
        assert list_actions("paid") == [("ann", 1), ("ann", 2)]
        assert await framework.read_prompts(memories[-1]) == prompts

    await interrupt_everywhere(framework, worker, check, requests=4)


async def test_a_replay_keeps_what_another_task_has_added_to_the_memory(framework):
    memory, prompts = framework.create_memory(), [script(note=note) for note in "abcd"]

    async def chat(task):
        return await framework.run(task.input, memory=memory)

    async def worker(task):
        first = await framework.run(prompts[1], memory=memory)
        await task.ask_async("Continue?")
        return first["notes"], (await framework.run(prompts[3], memory=memory))["notes"]

    async def answer(text):
        await run_worker_async(chat, prompts[2])
        return "yes"

    await run_worker_async(chat, prompts[0])
    assert (await run_worker_async(worker, answers=answer)).result == [["a", "b"], ["a", "b", "c", "d"]]
    assert await framework.read_prompts(memory) == prompts


# approvals


@pytest.mark.parametrize("once", [False, True])
@pytest.mark.parametrize("is_nested", [False, True])
async def test_only_the_approved_one_of_two_parallel_calls_runs(framework, once, is_nested):
    prompt = script([("pay", {"amount": 1}), ("pay", {"amount": 2})])

    async def worker(task):
        tools = [Tool(pay, ONCE if once else {}, needs_approval=True)]
        if not is_nested:
            return await confirm(await framework.run(prompt, tools, Shopping("ann")))
        reply = await framework.run(
            script([("delegate", {"input": prompt})]), [framework.delegate(tools)], Shopping("ann")
        )
        return await confirm(json.loads(reply["results"][0]))

    def check(run):
        assert_one_reply(run)
        assert sorted(run.result["results"]) == ["receipt for ann", "rejected"]
        paid = Counter(list_actions("paid"))
        assert paid.keys() == {("ann", 2)}
        assert paid.total() <= (1 if once or run.crash is None else 2)
        assert len(run.questions) == 3

    requests = 4 if is_nested else 2
    await interrupt_everywhere(framework, worker, check, requests=requests, answers=lambda text: ": 1}" not in text)


# errors and images


@pytest.mark.parametrize("error", [InvalidInput("no such order"), Failed("try later", retry_after_s=7)], ids=repr)
@pytest.mark.parametrize("is_nested", [False, True])
async def test_a_failure_in_a_tool_keeps_its_meaning(framework, error, is_nested):
    async def fail() -> str:
        raise error

    async def worker(task):
        prompt, tools = script([("fail", {})]), [Tool(fail)]
        if is_nested:
            prompt, tools = script([("delegate", {"input": prompt})]), [framework.delegate(tools)]
        await framework.run(prompt, tools)

    raised = (await run_worker_async(worker, allow=Failed)).error
    assert (type(raised), str(raised), raised.retry_after_s) == (type(error), str(error), error.retry_after_s)


async def test_the_model_receives_a_stored_image_as_an_image(framework):
    create_image = framework.image

    async def screenshot() -> Any:
        return create_image(IMAGE)

    async def ask() -> str:
        return str(await CURRENT_TASK.get().ask_async("Continue?", answer_type=bool))

    async def worker(task):
        return await framework.run(script([("screenshot", {})], [("ask", {})]), [Tool(screenshot), Tool(ask)])

    def check(run):
        assert run.result["results"] == ["image", "True"]
        assert framework.model.images == [f"data:image/png;base64,{base64.b64encode(IMAGE).decode()}"]

    await interrupt_everywhere(framework, worker, check, requests=3)
