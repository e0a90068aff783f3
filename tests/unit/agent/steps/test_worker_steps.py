"""`task.step` and `task.call` return the same value in every attempt, and repeat only unfinished work."""

from __future__ import annotations

import asyncio
import itertools
import threading
from contextlib import closing
from contextvars import ContextVar
from dataclasses import dataclass, field, make_dataclass
from datetime import date
from decimal import Decimal
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Annotated, Any, Literal
from uuid import UUID, uuid4

import anyio
import pydantic
import pytest

from zenmesh import StreamRestart, TaskFailed, UsageError
from zenmesh.agent import Failed, Task, UnknownOutcome, agent
from zenmesh.agent.steps.step_inspection import hash_arguments
from zenmesh.testing import Crash, run_with_crashes, run_worker


class Receipt(pydantic.BaseModel):
    amount: Decimal
    day: date = date(2030, 1, 2)


@dataclass
class Order:
    tags: set[str]


def issue(amount: int) -> Receipt:
    return Receipt(amount=amount)


async def issue_async(amount: int) -> list[Receipt]:
    return [issue(amount)]


def test_a_crash_repeats_only_the_step_that_was_not_stored() -> None:
    runs = run_with_crashes(lambda task: [task.step(name, str.upper, name) for name in "ab"])
    assert {run.crash: "".join(run.step_calls) for run in runs} == {
        None: "ab",
        Crash("before_step", "a"): "aab",
        Crash("after_step", "a"): "ab",
        Crash("before_step", "b"): "abb",
        Crash("after_step", "b"): "ab",
        Crash("before_result", ""): "ab",
    }
    assert all(run.steps == {"a": "A", "b": "B"} for run in runs)


@pytest.mark.parametrize("loop", ["asyncio", "trio"])
def test_every_attempt_receives_the_same_type(loop: Any) -> None:
    receipt, data = Receipt(amount=Decimal(5)), {"amount": "5", "day": "2030-01-02"}

    @agent(loop=loop)
    async def worker(task: Task) -> None:
        assert task.step("annotated", issue, 5) == receipt
        assert await task.step_async("async", partial(issue_async, amount=5)) == [receipt]
        assert await task.step_async("given", lambda: issue_async(5), result_type=tuple[Receipt]) == (receipt,)
        assert task.step("untyped", lambda: (issue(5), 1)) == [data, 1]

    assert len(run_with_crashes(worker)) == 10


def test_a_once_only_step_returns_its_result_after_any_crash() -> None:
    bank: list[Receipt] = []

    def pay(amount: int) -> Receipt:
        bank.append(issue(amount))
        return bank[-1]

    def worker(task: Task, **options: Any) -> str:
        return str(task.step("pay", pay, 5, once=True, timeout=9, **options).amount)

    for find in (lambda amount: next(iter(bank), None), lambda: bool(bank) and bank[0]):
        runs = run_with_crashes(partial(worker, happened=find), reset=bank.clear)
        assert [(run.result, run.actions, run.action_timeouts) for run in runs] == [("5", ["pay"], {"pay": 9})] * 5
    runs = run_with_crashes(worker, reset=bank.clear, allow=UnknownOutcome)
    assert [run.crash.point for run in runs if run.error] == ["before_action", "after_action"]


def test_an_action_whose_result_is_too_large_is_not_repeated() -> None:
    def worker(task: Task) -> object:
        with pytest.raises(Failed, match=r"step 'pay'.*will not run again"):
            task.step("pay", lambda: "x" * (8 << 20), once=True)
        with pytest.raises(UnknownOutcome, match="without storing a result"):
            task.step("pay", lambda: 1, once=True)
        return task.step("pay", lambda: 1, once=True, happened=lambda: 2)

    run = run_worker(worker)
    assert (run.result, run.actions) == (2, ["pay"])


class Cents(pydantic.BaseModel):
    amount: Annotated[int, pydantic.AfterValidator(lambda dollars: 100 * dollars)]  # each conversion changes it


