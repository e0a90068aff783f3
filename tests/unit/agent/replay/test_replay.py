"""A resumed worker receives the same outcomes in the same order, and a retry repeats only what it safely can."""

from __future__ import annotations

import asyncio
import contextvars
import itertools
import random
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from types import ModuleType

import anyio
import pytest

from tests.support.dry_runs import edit_before_each_attempt
from tests.support.processes import patiently
from zenmesh import StreamRestart, TaskCancelled, TaskFailed
from zenmesh.agent import Failed, InvalidInput, Task, UnknownOutcome, agent, cancellation
from zenmesh.agent.attempt.suspension import ENCLOSING_STEPS
from zenmesh.agent.replay import history_store
from zenmesh.codes import Code
from zenmesh.testing import CrashTestFailed, ReplayWarning, attempts, run_with_crashes, run_worker

LOOPS = pytest.mark.parametrize("loop", ["asyncio", "trio"])


class Declined(Exception):
    pass


class Services:
    """An action whose name ends with "!" fails the first time."""

    def __init__(self) -> None:
        self.tried, self.done = [], []

    def __call__(self, name: str) -> str:
        self.tried.append(name)
        if name.endswith("!") and self.tried.count(name) == 1:
            raise Declined(name)
        self.done.append(name.rstrip("!"))
        return name

    def step(self, task: Task, name: str, **options) -> str:
        return task.step(name, self, name, **options)

    def act(self, task: Task, name: str) -> str:
        return task.step(name, self, name, once=True, happened=lambda: name.rstrip("!") in self.done and name)


@pytest.fixture
def services() -> Services:
    return Services()


@pytest.fixture(autouse=True)
def little_patience(monkeypatch) -> None:
    monkeypatch.setattr(attempts._TestHooks, "patience_s", 0.2)


async def after_turns(turns: int, value: str) -> str:
    for _ in range(turns):
        await anyio.lowlevel.checkpoint()
    return value


def shown(run) -> list:
    """Return what a reader shows if it clears its text at each marker."""
    return list(itertools.takewhile(lambda item: item != StreamRestart(), reversed(run.stream)))[::-1]


# exceptions


@pytest.mark.parametrize("method", [Services.step, Services.act])
def test_a_caught_exception_takes_the_same_branch_after_a_question(services, method) -> None:
    def worker(task: Task) -> str:
        try:
            paid = method(services, task, "first!")
        except Declined as error:
            paid = f"{services.act(task, 'second')} after {error}"
        task.ask("Ship?")
        return paid

    assert run_worker(worker, answers=["yes"]).result == "second after first!"
    assert services.tried == ["first!", "second"]


@LOOPS
def test_a_timeout_is_replayed(loop) -> None:
    @agent(loop=loop)
    async def worker(task: Task) -> object:
        with pytest.raises(TimeoutError, match="'slow'"):
            await task.step_async("slow", anyio.sleep_forever, timeout=0.001, result_type=object)
        return await task.ask_async("Continue?")

    assert run_worker(worker, answers=["yes"]).step_calls == ["slow"]


@pytest.mark.long
def test_a_polling_loop_is_replayed_from_few_records(monkeypatch) -> None:
    polls, pages, store = itertools.count(1), [], attempts.Execution.store
    monkeypatch.setattr(attempts.Execution, "store", lambda *args: pages.append(args) or store(*args))

    def poll() -> None:
        if next(polls) <= 500:
            raise Declined

    def worker(task: Task) -> int:
        for number in itertools.count():  # noqa: B007
            with suppress(Declined):
                task.step("poll", poll)
                task.ask("Continue?")
                break
        return number

    run = run_worker(worker, answers=["yes"])
    assert (run.result, len(run.step_calls), len(pages) < 110) == (500, 501, True)


def test_an_unknown_outcome_is_not_stored(services) -> None:
    def worker(task: Task) -> object:
        with suppress(Declined):
            task.step("pay", services, "pay!", once=True)
        try:
            return task.step(
                "pay", services, "pay!", once=True, happened=(lambda: "found") if attempts_made else None
            )
        except UnknownOutcome:
            attempts_made.append(1)
            return task.ask("Did it go through?")

    attempts_made = []
    run = run_worker(agent(on_warning="warn")(worker), answers=["yes"])
    assert (run.result, services.tried) == ("found", ["pay!"])


