"""An attempt that may have left its recorded path gets a warning, which can stop it before it acts."""

from __future__ import annotations

import asyncio
import itertools
from contextlib import suppress

import anyio
import pytest

from zenmesh import TaskCancelled, TaskFailed
from zenmesh.agent import Failed, Task, UnknownOutcome, agent
from zenmesh.agent_contract import ACCEPTED, warning_id
from zenmesh.codes import Code
from zenmesh.testing import attempts, run_worker

YES = ["yes"] * 3


@pytest.fixture(autouse=True)
def little_patience(monkeypatch) -> None:
    monkeypatch.setattr(attempts._TestHooks, "patience_s", 0.05)


class World:
    """`done` lists the actions. A service fails the first time."""

    def __init__(self) -> None:
        self.done, self.tried, self.clock = [], [], itertools.count()

    def service(self, name: str) -> str:
        self.tried.append(name)
        if self.tried.count(name) == 1:
            raise ConnectionError(name)
        return name

    async def act(self, task: Task, name: str, what: str = "") -> None:
        await task.step_async(name, lambda: self.done.append(what or name), once=True)

    def run(self, program, *, answers=YES, retries=1, **options):
        worker = agent(**options)(lambda task: program(task, self))
        agents = {"pay": lambda given: self.done.append("pay")}
        return run_worker(worker, answers=answers, retries=retries, agents=agents, allow=Failed)


def codes(run) -> list[str]:
    return list(dict.fromkeys(warning.code for warning in run.warnings))


async def time_in_a_call(task, world):
    await task.call("pay", next(world.clock))
    await task.ask_async("Ship?")


async def time_in_a_call_before_a_retry(task, world):
    await task.call("pay", next(world.clock))
    await task.step_async("ship", world.service, "ship")


async def time_in_an_action_before_a_retry(task, world):
    await world.act(task, f"pay {next(world.clock)}", "pay")
    await task.step_async("ship", world.service, "ship")


async def new_draft(task, world):
    draft = await task.step_async(f"draft {(now := next(world.clock))}", str, now)
    await task.ask_async("Send?")
    await world.act(task, "send", draft)


async def rollback(task, world):
    await world.act(task, "book")
    try:
        await task.step_async("flight", world.service, "flight")
    except ConnectionError:
        await world.act(task, "undo")
        raise
    await world.act(task, "confirm")


async def rollback_after_a_task_group(task, world):
    await world.act(task, "book")
    try:
        async with asyncio.TaskGroup() as group:
            group.create_task(task.step_async("flight", world.service, "flight"))
    except* ConnectionError:
        await world.act(task, "undo")
        raise
    await world.act(task, "confirm")


async def rollback_in_a_call(task, world):
    try:
        await task.step_async("flight", world.service, "flight")
    except ConnectionError:
        await task.call("pay", "refund")
        raise
    await world.act(task, "confirm")


async def rollback_after_an_unknown_outcome(task, world):
    def charge() -> None:
        if not next(world.clock):
            raise UnknownOutcome("it may have happened")

    try:
        await task.step_async("charge", charge)
    except UnknownOutcome:
        await world.act(task, "undo")
        raise
    await world.act(task, "confirm")


async def rollback_in_a_call_after_a_bug(task, world):
    await world.act(task, "book")
    try:
        world.service("not a step")
    except ConnectionError:
        await task.call("pay", "refund")
        raise
    await world.act(task, "confirm")


async def call_instead_of_an_action(task, world):
    await (task.call("pay", 1) if next(world.clock) else world.act(task, "transfer"))
    await task.ask_async("Ship?")


async def time_in_a_call_after_a_save(task, world):
    for number in range(task.saved or 0, 2):
        await task.call("pay", next(world.clock))
        if number:
            await task.ask_async("Ship?")
        task.save(number + 1)