@pytest.mark.parametrize(
    ("result", "retry", "recovered"),
    [
        (Cents(amount=5), {"result_type": Cents, "happened": lambda: Cents(amount=5)}, Cents(amount=5)),
        (Cents(amount=5), {"result_type": Any}, {"amount": 500}),
        (Cents(amount=5), {"result_type": Cents}, None),
        ({"amount": "five"}, {"result_type": Any}, {"amount": "five"}),
        (object(), {"result_type": Any}, None),
    ],
)
def test_an_action_returns_a_result_that_cannot_be_converted(result, retry, recovered, capsys) -> None:
    seen: list[object] = []

    def worker(task: Task) -> None:
        seen.append(task.step("pay", lambda: result, once=True, **(retry if seen else {"result_type": Cents})))
        task.ask("Continue?")  # starts a second attempt

    run = run_worker(worker, answers=["yes"], allow=Failed)
    assert (run.actions, seen) == (["pay"], [result, recovered] if recovered else [result])
    assert ("has completed and will not run again" in str(run.error)) == (recovered is None)
    assert "warning: cannot store the result of step 'pay'" in capsys.readouterr().err


def test_an_action_does_not_start_if_its_result_type_cannot_be_stored() -> None:
    class Key(pydantic.BaseModel):
        token: pydantic.SecretStr

    class Account(pydantic.BaseModel):
        key: Key

    class Hidden(pydantic.BaseModel):
        pin: int = pydantic.Field(exclude=True)

    class Revealed(Key):
        reveal = pydantic.field_serializer("token")(lambda self, token: token.get_secret_value())

    def run_for(kind: type) -> Any:
        step = partial(Task.step, name="open", function=lambda: {"token": "t"}, once=True, result_type=kind)
        return run_worker(lambda task: type(step(task)).__name__, allow=TypeError)

    for kind, name in (Account, "key.token"), (Hidden, "pin"):
        run = run_for(kind)
        assert (run.actions, name in str(run.error)) == ([], True)
    assert run_for(Revealed).result == "Revealed"


def test_an_exception_frees_the_name() -> None:
    def worker(task: Task) -> object:
        with pytest.raises(ZeroDivisionError):
            task.step("a", lambda: 1 / 0)
        task.step("a", lambda: 1)
        return task.step("a", lambda: 2)

    assert run_worker(worker).steps == {"a": 1, "a (2)": 2}


def test_different_arguments_under_a_stored_name_fail_the_task() -> None:
    clock = itertools.count()
    runs = run_with_crashes(lambda task: task.step("a", lambda time: 1, next(clock)), allow=Failed)
    assert ["different arguments" in str(run.error) for run in runs] == [False, False, True, True]


def test_the_hash_of_arguments_covers_only_their_data() -> None:
    def of(*args: object) -> str:
        return hash_arguments(args)

    assert of({"a": 1, "b": {0, 8}}, Path("/a"), object()) == of({"b": {8, 0}, "a": 1}, Path("/b"), object())
    values = Order({"a"}), Order({"b"}), issue(1), issue(2), date(2030, 1, 1), date(2030, 1, 2), b"a", b"b", 1, "1"
    assert len(set(map(of, values))) == len(values)


def unknown_type() -> Missing:  # type: ignore[name-defined]  # noqa: F821
    raise AssertionError


def opaque_type() -> asyncio.Lock:
    raise AssertionError


@pytest.mark.parametrize(
    ("arguments", "options", "error", "text"),
    [
        (("", list), {}, ValueError, "1 to 256"),
        (("a", issue_async, 1), {}, TypeError, "step_async"),
        (("a", list), {"timeout": 1}, ValueError, "once=True"),
        (("a", list), {"happened": list}, ValueError, "once=True"),
        (("a", issue, 1), {"once": True, "happened": lambda one, two: None}, TypeError, "happened"),
        (("a", unknown_type), {}, TypeError, "result_type"),
        (("a", opaque_type), {}, TypeError, "JSON"),
    ],
)
def test_a_mistake_is_reported_before_the_function_runs(arguments, options, error, text: str) -> None:
    run = run_worker(lambda task: task.step(*arguments, **options), allow=error)
    assert (text in str(run.error), run.step_calls) == (True, [])


@pytest.mark.parametrize("loop", ["asyncio", "trio"])
def test_a_timeout_cancels_an_async_step(loop: Any) -> None:
    @agent(loop=loop)
    async def worker(task: Task) -> None:
        await task.step_async("slow", anyio.sleep_forever, timeout=0.001, result_type=Any)

    run = run_worker(worker, allow=TimeoutError)
    assert ("'slow'" in str(run.error), run.steps) == (True, {})


@pytest.mark.parametrize("loop", ["asyncio", "trio"])
def test_blocking_steps_run_in_threads_with_the_callers_context(loop: Any) -> None:
    name, both = ContextVar[str]("name"), threading.Barrier(2, timeout=60)

    def meet() -> str:
        both.wait()
        return name.get()

    @agent(loop=loop)
    async def worker(task: Task) -> None:
        name.set("caller")
        async with anyio.create_task_group() as group:
            group.start_soon(task.step_async, "plain", meet)
            group.start_soon(partial(task.step_async, "once", lambda: meet(), once=True))

    assert run_worker(worker).steps == {"plain": "caller", "once": "caller"}