def test_a_replayed_failure_keeps_the_numbers_of_the_calls_inside_it() -> None:
    tickets = itertools.count(1)

    def worker(task: Task) -> int:
        def draw() -> int:
            if (ticket := task.call_sync("tickets")) == 1:
                raise Declined
            task.ask(f"Keep {ticket}?")
            return ticket

        return task.step("draw", draw, retries=1)

    run = run_worker(worker, agents={"tickets": lambda _: next(tickets)}, answers={"Keep 2?": "yes"})
    assert (run.result, len(run.calls)) == (2, 2)


# order


@LOOPS
def test_the_loser_of_a_race_stays_cancelled(loop) -> None:
    @agent(loop=loop)
    async def worker(task: Task) -> list:
        async def quote(name: str, turns: int) -> None:
            winners.append(await task.step_async(name, after_turns, turns, name))
            group.cancel_scope.cancel()

        winners = []
        async with anyio.create_task_group() as group:
            group.start_soon(quote, "slow", 100_000)
            group.start_soon(quote, "fast", 5)
        await task.ask_async("Book?")
        return winners

    run = run_worker(worker, answers=["yes"])
    assert (run.result, sorted(run.step_calls)) == (["fast"], ["fast", "slow"])


@pytest.mark.parametrize("interruption", ["question", "retry"])
def test_a_race_has_the_same_winner_although_the_loser_has_finished(services, interruption) -> None:
    async def worker(task: Task) -> str:
        quotes = [task.step_async(name, after_turns, turns, name) for name, turns in [("slow", 300), ("fast", 1)]]
        quotes = list(map(asyncio.create_task, quotes))
        winner = await next(asyncio.as_completed(quotes))
        await asyncio.gather(*quotes)
        services.act(task, f"book {winner}")
        await task.ask_async("Confirm?") if interruption == "question" else services.step(task, "mail!")
        return winner

    assert run_worker(worker, answers=["yes"], retries=1).result == "fast"
    assert [name for name in services.done if name != "mail"] == ["book fast"]


def test_steps_in_threads_are_replayed(services) -> None:
    def worker(task: Task) -> list:
        def send(name: str) -> str:
            try:
                return services.step(task, name)
            except Declined:
                return "declined"

        with ThreadPoolExecutor(3) as pool:
            sent = list(pool.map(send, ["a", "b!", "c"]))
        task.ask("Continue?")
        return sent

    assert (run_worker(worker, answers=["yes"]).result, len(services.tried)) == (["a", "declined", "c"], 3)


def test_a_synchronous_function_waits_for_the_outcomes_of_its_threads(monkeypatch) -> None:
    monkeypatch.setattr(attempts._TestHooks, "patience_s", 60)
    asked, seen = [], []

    def worker(task: Task) -> None:
        def late() -> None:
            assert any("slow" in task._context.replay.checks.asked for _ in patiently(60))
            asked.append("cheap")
            task.step("cheap", int)

        with ThreadPoolExecutor(1) as pool:
            cheap = pool.submit(late)
            task.step("slow", lambda: cheap.result())
            seen.append(len(asked))
        task.ask("Go on?")

    run_worker(worker, answers=["yes"])
    assert seen == [1, 2]


def test_a_step_that_has_caught_its_cancellation_returns_in_the_replay() -> None:
    seen = []

    async def search() -> str:
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(60)
        return "partial"

    async def worker(task: Task) -> None:
        searching = asyncio.create_task(task.step_async("search", search))
        await task.step_async("deadline", after_turns, 200, "")
        searching.cancel()
        seen.append(await searching)
        await task.ask_async("Go on?")

    run_worker(worker, answers=["yes"])
    assert seen == ["partial", "partial"]


def test_a_result_of_the_wrong_type_is_replayed_as_its_error() -> None:
    replies = iter(["about ten", 10])

    def worker(task: Task) -> None:
        with pytest.raises(ValueError, match="amount"):
            task.step("amount", lambda: next(replies), result_type=int)
        task.ask("Go on?")

    assert run_worker(worker, answers=["yes"]).step_calls == ["amount"]


def test_an_abandoned_step_does_not_change_the_names_of_other_calls() -> None:
    async def worker(task: Task) -> None:
        abandoned = task.step_async("abandoned", asyncio.Event().wait)
        contextvars.Context().run(abandoned.send, None)

        async def inner() -> tuple[str, ...]:
            abandoned.close()  # as the garbage collector does
            return ENCLOSING_STEPS.get()

        assert await task.step_async("mine", inner) == ("mine",)

    run_worker(worker)