async def identical_calls_with_saves(task, world):
    for number in range(task.saved or 0, 2):
        if number:
            await task.ask_async("Pay again?")
        await task.call("pay", "rent")
        task.save(number + 1)
    await world.act(task, "confirm")


async def discount(task, world):
    await task.step_async("discount", lambda order: order.update(usd=90), order := {"usd": 100})
    await task.ask_async("Charge?")
    await world.act(task, "charge", str(order["usd"]))


async def slow_winner(task, world):
    finished, is_replay, ended = [], next(world.clock), asyncio.Event()

    async def quote(name: str, function) -> None:
        if is_replay and name == "a":
            await ended.wait()
        await task.step_async(name, function)
        finished.append(name)
        ended.set()

    await asyncio.gather(quote("a", str), quote("b", ended.wait))
    await task.ask_async("Order?")
    await world.act(task, "order", finished[0])


async def timeout_outside_a_step(task, world):
    quote = "none"
    with suppress(TimeoutError):
        async with asyncio.timeout(None) as timeout:

            async def fetch() -> str:
                if not next(world.clock):
                    timeout.reschedule(0)
                    await asyncio.Event().wait()
                return "new"

            quote = await task.step_async("quote", fetch)
    await task.ask_async("Order?")
    await world.act(task, "order", quote)


async def caught_unknown_outcome(task, world):
    def check() -> None:
        if not next(world.clock):
            raise UnknownOutcome("it may have happened")

    with suppress(UnknownOutcome):
        await task.step_async("check", check)
        await world.act(task, "pay")
    await task.ask_async("Ship?")


async def long_message(task, world):
    def fetch() -> None:
        raise ValueError("x" * 100_000 + "declined")

    try:
        await task.step_async("fetch", fetch)
    except ValueError as error:
        await task.ask_async("Continue?")
        await world.act(task, "report", str(error)[-8:])


# The code, and the actions with and without `on_warning="warn"`.
MISTAKES = {
    time_in_a_call: (Code.CALL_REPLACED, ["pay", "pay"], ["pay"]),
    time_in_a_call_before_a_retry: (Code.CALL_REPLACED, ["pay", "pay"], ["pay"]),
    time_in_an_action_before_a_retry: (Code.ACTION_SKIPPED, ["pay", "pay"], ["pay"]),
    identical_calls_with_saves: (Code.OUTCOME_CHANGED, ["pay", "confirm"], ["pay"]),
    new_draft: (Code.STALE_ANSWER, ["1"], []),
    rollback: (Code.FAILURE_RETRIED, ["book", "undo", "confirm"], ["book", "undo"]),
    rollback_after_a_task_group: (Code.FAILURE_RETRIED, ["book", "undo", "confirm"], ["book", "undo"]),
    rollback_in_a_call: (Code.FAILURE_RETRIED, ["pay", "confirm"], ["pay"]),
    rollback_after_an_unknown_outcome: (Code.FAILURE_RETRIED, ["undo", "confirm"], ["undo"]),
    rollback_in_a_call_after_a_bug: (Code.CALL_REPLACED, ["book", "pay", "confirm"], ["book", "pay"]),
    call_instead_of_an_action: (Code.ACTION_SKIPPED, ["transfer", "pay"], ["transfer"]),
    time_in_a_call_after_a_save: (Code.CALL_REPLACED, ["pay"] * 3, ["pay"] * 2),
    discount: (Code.CHANGE_LOST, ["100"], []),
    slow_winner: (Code.ORDER_CHANGED, ["b"], []),
    timeout_outside_a_step: (Code.ORDER_CHANGED, ["new"], []),
    caught_unknown_outcome: (Code.OUTCOME_CHANGED, ["pay"], []),
    long_message: (Code.OUTCOME_CHANGED, ["xxxxxxxx"], []),
}