def test_a_step_can_create_asyncio_futures() -> None:
    def start() -> Any:
        return asyncio.get_running_loop().create_future()

    async def worker(task: Task) -> object:
        with pytest.raises(RuntimeError, match="no running event loop"):
            await task.step_async("start", start)
        with pytest.raises(RuntimeError, match="StopIteration"):
            await task.step_async("empty", lambda: next(iter(())))
        return await task.step_async("both", lambda: asyncio.gather(asyncio.sleep(0, 1), asyncio.sleep(0, 2)))

    assert run_worker(worker).result == [1, 2]


def test_a_lambda_runs_on_the_loop_only_if_it_refers_to_asyncio_itself() -> None:
    def where(*_: object) -> str:
        return "loop" if threading.current_thread() is threading.main_thread() else "thread"

    async def echo(value: str) -> str:
        return value

    async def worker(task: Task) -> object:
        loop, spawn = asyncio.get_running_loop(), asyncio.ensure_future
        app = SimpleNamespace(loop=loop, tracker=SimpleNamespace(create_task=where, gather=where))
        async with asyncio.TaskGroup() as group:
            functions = {
                "module": lambda: asyncio.create_task(echo(where())),
                "alias": lambda: spawn(echo(where())),
                "group": lambda: group.create_task(echo(where())),
                "attribute": lambda: app.loop.run_in_executor(None, str, where()),
                "default": lambda own=loop: own.create_task(echo(where())),
                "getter": lambda: asyncio.get_running_loop().run_in_executor(None, str, where()),
                "same name": lambda: app.tracker.create_task(),
                "loop as argument": lambda: app.tracker.gather(loop, asyncio),
                "own loop": lambda: asyncio.run(echo(where())),
                "waits for the loop": lambda: asyncio.run_coroutine_threadsafe(echo(where()), loop).result(60),
            }
            return [await task.step_async(name, function) for name, function in functions.items()]

    assert run_worker(worker).result == ["loop"] * 6 + ["thread"] * 4


def test_the_loop_is_recognised_in_arguments_slots_and_bound_methods() -> None:
    @dataclass(slots=True)
    class App:
        loop: asyncio.AbstractEventLoop

    async def worker(task: Task) -> object:
        loop, other = asyncio.get_running_loop(), asyncio.new_event_loop()
        loop.set_debug(True)  # so that it refuses calls from other threads
        app, spawn, echo = App(loop), loop.create_task, partial(asyncio.sleep, 0)
        with closing(other):
            async with asyncio.TaskGroup() as group:
                calls: list[tuple[Any, ...]] = [
                    (lambda given: given.create_task(echo(0)), loop),
                    (partial(lambda given, value: given.create_task(echo(value)), loop), 1),
                    (partial(lambda given: given.create_task(echo(2)), given=loop),),
                    (lambda *, given=loop: given.create_task(echo(3)),),
                    (lambda: app.loop.create_task(echo(4)),),
                    (lambda: spawn(echo(5)),),
                    (partial(loop.create_task, echo(6)),),
                    (partial(group.create_task, echo(7)),),
                    (lambda: other.run_until_complete(other.create_task(echo(8))),),
                ]
                return [await task.step_async(str(index), *call) for index, call in enumerate(calls)]

    assert run_worker(worker).result == list(range(9))


@pytest.mark.parametrize("loop", ["asyncio", "trio"])
def test_a_cancellation_abandons_a_thread_unless_it_runs_a_once_only_action(loop: Any) -> None:
    started, may_end = threading.Event(), threading.Event()

    def pay() -> str:
        started.set()
        may_end.wait(60)
        return "paid"

    @agent(loop=loop)
    async def worker(task: Task) -> None:
        with pytest.raises(TimeoutError):
            await task.step_async("slow", may_end.wait, 60, timeout=0.001, result_type=Any)
        async with anyio.create_task_group() as group:
            group.start_soon(partial(task.step_async, "pay", pay, once=True))
            await anyio.to_thread.run_sync(started.wait)
            group.cancel_scope.cancel()
            with anyio.CancelScope(shield=True):
                for _ in range(10):  # deliver the cancellation
                    await anyio.lowlevel.checkpoint()
            may_end.set()

    run = run_worker(worker)
    assert (run.actions, run.steps) == (["pay"], {"pay": "paid"})