def test_counted_failures_are_stored_before_an_action(services, monkeypatch) -> None:
    monkeypatch.setattr(history_store, "_STORED_REPEATS", 2)

    def poll() -> None:
        services("poll")
        if len(services.done) <= 5:
            raise Declined

    def worker(task: Task) -> None:
        for _ in range(5):
            with suppress(Declined):
                task.step("poll", poll)
                return
        task.once("refund", lambda: services("refund"), happened=lambda: "refund" in services.done)

    def check(run) -> None:
        assert services.done == [*["poll"] * 5, "refund"]

    run_with_crashes(worker, reset=services.done.clear, check=check)


def test_a_thread_does_not_wait_forever_for_the_event_loop_that_it_blocks() -> None:
    async def worker(task: Task) -> list:
        first = asyncio.create_task(task.step_async("first", after_turns, 0, "first"))
        await after_turns(1, "")  # its outcome is now next in line
        with ThreadPoolExecutor(1) as pool:
            second = pool.submit(task.step, "second", str, "second").result()
        return [await first, second]

    assert run_worker(worker).result == ["first", "second"]


@pytest.mark.parametrize(("answers", "reminders"), [([True], 0), ([TimeoutError, TimeoutError, True], 2)])
def test_a_named_sleep_races_against_a_question(services, answers, reminders) -> None:
    async def worker(task: Task) -> bool:
        answer = asyncio.create_task(task.ask_async("Renew?", answer_type=bool))
        for day in itertools.count():
            timer = asyncio.create_task(task.sleep_async(86400, name=f"day {day}"))
            await asyncio.wait([answer, timer], return_when=asyncio.FIRST_COMPLETED)
            if timer.cancel():
                break
            services.act(task, f"remind {day}")
        return answer.result()

    run = run_worker(worker, answers=answers)
    assert (run.result, run.slept_s, len(services.done)) == (True, reminders * 86400, reminders)


# edits and divergence


@pytest.mark.parametrize("edit", ["add", "remove"])
def test_code_can_be_edited_while_a_task_waits(services, edit, monkeypatch) -> None:
    edit_before_each_attempt(monkeypatch)
    releases = itertools.count()

    async def worker(task: Task) -> str:
        if (next(releases) > 0) == (edit == "add"):
            await task.step_async("log", services, "log")
        try:
            paid = await task.step_async("first", services, "first!")
        except Declined:
            paid = await task.step_async("second", services, "second", once=True)
        await task.ask_async("Ship?")
        await task.ask_async("Really?")
        return paid

    assert run_worker(worker, answers=str).result == "second"
    assert sorted(services.tried) == ["first!", "log", "second"]


def choosing_worker(services: Services):
    choices = iter("abb")

    def worker(task: Task) -> None:
        services.act(task, f"book {next(choices)}")
        task.ask("Confirm?")

    return worker


def test_a_different_path_can_be_only_a_warning(services) -> None:
    warning, *_ = run_worker(agent(on_warning="warn")(choosing_worker(services)), answers=["yes"]).warnings
    assert warning.code == Code.ACTION_SKIPPED
    assert "'book a'" in warning


def test_a_different_path_stops_the_task_before_it_acts_again(services) -> None:
    with pytest.raises(Failed, match=r"'book a'.*was stopped") as caught:
        run_worker(choosing_worker(services), answers=["yes"], retries=1)
    assert (services.done, caught.value.retry) == (["book a"], False)


def test_a_program_that_skips_a_completed_action_fails_its_crash_test(services) -> None:
    def worker(task: Task) -> None:
        if "pay" not in services.done:
            services.act(task, "pay")

    with pytest.warns(ReplayWarning, match="'pay'"):
        run_with_crashes(agent(on_warning="warn")(worker), reset=services.done.clear)
    with pytest.raises(CrashTestFailed, match="different path"):
        run_with_crashes(worker, reset=services.done.clear)


def test_a_resumed_attempt_keeps_a_failure_from_before_a_save(services) -> None:
    def worker(task: Task) -> None:
        with suppress(Declined):
            services.step(task, "quote!")
        task.save("quoted")
        task.ask("Pay?")

    run_worker(worker, answers=["yes"])
    assert services.tried == ["quote!"]


def test_actions_in_the_threads_of_a_stored_step_are_not_a_different_path(services) -> None:
    def worker(task: Task) -> None:
        with ThreadPoolExecutor(2) as pool:
            task.step("batch", lambda: list(pool.map(partial(services.act, task), "ab")))
        task.ask("Go on?")

    assert (run_worker(worker, answers=["yes"]).warnings, sorted(services.done)) == ([], ["a", "b"])


def test_a_retry_from_saved_state_runs_a_step_that_failed_before_the_save(services) -> None:
    def worker(task: Task) -> str:
        if not task.saved:
            services.act(task, "reserve")
            with suppress(Declined):
                services.step(task, "fetch!")
            task.save(True)
        task.ask("Try again?")
        return services.step(task, "fetch!")

    assert run_worker(worker, answers=["yes"], retries=1).result == "fetch!"