@pytest.mark.matrix
@pytest.mark.parametrize("program", MISTAKES)
def test_a_mistake_gets_a_warning(program) -> None:
    code, done, _ = MISTAKES[program]
    run = (world := World()).run(program, on_warning="warn")
    assert run.error is None
    assert codes(run)[0] == code
    assert world.done == done


@pytest.mark.matrix
@pytest.mark.parametrize("program", MISTAKES)
def test_a_mistake_stops_the_task_before_it_acts(program) -> None:
    code, _, done = MISTAKES[program]
    run = (world := World()).run(program, retries=3)
    assert not run.error.retry
    assert "--accept-warnings" in str(run.error)
    assert codes(run) == [code]
    assert world.done == done


def retry_when_stopped(monkeypatch, *accepts: bool) -> None:
    """Do what `zenmesh task retry` does, with or without --accept-warnings."""
    handle, left = attempts.Execution._record_or_raise, list(accepts)

    def retry(execution, error, task) -> None:
        if not left:
            handle(execution, error, task)
            return
        if left.pop(0):
            for text in task._context.replay.warnings.issued:
                execution.store(False, ACCEPTED + warning_id(task.id, text), {"value": None})
        execution.run.task_id, execution._next = task.id + "+", {}

    monkeypatch.setattr(attempts.Execution, "_record_or_raise", retry)


@pytest.mark.matrix
@pytest.mark.parametrize("program", [rollback, time_in_a_call, new_draft, discount, slow_winner])
def test_only_accepting_a_warning_continues_the_task(monkeypatch, program) -> None:
    retry_when_stopped(monkeypatch, False)
    assert (world := World()).run(program).error is not None
    assert world.done == MISTAKES[program][2]


def test_accepting_one_warning_does_not_accept_the_next(monkeypatch) -> None:
    async def both(task, world):
        await discount(task, world)
        await rollback(task, world)

    retry_when_stopped(monkeypatch, True)
    run = (world := World()).run(both, retries=3)
    assert "'flight' again" in str(run.error)
    assert world.done == ["100", "book", "undo"]


def test_accepting_a_replaced_call_allows_one_repetition(monkeypatch) -> None:
    async def program(task, world):
        await time_in_a_call_before_a_retry(task, world)
        await task.ask_async("Close?")

    retry_when_stopped(monkeypatch, False, True)
    run = (world := World()).run(program)
    assert "has taken the place" in str(run.error)
    assert world.done == ["pay", "pay"]


def test_a_cleanup_reports_the_warning_that_has_stopped_it() -> None:
    async def program(task, world):
        await task.step_async("discount", lambda order: order.update(usd=90), {"usd": 100})
        await world.act(task, "reserve")
        task.on_cancel("release", world.done.append, "release")
        await task.ask_async("Buy?")

    run = World().run(program, answers=[TaskCancelled])
    assert "changed the variable 'order'" in str(run.error)
    assert set(codes(run)) == {Code.CHANGE_LOST}


def test_a_warning_appears_in_the_traceback_of_a_failed_test() -> None:
    async def worker(task):
        await discount(task, World())
        raise KeyError("bug")

    with pytest.raises(KeyError) as caught:
        run_worker(agent(on_warning="warn")(worker), answers=YES)
    assert "step 'discount' changed the variable 'order'" in caught.value.__notes__[0]


# correct programs


async def login_once_per_process(task, world):
    if not next(world.clock):
        await task.step_async("login", str)
    await task.call("pay", 1)
    await task.ask_async("Ship?")
    await task.call("pay", 2)


async def login_in_a_call(task, world):
    if not next(world.clock):
        await task.call("pay", "login")
    await task.ask_async("Ship?")
    await world.act(task, "ship")


async def save_before_each_call(task, world):
    for number in range(task.saved or 0, 2):
        task.save(number + 1)
        await task.call("pay", number)
        await task.ask_async(f"Ship {number}?")


async def save_after_each_call(task, world):
    for number in range(task.saved or 0, 2):
        await task.call("pay", number)
        await task.ask_async(f"Ship {number}?")
        task.save(number + 1)