def test_calls_and_their_failures_are_not_repeated() -> None:
    async def worker(task: Task) -> object:
        same = [task.call("issue", 5, result_type=Receipt) for _ in range(2)]
        assert await asyncio.gather(*same) == [issue(5)] * 2
        with pytest.raises(TaskFailed) as caught:
            await task.call("find", issue(1))
        with pytest.raises(TaskFailed) as invalid:
            task.call_sync("issue", 6, result_type=int)
        return caught.value.error_type, caught.value.error_code, invalid.value.error_code

    runs = run_with_crashes(worker, agents={"issue": issue, "find": lambda data: data["missing"]})
    calls = [("issue", 5), ("issue", 5), ("find", {"amount": "1", "day": "2030-01-02"}), ("issue", 6)]
    assert [(run.result, run.calls) for run in runs] == [(["KeyError", "run_failed", "invalid_result"], calls)] * 6


def test_identical_calls_in_different_steps_keep_their_own_results() -> None:
    def worker(task: Task) -> list[int]:
        return [task.step(name, lambda: task.call_sync("tickets")) for name in ("first", "second")]

    issued: list[None] = []

    def tickets(_: None) -> int:
        issued.append(None)
        return len(issued)

    assert run_with_crashes(worker, agents={"tickets": tickets}, reset=issued.clear)[0].result == [1, 2]


def test_a_fake_agent_receives_its_annotated_type() -> None:
    def count_tags(order: Order) -> int:
        return len(order.tags)

    def worker(task: Task) -> object:
        return task.call_sync("count", task.input)

    assert run_worker(worker, {"tags": ["a", "a", "b"]}, agents={"count": count_tags}).result == 2
    assert run_worker(worker, {}, agents={"count": count_tags}, allow=TaskFailed).error.error_code == "invalid_input"


def test_a_real_worker_is_rejected_as_a_fake_agent_with_advice_that_works() -> None:
    def double(task: Task, number: int) -> int:
        return 2 * number

    async def double_async(number: int) -> int:
        return 2 * number

    async def worker(task: Task) -> object:
        return [await task.call("double", 4), await task.step_async("next", lambda: 1)]

    for wrong in (double, agent()(double), double_async):
        with pytest.raises(TypeError, match="takes only the input"):
            run_worker(worker, agents={"double": wrong})
    runs = run_with_crashes(worker, agents={"double": lambda value: run_worker(double, value).result})
    assert {tuple(run.result) for run in runs} == {(8, 1)}


def test_an_async_worker_inside_a_fake_agent_is_rejected_with_an_alternative() -> None:
    async def double(task: Task, number: int) -> int:
        return 2 * number

    async def worker(task: Task) -> object:
        return await task.call("double", 4)

    run = run_worker(worker, agents={"double": lambda value: run_worker(double, value).result}, allow=Exception)
    assert "`federation` fixture" in str(run.error)


def test_crashes_reach_steps_whose_names_contain_a_different_hash_in_each_run() -> None:
    ids = itertools.count()

    def worker(task: Task) -> None:
        for number in task.step("ids", lambda: [next(ids), next(ids)]):
            task.step(f"tool:{number:016x}:1", lambda: None)

    runs = run_with_crashes(worker)
    assert [len(run.steps) for run in runs] == [3] * 8
    assert [run.step_calls[-1] == run.step_calls[-2] for run in runs[3:7]] == [False, False, True, False]


def test_a_stored_step_repeats_its_writes_in_every_later_attempt() -> None:
    def worker(task: Task) -> object:
        def outer() -> None:
            task.write("a")
            task.step("inner", task.write, {"b": 1})

        task.step("outer", outer)
        task.ask("Continue?")
        return task.step("last", lambda: task.write("c") or 7)

    for run in run_with_crashes(worker, answers=["yes"]):
        assert run.stream[-4:] == [StreamRestart(), "a", {"b": 1}, "c"]
        assert (run.result, run.steps) == (7, {"inner": None, "outer": None, "last": 7})


def test_a_once_only_step_repeats_its_writes() -> None:
    run = run_worker(lambda task: [task.step("pay", task.write, "paid", once=True), task.ask("?")], answers=["y"])
    assert (run.stream, run.actions) == (["paid", StreamRestart(), "paid"], ["pay"])


def test_writes_count_towards_the_size_of_a_step() -> None:
    with pytest.raises(Failed, match="writes of step 'a'"):
        run_worker(lambda task: task.step("a", lambda: task.write("x" * 200_000) or "x" * 8_300_000))