# paths


def test_a_retry_with_another_path_runs_the_step_again_and_a_replay_warns(services) -> None:
    months = iter(["jan", "feb", "mar"])

    def worker(task: Task) -> str:
        task.step("own file", lambda path: None, task.dir / "notes.txt")  # its directory differs in each attempt
        summary = task.step("summarize", lambda path: path.stem, Path(f"/exports/{next(months)}.csv"))
        services.step(task, "mail!")
        task.ask("Archive?")
        return summary

    run = run_worker(agent(on_warning="warn")(worker), answers=["yes"], retries=1)
    assert (run.result, run.step_calls.count("summarize"), run.step_calls.count("own file")) == ("feb", 2, 1)
    assert ["'summarize'" in warning for warning in run.warnings] == [True]


def test_an_argument_that_cannot_be_compared_is_reported() -> None:
    with pytest.warns(ReplayWarning, match="'count' has an argument of type Random"):
        run_with_crashes(lambda task: task.step("count", lambda task, options: 1, task, random.Random(5)))


# retries of a task


def batch(task: Task, services: Services) -> None:
    errors = []
    for name in "send a!", "send b":
        try:
            services.act(task, name)
        except Declined as error:
            errors.append(error)
    if errors:
        raise RuntimeError("some items failed")


def cards(task: Task, services: Services) -> None:
    try:
        services.act(task, "pay 1!")
    except Declined:
        services.act(task, "pay 2")
        services.step(task, "mail!")


def cards_in_a_loop(task: Task, services: Services) -> None:
    for card in "pay 1!", "pay 2":
        with suppress(Declined):
            services.act(task, card)
            break
    services.step(task, "mail!")


def cards_before_a_bug(task: Task, services: Services) -> None:
    try:
        services.act(task, "pay 1!")
    except Declined:
        services.act(task, "pay 2")
        services("mail!")


def cards_in_a_step(task: Task, services: Services) -> None:
    task.step("checkout", lambda: cards(task, services), retries=1)


def alert(task: Task, services: Services) -> None:
    try:
        services.step(task, "work!")
    except Declined:
        services.act(task, "alert")
        raise


def alert_with_a_message(task: Task, services: Services) -> None:
    try:
        services.step(task, "work!")
    except Declined:
        services.act(task, "alert")
        raise Failed("the work has failed")  # noqa: B904


def alert_with_a_cause(task: Task, services: Services) -> None:
    try:
        services.act(task, "work!")
    except Declined as error:
        services.act(task, "alert")
        raise Failed("the work has failed") from error


def alert_in_an_ordinary_step(task: Task, services: Services) -> None:
    try:
        services.act(task, "work!")
    except Declined:
        services.step(task, "alert")
        raise


def cards_that_are_both_declined(task: Task, services: Services) -> None:
    try:
        services.act(task, "pay 1!")
    except Declined:
        with suppress(Declined):
            services.act(task, "pay 2!")
        raise


def cards_and_the_first_error(task: Task, services: Services) -> None:
    try:
        services.act(task, "pay 1!")
    except Declined:
        services.act(task, "pay 2")
        raise


def cards_and_the_first_error_without_a_step(task: Task, services: Services) -> None:
    try:
        services.act(task, "pay 1!")
    except Declined:
        task.once("pay 2", lambda: services("pay 2"))
        raise


def cards_and_the_error_of_an_enclosing_step(task: Task, services: Services) -> None:
    try:
        task.step("checkout", lambda: services.act(task, "pay 1!"))
    except Declined:
        services.act(task, "pay 2")
        raise


def cards_and_the_first_error_in_a_step(task: Task, services: Services) -> None:
    task.step("checkout", lambda: cards_and_the_first_error(task, services), retries=1)


def mail(services: Services) -> None:
    if "mail!" not in services.tried:
        services.tried.append("mail!")
        raise Failed("busy")
    services("mail!")


def cards_before_a_failure(task: Task, services: Services) -> None:
    try:
        services.act(task, "pay 1!")
    except Declined:
        services.act(task, "pay 2")
        mail(services)


def check_before_a_failed_step(task: Task, services: Services) -> None:
    try:
        services.step(task, "check 1!")
    except Declined:
        services.act(task, "pay 2")
        task.step("mail", lambda: mail(services))


def cards_without_a_step(task: Task, services: Services) -> None:
    try:
        services.act(task, "pay 1!")
    except Declined:
        task.once("pay 2", lambda: services("pay 2"))
    services("mail!")