async def batch_with_calls(task, world):
    errors = []
    for name, function in ("a", world.service), ("b", str):
        try:
            await task.step_async(name, function, name)
            await task.call("pay", name)
            await world.act(task, f"mail {name}")
        except ConnectionError as error:
            errors.append(error)
    if errors:
        raise ExceptionGroup("some items failed", errors)


async def approved_fallback(task, world):
    try:
        draft = await task.step_async("large", world.service, "large")
    except ConnectionError:
        draft = await task.step_async("small", str, "small")
    await task.ask_async("Send?")
    await task.step_async("connect", world.service, "connect")
    await world.act(task, "send", draft)


async def calls_in_a_step_that_is_retried(task, world):
    async def checkout():
        await task.call("pay", 1)
        return world.service("mail")

    await task.step_async("checkout", checkout, retries=1)
    await task.ask_async("Ship?")
    with suppress(TaskFailed):
        await task.call("pay", 2)


@pytest.mark.parametrize(
    ("program", "done"),
    [
        (login_once_per_process, ["pay", "pay"]),
        (login_in_a_call, ["pay", "ship"]),
        (save_before_each_call, ["pay", "pay"]),
        (save_after_each_call, ["pay", "pay"]),
        (batch_with_calls, ["pay", "mail b", "pay", "mail a"]),
        (approved_fallback, ["small"]),
        (calls_in_a_step_that_is_retried, ["pay"] * 3),
    ],
)
def test_a_correct_program_gets_no_warning(program, done) -> None:
    run = (world := World()).run(program)
    assert (run.error, run.warnings) == (None, [])
    assert world.done == done


def test_a_try_that_failed_in_0_10_keeps_its_rule(monkeypatch) -> None:
    original = attempts.Execution.store

    def store(execution, once, name, step) -> None:
        for entry in step["value"].get("entries", ()) if isinstance(step["value"], dict) else ():
            entry.pop("keeps_answered", None)
            entry.pop("is_exact", None)
        original(execution, once, name, step)

    monkeypatch.setattr(attempts.Execution, "store", store)
    run = (world := World()).run(approved_fallback, on_warning="warn")
    assert world.done == ["large"]
    assert Code.FAILURE_RETRIED in codes(run)


@pytest.mark.long
def test_a_batch_may_collect_thousands_of_errors() -> None:
    async def batch(task, world):
        errors = []
        for number in range(1100):
            try:
                await task.step_async(str(number), lambda name: world.service(name), str(number))
            except ConnectionError as error:
                errors.append(error)
        await world.act(task, "report")
        if errors:
            raise ExceptionGroup("some items failed", errors)

    run = World().run(batch)
    assert (run.error, run.warnings) == (None, [])


# idle


@pytest.mark.parametrize("loop", ["asyncio", "trio", "without its queue"])
def test_the_winner_reacts_fully_before_the_next_outcome(monkeypatch, loop) -> None:
    monkeypatch.setattr(attempts._TestHooks, "patience_s", 60)
    if loop == "without its queue":  # like uvloop
        hide = lambda owner, name, default: default if name == "_ready" else getattr(owner, name)  # noqa: E731
        monkeypatch.setattr("zenmesh.agent.replay.idle.getattr", hide, raising=False)
    winners = []

    @agent(loop="trio" if loop == "trio" else "asyncio")
    async def worker(task):
        finished, has_reacted = [], anyio.Event()

        async def fast():
            await task.step_async("fast", anyio.sleep, 0)
            for _ in range(500):
                await anyio.lowlevel.checkpoint()
            finished.append("fast")
            has_reacted.set()

        async def slow():
            await task.step_async("slow", has_reacted.wait)
            finished.append("slow")

        async with anyio.create_task_group() as group:
            group.start_soon(fast)
            group.start_soon(slow)
        winners.append(finished[0])
        await task.ask_async("Order?")

    run_worker(worker, answers=YES)
    assert winners == ["fast", "fast"]