def test_a_retried_step_reuses_the_steps_that_finished_inside_it() -> None:
    def worker(task: Task) -> object:
        def outer(divisor: int) -> float:
            return task.step("middle", lambda: task.step("inner", int, "6")) / divisor

        with pytest.raises(ZeroDivisionError):
            task.step("outer", outer, 0)
        result = task.step("outer", outer, 2)
        with pytest.raises(ValueError, match="already used"):
            task.step("middle", int)
        return result

    run = run_worker(worker)
    assert (run.result, run.step_calls) == (3, ["outer", "middle", "inner", "outer"])


def test_a_question_that_timed_out_cannot_be_asked_again_under_its_name() -> None:
    def worker(task: Task) -> None:
        with pytest.raises(TimeoutError):
            task.ask("Refund?", name="refund", timeout=1)
        task.ask("Refund?", name="refund", timeout=1)

    with pytest.raises(ValueError, match="different `name`"):
        run_worker(worker, answers=[TimeoutError])


def test_the_extra_fields_of_a_model_are_part_of_its_hash() -> None:
    class Open(pydantic.BaseModel, extra="allow"):
        pass

    assert hash_arguments((Open(amount=1),)) != hash_arguments((Open(amount=2),))


def release(kind: str, **added: tuple[type, object]) -> type:
    """Return one release's version of a class, whose new fields have these types and defaults."""
    if kind == "model":
        return pydantic.create_model("Refund", usd=(int, ...), **added)
    fields = [
        (name, type_, field(default_factory=list) if value == [] else value) for name, (type_, value) in added.items()
    ]
    return make_dataclass("Refund", [("usd", int), *fields])


@pytest.mark.parametrize("kind", ["model", "dataclass"])
@pytest.mark.parametrize("method", ["step", "call"])
@pytest.mark.parametrize(("default", "resumes"), [(None, True), ([], True), (False, True), ("usd", False)])
def test_a_release_that_adds_a_field_repeats_no_payment(kind, method, default, resumes) -> None:
    releases, paid = iter([release(kind), release(kind, added=(Any, default))]), []

    def worker(task: Task) -> object:
        refund = next(releases)(usd=480)
        task.step("pay", paid.append, refund) if method == "step" else task.call_sync("pay", refund)
        return task.ask("Close the ticket?")

    run = run_worker(worker, agents={"pay": lambda refund: paid.append(refund)}, answers=["yes"], allow=Failed)
    assert (len(paid), run.result, "new release" in str(run.error)) == (1, "yes" if resumes else None, not resumes)


@pytest.mark.parametrize("kind", ["model", "dataclass"])
@pytest.mark.parametrize("with_defaults", [True, False])
def test_the_hash_covers_tags_and_values_that_are_not_defaults(kind, with_defaults) -> None:
    values = [release(kind, limit=(Any, None))(usd=1, limit=limit) for limit in (None, 0, False, "", [], 1)]
    values += [release(kind, side=(Literal[side], side))(usd=1) for side in ("buy", "sell")]
    assert len({hash_arguments((value,), with_defaults=with_defaults) for value in values}) == len(values)


def test_a_generated_id_does_not_repeat_a_call() -> None:
    refund, paid = release("model", id=(UUID, pydantic.Field(default_factory=uuid4))), []

    def worker(task: Task) -> object:
        return task.call_sync("pay", refund(usd=480)), task.ask("Close the ticket?")

    run = run_worker(worker, agents={"pay": lambda refund: paid.append(refund)}, answers=["yes"], allow=Failed)
    assert (len(paid), "different arguments" in str(run.error)) == (1, True)
    assert len({hash_arguments((refund(usd=1, id=uuid4()),), with_defaults=False) for _ in range(2)}) == 2


def test_a_secret_is_not_sent_as_asterisks() -> None:
    class Login(pydantic.BaseModel):
        token: pydantic.SecretStr

    class Revealed(Login):
        reveal = pydantic.field_serializer("token", when_used="json")(lambda self, token: token.get_secret_value())

    def echo(value: object) -> object:
        return value

    with pytest.raises(UsageError, match=r"logins\.0\.token: a secret would be sent as asterisks"):
        run_worker(lambda task: task.input, {"logins": [Login(token="hunter2")]})
    with pytest.raises(ValueError, match="token: a secret"):
        run_worker(lambda task: task.call_sync("echo", Login(token="hunter2")), agents={"echo": echo})
    run = run_worker(lambda task: task.input, [Revealed(token="hunter2"), "**********"])
    assert run.result == [{"token": "hunter2"}, "**********"]