def cards_in_a_loop_before_a_bug(task: Task, services: Services) -> None:
    for card in "pay 1!", "pay 2":
        with suppress(Declined):
            services.act(task, card)
            break
    services("mail!")  # this looks like a batch that reports its errors


def batch_with_a_group(task: Task, services: Services) -> None:
    errors = []
    for name in "send a!", "send b":
        try:
            services.act(task, name)
        except Declined as error:
            errors.append(error)
    if errors:
        raise ExceptionGroup("some items failed", errors)


def lenient_alert(task: Task, services: Services) -> None:
    try:
        services.act(task, "work!")
    except Declined:
        services.step(task, "alert", strict=False)
        raise


def ordinary_fallback(task: Task, services: Services) -> None:
    try:
        services.step(task, "large!")
    except Declined:
        services.step(task, "small")
    services.step(task, "mail!")


def ordinary_fallback_before_a_bug(task: Task, services: Services) -> None:
    try:
        services.step(task, "large!")
    except Declined:
        services.step(task, "small")
    services("mail!")


def fallback_that_fails_too(task: Task, services: Services) -> None:
    try:
        services.step(task, "large!")
    except Declined:
        services.step(task, "small!")


def ordinary_batch(task: Task, services: Services) -> None:
    errors = []
    for name in "index a!", "index b":
        try:
            services.step(task, name)
        except Declined as error:
            errors.append(error)
    if errors:
        raise RuntimeError("some items failed")


def ordinary_rollback(task: Task, services: Services) -> None:
    services.step(task, "hotel")
    try:
        services.step(task, "flight!")
    except Declined:
        services.step(task, "undo")
        raise


def ordinary_rollback_with_its_own_error(task: Task, services: Services) -> None:
    try:
        ordinary_rollback(task, services)
    except Declined:
        raise RuntimeError("no trip")  # noqa: B904


def ordinary_rollback_after_the_handler(task: Task, services: Services) -> None:
    services.step(task, "hotel")
    try:
        services.step(task, "flight!")
    except Declined:
        pass
    else:
        services.act(task, "confirm")
        return
    services.step(task, "undo")
    raise RuntimeError("no trip")


async def concurrent_rollback(task: Task, services: Services) -> None:
    services.step(task, "hotel")
    try:
        services.step(task, "flight!")
    except Declined:
        await asyncio.gather(*(task.step_async(name, after_turns, 3, name) for name in ("undo", "undo car")))
        raise
    services.act(task, "confirm")


FALLBACKS = cards, cards_in_a_loop, cards_before_a_bug, cards_in_a_step, cards_before_a_failure
FALLBACKS += check_before_a_failed_step, cards_without_a_step, cards_in_a_loop_before_a_bug
RETRIES = {
    **dict.fromkeys(FALLBACKS, ("pay 2", "mail")),
    **dict.fromkeys((ordinary_fallback, ordinary_fallback_before_a_bug), ("small", "mail")),
    fallback_that_fails_too: ("large",),
    lenient_alert: ("alert", "work"),
    batch_with_a_group: ("send b", "send a"),
    ordinary_batch: ("index b", "index a"),
}


@pytest.mark.parametrize("program", RETRIES)
def test_a_retry_repeats_a_failed_step_unless_the_code_has_acted_on_it(services, program) -> None:
    run = run_worker(lambda task: program(task, services), retries=1)
    assert (tuple(services.done), run.warnings) == (RETRIES[program], [])


@pytest.mark.parametrize(
    ("program", "follower", "done"),
    [
        (alert, "alert", ["alert"]),
        (alert_with_a_cause, "alert", ["alert"]),
        (alert_in_an_ordinary_step, "alert", ["alert"]),
        (cards_that_are_both_declined, "pay 2!", []),
        (cards_and_the_first_error, "pay 2", ["pay 2"]),
        (cards_and_the_first_error_without_a_step, "pay 2", ["pay 2"]),
        (cards_and_the_error_of_an_enclosing_step, "pay 2", ["pay 2"]),
        (cards_and_the_first_error_in_a_step, "pay 2", ["pay 2"]),
        (ordinary_rollback, "undo", ["hotel", "undo"]),
        (ordinary_rollback_with_its_own_error, "undo", ["hotel", "undo"]),
        (ordinary_rollback_after_the_handler, "undo", ["hotel", "undo", "flight"]),
        (concurrent_rollback, "undo", ["hotel", "flight"]),
    ],
)
def test_a_retry_stops_after_what_may_have_been_a_rollback(services, program, follower, done) -> None:
    run = run_worker(lambda task: program(task, services), retries=3, allow=Failed)
    assert (services.done, run.error.retry) == (done, False)
    assert repr(follower) in str(run.error)
    assert f"`zenmesh task retry {run.task_id} --accept-warnings`" in str(run.error)