def test_a_function_that_never_waits_continues_with_a_warning() -> None:
    async def worker(task):
        job = asyncio.create_task(task.step_async("x", str, "x"))
        while not job.done():  # noqa: ASYNC110
            await asyncio.sleep(0)
        return job.result()

    run = run_worker(agent(on_warning="warn")(worker))
    assert (run.result, codes(run)) == ("x", [Code.ORDER_CHANGED])


# inputs, messages and sessions


@pytest.mark.parametrize(
    ("loser", "events", "expected"),
    [("forgotten", [], [Code.MESSAGE_IGNORED]), ("cancelled", ["A"], []), ("kept", ["A"], [])],
)
def test_a_receive_that_has_lost_a_race_swallows_no_message_silently(loser, events, expected) -> None:
    async def worker(task):
        received, event = [], None
        for number in range(2):
            event = event if event and loser == "kept" else asyncio.create_task(task.receive_async("event"))
            timer = asyncio.create_task(task.sleep_async(60, name=f"round {number}"))
            await asyncio.wait([event, timer], return_when=asyncio.FIRST_COMPLETED)
            if event.done():
                received.append(event.result())
            elif loser == "cancelled":
                event.cancel()
        return received

    run = run_worker(agent(on_warning="warn")(worker), messages={"event": [TimeoutError, "A"]})
    assert (run.result, codes(run)) == (events, expected)


def test_a_message_that_arrives_during_a_step_can_be_awaited_later() -> None:
    async def worker(task):
        event = asyncio.create_task(task.receive_async("event"))
        await task.sleep_async(60, name="work")
        return await event

    run = run_worker(worker, messages={"event": ["A"]})
    assert (run.result, run.warnings) == ("A", [])


@pytest.mark.parametrize("change", ["assign", "append"])
def test_the_sessions_state_can_change_while_another_step_runs(change) -> None:
    async def worker(task):
        started, changed = asyncio.Event(), asyncio.Event()

        async def title():
            started.set()
            await changed.wait()

        job = asyncio.create_task(task.step_async("title", title))
        await started.wait()
        if change == "assign":
            task.session.state = ["hello"]
        else:
            task.session.state.append("hello")
        changed.set()
        await job

    run = run_worker(worker, session="chat", session_state=[])
    assert (run.session_state, run.warnings) == (["hello"], [])


def test_a_step_that_changes_the_sessions_state_beside_another_is_reported() -> None:
    async def worker(task):
        has_changed, other_has_ended = asyncio.Event(), asyncio.Event()

        async def remember():
            task.session.state.append("hello")
            has_changed.set()
            await other_has_ended.wait()

        job = asyncio.create_task(task.step_async("remember", remember))
        job.add_done_callback(lambda _: has_changed.set())  # in the replay
        await has_changed.wait()
        await task.step_async("other", str)
        other_has_ended.set()
        await job
        await task.ask_async("Continue?")

    run = run_worker(agent(on_warning="warn")(worker), session="chat", session_state=[], answers=YES)
    assert Code.CHANGE_LOST in codes(run)


def test_an_action_outside_a_step_does_not_follow_a_failure_inside_it() -> None:
    async def program(task, world):
        has_failed, has_paid = asyncio.Event(), asyncio.Event()

        async def research() -> None:
            try:
                await task.step_async("search", world.service, "search")
            finally:
                has_failed.set()
                await has_paid.wait()

        async def pay() -> None:
            await has_failed.wait()
            await world.act(task, "pay")
            has_paid.set()

        await asyncio.gather(task.step_async("research", research, retries=1), pay())

    run = (world := World()).run(program, retries=0)
    assert (run.error, codes(run), world.done, world.tried) == (None, [], ["pay"], ["search", "search"])