@pytest.mark.parametrize(("program", "done"), [(batch, ["send b"]), (alert_with_a_message, ["alert"])])
def test_a_retry_replays_a_failure_between_an_action_and_another_error(services, program, done) -> None:
    run = run_worker(lambda task: program(task, services), retries=2, allow=Exception)
    assert (services.done, len(services.tried), run.error is None) == (done, 2, False)


def test_a_lenient_agents_ordinary_steps_never_block_a_retry(services) -> None:
    run_worker(agent(strict=False)(lambda task: alert_in_an_ordinary_step(task, services)), retries=1)
    assert services.done == ["alert", "work"]


def test_a_replay_keeps_the_warning_about_a_repeated_action(services) -> None:
    @agent(on_warning="warn")
    def worker(task: Task) -> None:
        cards_and_the_first_error(task, services)
        task.ask("Ship?")

    run = run_worker(worker, retries=1, answers=["yes"])
    assert services.done == ["pay 2", "pay 1"]
    assert [warning.code for warning in run.warnings] == [Code.FAILURE_RETRIED]


def test_a_failure_stays_while_edited_code_does_not_reach_its_fallback(services) -> None:
    caught = iter([Declined, KeyError, KeyError, KeyError, Declined])

    def worker(task: Task) -> None:
        expected = next(caught)
        for card in "pay 1!", "pay 2":
            with suppress(expected):
                services.act(task, card)
                break
        task.ask("Ship?")

    run = run_worker(worker, retries=3, answers=["yes"])
    assert (services.tried, run.warnings) == (["pay 1!", "pay 2"], [])


def test_an_unknown_outcome_in_a_fallback_does_not_revive_the_first_choice(services) -> None:
    def worker(task: Task) -> None:
        try:
            services.step(task, "check 1!")
        except Declined:
            task.step("pay 2", services, "pay 2!", once=True)

    run = run_worker(worker, retries=2, allow=UnknownOutcome)
    assert (services.tried, type(run.error)) == (["check 1!", "pay 2!"], UnknownOutcome)


@LOOPS
def test_the_retry_of_a_step_that_timed_out_keeps_the_failures_that_it_acted_on(services, loop) -> None:
    async def worker(task: Task) -> None:
        async def checkout() -> None:
            for card in "pay 1!", "pay 2":
                with suppress(Declined):
                    services.act(task, card)
                    break
            if "ship" not in services.done:
                services("ship")
                await anyio.sleep_forever()

        await task.step_async("checkout", checkout, timeout=0.2, retries=20)

    run_worker(agent(loop=loop)(worker))
    assert services.done == ["pay 2", "ship"]


def test_a_generator_function_is_not_taken_for_an_action() -> None:
    def pay():
        yield

    for worker in (lambda task: task.once("pay", pay), lambda task: task.step("pay", pay, once=True)):
        assert run_worker(worker, allow=TypeError).actions == []


def test_a_step_backs_off_in_every_try_of_its_task() -> None:
    def limited() -> None:
        raise Failed("429", retry_after_s=600)

    assert run_worker(lambda task: task.step("ask", limited, retries=1), retries=2, allow=Failed).slept_s == 1800


def test_a_step_works_while_another_thread_is_importing_trio(services, monkeypatch) -> None:
    async def worker(task: Task) -> None:
        with pytest.raises(Declined):
            await task.step_async("pay!", services, "pay!")

    monkeypatch.setitem(sys.modules, "trio", ModuleType("trio"))
    run_worker(worker)


# retries of a step


@pytest.mark.parametrize(("retry_after_s", "least_s", "most_s"), [(0, 3.5, 7), (5, 15, 15), (3600, 10800, 10800)])
def test_a_step_is_retried_with_backoff(retry_after_s, least_s, most_s) -> None:
    def fetch() -> None:
        raise Failed("busy", retry_after_s=retry_after_s)

    run = run_worker(lambda task: task.step("fetch", fetch, retries=3), allow=Failed)
    assert (str(run.error), len(run.step_calls), least_s <= run.slept_s <= most_s) == ("busy", 4, True)


@pytest.mark.parametrize("error", [Failed("no such order", retry=False), InvalidInput("no such order")])
def test_a_permanent_failure_ends_the_retries_of_the_step_and_of_the_task(error) -> None:
    def fetch() -> None:
        raise error

    run = run_worker(lambda task: task.step("fetch", fetch, retries=3), allow=Failed, retries=3)
    assert (run.error, run.step_calls) == (error, ["fetch"])


def test_a_permanent_failure_of_a_call_has_its_own_code() -> None:
    def orders(_: object) -> None:
        raise Failed("no such order", retry=False)

    run = run_worker(lambda task: task.call_sync("orders"), agents={"orders": orders}, allow=TaskFailed)
    assert run.error.error_code == "failed_permanently"


def test_a_retry_of_an_action_first_asks_whether_it_happened(services) -> None:
    def pay() -> None:
        services("pay")
        raise ConnectionError

    run = run_worker(lambda task: task.step("pay", pay, once=True, retries=1, happened=lambda: services.done or None))
    assert (run.result, services.done) == (["pay"], ["pay"])
    with pytest.raises(ValueError, match="requires `happened`"):
        run_worker(lambda task: task.step("pay", pay, once=True, retries=1))


def paying_worker(paid: list[str], happened, **options):
    def charge(card: str) -> str:
        paid.append(card)
        if len(paid) == 1:
            raise TimeoutError("the reply was lost")
        return card

    def worker(task: Task) -> object:
        for card in "visa", "amex":
            with suppress(Exception):
                return task.step(card, charge, card, once=True, happened=happened, **options)
        return None

    return worker


def test_an_action_whose_reply_was_lost_returns_what_happened_finds() -> None:
    run = run_worker(paying_worker(paid := [], lambda card: f"receipt {card}" if card in paid else None))
    assert (run.result, paid) == ("receipt visa", ["visa"])


@pytest.mark.parametrize("retries", [0, 2])
@pytest.mark.parametrize("happened", [lambda card: [], lambda: 0, lambda: 1 / 0], ids=["empty", "zero", "error"])
def test_no_fallback_follows_an_action_whose_outcome_happened_cannot_tell(happened, retries) -> None:
    run = run_worker(paying_worker(paid := [], happened, retries=retries), allow=UnknownOutcome)
    assert (paid, "'visa'" in str(run.error)) == (["visa"], True)


@pytest.mark.parametrize(
    ("happened", "expected", "error"),
    [
        (lambda: True, ["visa"], None),
        (lambda: False, ["visa", "amex"], None),
        (lambda: 1 / 0, ["visa"], UnknownOutcome),
    ],
    ids=["paid", "declined", "unknown"],
)
def test_a_fallback_follows_task_once_only_if_nothing_has_happened(services, happened, expected, error) -> None:
    def worker(task: Task) -> None:
        for card in "visa!", "amex":
            with suppress(Exception):
                task.once(card, partial(services, card), happened=happened)
                break

    run = run_worker(worker, allow=UnknownOutcome)
    assert ([card.rstrip("!") for card in services.tried], run.error and type(run.error)) == (expected, error)


def test_a_once_only_step_cannot_be_lenient() -> None:
    assert run_worker(lambda task: task.step("pay", int, once=True, strict=False), allow=ValueError).actions == []


def test_the_text_of_a_retried_step_is_shown_once(services) -> None:
    def worker(task: Task) -> None:
        def reply(name: str) -> None:
            task.write(f"{name} begins")
            services(name)
            task.write(f"{name} ends")

        task.write("hello")
        with suppress(Declined):
            task.step("abandoned", reply, "a!")
        task.step("retried", reply, "b!", retries=1)
        task.ask("Continue?")

    for run in run_with_crashes(worker, answers=["yes"], reset=services.tried.clear, check=lambda run: True):
        assert shown(run) == ["hello", "a! begins", "b! begins", "b! ends"]


# cancellation


@pytest.mark.parametrize("loop", [pytest.param(None, marks=pytest.mark.long), "asyncio", "trio"])
def test_handlers_run_in_reverse_after_a_cancellation_and_any_crash(services, loop) -> None:
    def prepare(task: Task) -> None:
        for thing in "seat", "meal", "car":
            handler = task.on_cancel(thing, services, f"release {services.act(task, thing)}")
        handler.withdraw()

    def blocking(task: Task) -> None:
        prepare(task)
        task.ask("Buy?")
        services.act(task, "buy")

    async def worker(task: Task) -> None:
        prepare(task)
        await task.ask_async("Buy?")
        services.act(task, "buy")

    def check(run) -> None:
        assert (run.cancelled, run.result) == (True, None)
        assert list(dict.fromkeys(services.done)) == ["seat", "meal", "car", "release meal", "release seat"]

    if loop is None:
        run_with_crashes(blocking, answers=[TaskCancelled], reset=services.done.clear, check=check)
    else:
        check(run_worker(agent(loop=loop)(worker), answers=[TaskCancelled]))


def test_a_failing_handler_does_not_stop_the_others(services) -> None:
    def worker(task: Task) -> None:
        task.on_cancel("first", services, "first")
        task.on_cancel("second", services, "second!")
        task.ask("Buy?")

    run = run_worker(worker, answers=[TaskCancelled], retries=1)
    assert (services.tried, run.error) == (["second!", "first", "second!"], None)


@pytest.mark.parametrize("edit", ["removed", "after a new step"])
def test_a_handler_that_is_not_registered_again_is_an_error(services, edit) -> None:
    releases = itertools.count()

    def worker(task: Task) -> None:
        if (is_edited := next(releases)) and edit == "after a new step":
            services.step(task, "new")
        services.act(task, "reserve")
        if not is_edited or edit != "removed":
            task.on_cancel("release", services, "release")
        task.ask("Buy?")

    with pytest.raises(Failed, match="'release' has not run" if edit == "removed" else "skipped .* 'reserve'"):
        run_worker(worker, answers=[TaskCancelled])


def test_a_cleanup_replays_every_step_however_slow_the_code_between_them_is(services, monkeypatch) -> None:
    monkeypatch.setattr(cancellation, "_QUIET_POLLS", 1)

    async def worker(task: Task) -> None:
        held = []
        task.on_cancel("release", lambda: services(f"release {held}"))
        for seat in "ab":
            held.append(await task.step_async(seat, services, seat))
            await asyncio.sleep(0.2)
        await task.ask_async("Buy?")

    run_worker(worker, answers=[TaskCancelled])
    assert services.done == ["a", "b", "release ['a', 'b']"]


@LOOPS
def test_the_results_of_actions_that_outlast_a_cancellation_reach_the_function(services, loop) -> None:
    async def worker(task: Task) -> None:
        started, cancelled = {"a": anyio.Event(), "b": anyio.Event()}, anyio.Event()

        async def book(seat: str) -> None:
            started[seat].set()
            await cancelled.wait()

        async def cancel() -> None:
            for event in started.values():
                await event.wait()
            task._attempt.node.execution.waits.is_cancelled = True
            task._attempt.dismiss(is_cancelled=True)
            cancelled.set()

        async with anyio.create_task_group() as group:
            if not task._context.replay.is_cleanup:
                group.start_soon(cancel)
            for seat in started:
                group.start_soon(partial(task.step_async, seat, book, seat, once=True))
        task.on_cancel("release", services, "release")
        await task.ask_async("Buy?")

    assert (run_worker(agent(loop=loop)(worker)).cancelled, services.done) == (True, ["release"])


def test_a_cleanup_reports_an_action_whose_outcome_is_unknown(services) -> None:
    def worker(task: Task) -> None:
        def buy() -> None:
            task._attempt.node.execution.waits.is_cancelled = True
            task._attempt.dismiss(is_cancelled=True)
            task.sleep(60)

        task.on_cancel("release", services, "release")
        task.step("buy", buy, once=True)

    with pytest.raises(UnknownOutcome, match="'buy' was in progress"):
        run_worker(worker)
    assert services.done == ["release"]


def test_a_handler_cannot_be_registered_inside_a_step() -> None:
    with pytest.raises(ValueError, match="inside a step"):
        run_worker(lambda task: task.step("reserve", lambda: task.on_cancel("release", print)))


# the order in a crash test


@pytest.mark.long
def test_a_crash_test_varies_the_order_of_concurrent_steps() -> None:
    async def worker(task: Task) -> str:
        quotes = [asyncio.create_task(task.step_async(name, after_turns, 0, name)) for name in "abc"]
        winner = await next(asyncio.as_completed(quotes))
        await asyncio.gather(*quotes)
        return await task.step_async(f"book {winner}", after_turns, 0, winner, once=True, happened=lambda: winner)

    assert {run.result for run in run_with_crashes(worker, orders=6) if run.crash is None} == {"a", "b", "c"}


@pytest.mark.long
def test_a_crash_test_finds_a_race_that_is_decided_inside_steps() -> None:
    async def worker(task: Task) -> None:
        async def quote(name: str) -> None:
            finished.append(name)  # a replay skips this

        finished = []
        await asyncio.gather(*(task.step_async(name, quote, name, strict=False) for name in "ab"))
        await task.step_async(f"book {finished[:1]}", list, once=True, happened=lambda: None)

    with pytest.raises(CrashTestFailed, match="book"):
        run_with_crashes(worker, orders=2)
