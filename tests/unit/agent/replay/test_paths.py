"""Unchanged code keeps to its recorded path, edited code may add steps, and a stopped task can be repaired."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

import pytest

from tests.support.dry_runs import deploy, edit_before_each_attempt, predict, suspend
from zenmesh.agent import Failed, UnknownOutcome, agent
from zenmesh.agent_contract import ACCEPTED, HISTORY, page_name, warning_id
from zenmesh.codes import Code
from zenmesh.contrib import not_stored
from zenmesh.testing import Crash, attempts, run_with_crashes, run_worker


@pytest.fixture(autouse=True)
def little_patience(monkeypatch) -> None:
    monkeypatch.setattr(attempts._TestHooks, "patience_s", 0.05)


class World:
    """What happens outside the worker."""

    def __init__(self) -> None:
        self.done, self._clock = [], itertools.count()

    def is_first(self) -> bool:
        return not next(self._clock)

    def do(self, what: str) -> str:
        self.done.append(what)
        return what


def start(worker: Callable, crash: Crash | None = None, **options) -> attempts.Execution:
    given = {"input": {}, "saved": None, "files": {}, "after": (), "key": "test", "max_steps": 1000}
    given |= {"allow": Failed, "answers": lambda text: "yes", "agents": {"pay": str}, **options}
    (execution := attempts.Execution(attempts.Submission(agent=agent(worker), **given), crash)).execute()
    return execution


def retry(execution: attempts.Execution, worker: Callable | None = None, *, accepts: bool = False):
    """Do what `zenmesh task retry` does, after deploying `worker`."""
    run = execution.run
    for text in run.warnings if accepts else ():
        execution.store(False, ACCEPTED + warning_id(run.task_id, text), {"value": None})
    run.task_id, run.error, run.warnings, execution.crash = run.task_id + "+", None, [], None
    execution.submission = replace(
        execution.submission, agent=agent(worker) if worker else execution.submission.agent
    )
    return execution.execute()


def codes(run) -> list[str]:
    return [warning.code for warning in run.warnings]


# unchanged code

BRANCHES = {
    "step": lambda task, world, name: task.step(name, world.do, name),
    "once-only step": lambda task, world, name: task.step(name, world.do, name, once=True),
    "action": lambda task, world, name: task.once(name, lambda: world.do(name)),
    "call": lambda task, world, name: world.do(task.call_sync("pay", name, name=name)),
}


@pytest.mark.parametrize(("first", "second"), list(itertools.product(BRANCHES, repeat=2)))
def test_a_random_branch_after_a_crash_stops_before_it_starts(first: str, second: str) -> None:
    def worker(task):
        task.step("load", str)
        kind, name = (first, "refund") if world.is_first() else (second, "ship")
        BRANCHES[kind](task, world, name)

    world = World()
    run = start(worker, Crash("before_result", "")).run
    assert (world.done, run.error.retry) == (["refund"], False)
    assert "'refund'" in str(run.error)


def test_an_edit_does_not_lift_the_stop_for_a_random_branch() -> None:
    def worker(task):
        name = "refund" if world.is_first() else "ship"
        task.step(name, world.do, name)

    def corrected(task):
        name = task.step("choose", lambda: "ship")
        task.step(name, world.do, name)

    world = World()
    execution = start(worker, Crash("before_result", ""))
    assert codes(execution.run) == codes(retry(execution, corrected)) == [Code.PATH_CHANGED]
    assert world.done == ["refund"]
    assert (retry(execution, accepts=True).error, world.done) == (None, ["refund", "ship"])


def test_a_flag_does_not_add_a_step_before_an_answered_question() -> None:
    def build(**options):
        def worker(task):
            draft = task.step("draft", world.do, "draft")
            if not world.is_first():
                task.step("login", world.do, "login", **options)
            return draft, task.ask("Send?")

        return worker

    world = World()
    execution = start(build())
    assert (codes(execution.run), world.done) == ([Code.STALE_ANSWER], ["draft"])
    assert "pass strict=False" in str(execution.run.error)
    assert f"then run `zenmesh task retry {execution.run.task_id}`" in str(execution.run.error)
    assert retry(execution, build(strict=False)).result == ["draft", "yes"]


@pytest.mark.parametrize(("cached", "expected"), [("page", []), ("newer page", [Code.STALE_ANSWER])])
def test_a_cache_may_skip_a_step_if_the_variables_are_equal(cached: str, expected: list) -> None:
    def worker(task):
        page = task.step("fetch", str, "page") if world.is_first() else cached
        return page, task.ask("Publish?")

    world = World()
    run = start(worker).run
    assert codes(run) == expected
    assert ("'page'" in str(run.error)) == bool(expected)


def test_a_branch_that_is_slow_in_the_replay_is_not_a_different_path() -> None:
    async def worker(task):
        async def fetch(name: str, delay_s: float) -> str:
            await asyncio.sleep(delay_s)
            return await task.step_async(name, asyncio.sleep, 0.1 - delay_s, name, result_type=str)

        return await asyncio.gather(fetch("a", 0), fetch("b", 0.08))

    assert {tuple(run.result) for run in run_with_crashes(worker)} == {("a", "b")}


# edited code


@pytest.mark.parametrize("is_used", [False, True])
def test_an_added_step_must_not_replace_what_was_approved(is_used: bool) -> None:
    def worker(task):
        draft = task.step("draft", str, "draft")
        return draft, task.ask("Send?")

    def edited(task):
        draft = task.step("draft", str, "draft")
        polished = task.step("polish", str.upper, draft)
        draft = polished if is_used else draft
        return draft, task.ask("Send?")

    edited.__code__ = edited.__code__.replace(co_name="worker")
    execution = suspend(agent(worker))
    deploy(execution, agent(edited))
    assert (execution.run.result, codes(execution.run)) == (
        (None, [Code.STALE_ANSWER]) if is_used else (["draft", "yes"], [])
    )


@pytest.mark.parametrize("fails", [False, True])
def test_a_step_can_be_added_before_a_reminder_that_has_fired(fails: bool) -> None:
    async def wait(task):
        answer = asyncio.create_task(task.ask_async("Pay?"))
        reminder = asyncio.create_task(task.sleep_async(86400, name="reminder"))
        await asyncio.wait([answer, reminder], return_when=asyncio.FIRST_COMPLETED)
        if not answer.done():
            await task.step_async("remind", world.do, "remind", once=True)
        reminder.cancel()
        return await answer, await task.ask_async("Close?")

    def audit() -> None:
        if world.do("audit") and fails:
            raise ConnectionError

    async def edited(task):
        with suppress(ConnectionError):
            await task.step_async("audit", audit)
        return await wait(task)

    world = World()
    execution = suspend(agent(wait), 2, answers=[TimeoutError, "yes", "yes"])
    assert predict(execution, agent(edited)).next == ["run step 'audit'"]
    deploy(execution, agent(edited))
    deploy(execution, agent(edited))
    assert (execution.run.result, execution.run.warnings, world.done) == (["yes", "yes"], [], ["remind", "audit"])


# repairs


@pytest.mark.parametrize(("usd", "expected"), [(90, []), (80, [Code.STALE_ANSWER])])
def test_a_retry_works_once_a_new_step_returns_the_lost_change(usd: int, expected: list) -> None:
    def worker(task):
        order = {"usd": 100}
        task.step("discount", lambda: order.update(usd=90))
        return order, task.ask("Charge?")

    def corrected(task):
        order = task.step("discounted", lambda: {"usd": usd})
        return order, task.ask("Charge?")

    corrected.__code__ = corrected.__code__.replace(co_name="worker")
    execution = start(worker)
    assert "give that step a new name" in str(execution.run.error)
    run = retry(execution, corrected)
    assert (run.result, codes(run)) == (None if expected else [{"usd": 90}, "yes"], expected)


def test_a_retry_works_once_the_code_keeps_the_order() -> None:
    def build(is_slow: Callable[[], bool]):
        async def worker(task):
            async def quote(name: str, turns: int) -> None:
                if name == "a" and is_slow():
                    await asyncio.Event().wait()
                await task.step_async(name, asyncio.sleep, turns / 100)
                finished.append(name)

            finished = []
            await asyncio.gather(quote("a", 0), quote("b", 2))
            return finished, await task.ask_async("Order?")

        return worker

    world = World()
    execution = start(build(lambda: not world.is_first()))
    assert codes(execution.run) == [Code.ORDER_CHANGED]
    assert retry(execution, build(bool)).result == [["a", "b"], "yes"]


def test_a_retry_explains_why_it_has_not_run_a_failed_step() -> None:
    def worker(task):
        with suppress(ZeroDivisionError):
            task.step("index", lambda: 1 / 0)
        task.step("report", str, once=True)
        raise Failed("not indexed")

    run = start(worker, retries=1).run
    assert (run.step_calls, codes(run)) == (["index", "report"], [Code.FAILURE_RETRIED])


def test_a_replayed_action_does_not_follow_a_later_failure() -> None:
    def worker(task):
        task.once("mail", str)
        try:
            task.step("index", lambda: 1 / (not world.is_first()))
        except ZeroDivisionError:
            task.sleep(60, name="pause")
            raise

    world = World()
    run = run_worker(worker, retries=1)
    assert (run.step_calls, run.warnings) == (["index", "index"], [])


# names


def test_a_loop_may_repeat_the_name_of_a_step_and_a_question() -> None:
    def worker(task):
        drafts = []
        while not drafts or task.ask("Is it good?") != "yes":
            drafts.append(task.step("draft", world.do, f"draft {len(drafts)}"))
        return drafts

    world = World()
    run = run_worker(worker, answers=["no", "no", "yes"])
    assert run.result == world.done == ["draft 0", "draft 1", "draft 2"]
    assert list(run.steps) == ["draft", "draft (2)", "draft (3)"]


@pytest.mark.parametrize("is_captured", [False, True])
def test_a_failed_item_keeps_its_number_for_the_retry(is_captured: bool) -> None:
    def index(name: str) -> str:
        if name == "b" and world.is_first():
            raise ConnectionError
        return world.do(name)

    def worker(task):
        errors = []
        for name in "abc":
            try:
                task.step("index", partial(index, name)) if is_captured else task.step("index", index, name)
            except ConnectionError as error:
                errors.append(error)
        if errors:
            raise ExceptionGroup("not indexed", errors)

    world = World()
    assert (run_worker(worker, retries=1).warnings, world.done) == ([], ["a", "c", "b"])


@pytest.mark.parametrize(
    "worker",
    [
        lambda task: [task.step("pay", str, once=True) for _ in range(2)],
        lambda task: task.step("outer", lambda: [task.step("inner", str) for _ in range(2)]),
        lambda task: [(task.step("item", str), task.save(number)) for number in range(2)],
        lambda task: [task.ask("Pay?", name="pay") for _ in range(2)],
    ],
    ids=["once", "inside", "saved", "named question"],
)
def test_a_name_is_not_numbered_where_a_later_attempt_could_count_differently(worker) -> None:
    with pytest.raises(ValueError, match="already"):
        run_worker(worker, answers=["yes"])


def test_a_retry_does_not_take_a_lenient_report_of_the_failure_for_a_later_one() -> None:
    def worker(task):
        try:
            task.step("work", lambda: 1 / (not world.is_first()))
        except ZeroDivisionError:
            task.step("report", world.do, "failed", strict=False)
            raise
        task.step("report", world.do, "done", strict=False)

    world = World()
    assert (run_worker(worker, retries=1).warnings, world.done) == ([], ["failed", "done"])


@pytest.mark.parametrize("on_warning", ["fail", "warn"])
@pytest.mark.parametrize(
    "use",
    [
        lambda task, usd: task.step("pay", str, usd),
        lambda task, usd: task.call_sync("pay", usd, name="pay"),
        lambda task, usd: task.ask(f"Pay {usd}?", name="pay"),
    ],
    ids=["step", "call", "question"],
)
def test_no_fallback_can_catch_an_outcome_that_belongs_to_other_input(use, on_warning: str) -> None:
    @agent(on_warning=on_warning)
    def worker(task):
        try:
            use(task, 150 if world.is_first() else 9000)
        except Exception:
            world.do("fallback")
        task.ask("Close?")

    world = World()
    run = run_worker(worker, answers=lambda text: "yes", agents={"pay": str}, allow=Failed)
    assert (world.done, "different" in str(run.error)) == ([], True)


# saved progress


@pytest.mark.parametrize("is_edited", [False, True])
def test_a_resumed_attempt_does_not_replace_an_action_after_its_save(is_edited: bool, monkeypatch) -> None:
    if is_edited:
        edit_before_each_attempt(monkeypatch)

    def worker(task):
        task.step("prepare", str)
        if not task.saved:
            task.save("prepared")
        task.step(f"pay {world.is_first()}", world.do, "pay", once=True)

    world = World()
    assert "'pay True'" in str(start(worker, Crash("before_result", "")).run.error)
    assert world.done == ["pay"]


@pytest.mark.parametrize(
    "act",
    [
        lambda task, number: task.start_sync("mail"),
        lambda task, number: [task.step(f"draft {number}", str), task.step("send", str, once=True)],
        lambda task, number: [task.step(f"draft {number}", str), task.ask("Send?")],
    ],
    ids=["start", "step", "question"],
)
def test_a_resumed_attempt_does_not_reuse_an_outcome_from_before_its_save(act) -> None:
    def worker(task):
        for number in range(task.saved or 0, 2):
            act(task, number)
            task.save(number + 1)

    assert "before the last `task.save`" in str(start(worker, Crash("after_save", 1)).run.error)


@pytest.mark.matrix
@pytest.mark.parametrize("saves", ["after", "before", "the same value"])
def test_saved_progress_survives_every_crash_without_a_stop(saves: str) -> None:
    def worker(task):
        done = task.saved or 0
        task.step("configuration", str)
        progress = task.state / "done"
        if saves == "the same value":
            done = int(progress.read_text()) if progress.exists() else 0
        for number in range(done, 3):
            if saves == "before":
                task.save(number + 1)
            task.step(f"fetch {number}", str)
            task.step(f"send {number}", str, "sent", once=True, happened=lambda: "sent")
            if saves == "the same value":
                progress.write_text(str(number + 1))
            if saves != "before":
                task.save(number + 1 if saves == "after" else "working")

    run_with_crashes(worker, check=lambda run: not run.warnings)


# a fleet with lenders of the previous release


@pytest.mark.parametrize(
    ("names", "is_excluded"), [(["a", "b"], False), (["a", "a"], True)], ids=["distinct", "numbered"]
)
def test_only_a_history_that_0_11_would_misread_excludes_it(names: list[str], is_excluded: bool) -> None:
    execution = start(lambda task: [*(task.step(name, str) for name in names), task.ask("Send?")])
    pages = [step["value"] for (_, name), step in execution.steps.items() if name.removeprefix(HISTORY).isdigit()]
    uses = [use for page in pages for entry in page["entries"] for _, use in entry.get("key", ())]
    assert any(not isinstance(use, int) for use in uses) == is_excluded  # 0.11 converts each with `int`


# a retry has another task ID

ACTIONS = {
    "action": lambda task, act, happened: task.once("charge", act, happened=happened),
    "step": lambda task, act, happened: task.step("charge", act, once=True, happened=happened),
}


def find_directly(task, bank):
    return task.id, lambda: bank.has(task.id)


def find_by_reference(task, bank):
    payment = {"reference": f"order/{task.id}"}
    return payment["reference"], lambda: bank.has(payment["reference"])


def find_in_a_helper(task, bank):
    def has_charge(order) -> bool:
        return bank.has(order.id)

    return task.id, lambda: has_charge(task)


def find_by_key(task, bank):
    return task.idempotency_key("charge"), lambda: bank.has(task.idempotency_key("charge"))


@not_stored
class Bank:
    """Is down during the first task. With `takes_first`, only the reply to that task's charge is lost."""

    def __init__(self, *, takes_first: bool) -> None:
        self.charges, self.is_down, self._takes_first = [], True, takes_first

    def charge(self, reference: str) -> bool:
        if self._takes_first or not self.is_down:
            self.charges.append(reference)
        return self.has(reference)

    def has(self, reference: str) -> bool:
        if self.is_down:
            raise ConnectionError
        return reference in self.charges


def fail_to_charge(kind: str, find: Callable, bank: Bank) -> attempts.Execution:
    def worker(task):
        reference, happened = find(task, bank)
        ACTIONS[kind](task, lambda: bank.charge(reference), happened)

    execution = start(worker, allow=(Failed, UnknownOutcome))
    assert isinstance(execution.run.error, UnknownOutcome)
    bank.is_down = False
    return execution


@pytest.mark.parametrize("find", [find_directly, find_by_reference, find_in_a_helper])
@pytest.mark.parametrize("kind", ACTIONS)
def test_a_retry_does_not_repeat_an_action_that_it_looks_up_by_task_id(kind: str, find: Callable) -> None:
    execution = fail_to_charge(kind, find, bank := Bank(takes_first=True))
    first = execution.run.task_id
    for _ in range(2):
        assert (codes(run := retry(execution)), len(bank.charges)) == ([Code.OUTCOME_CHANGED], 1)
        assert f"task {first} may have completed" in str(run.error)


@pytest.mark.parametrize("kind", ACTIONS)
def test_accepting_runs_an_action_that_the_first_task_did_not_complete(kind: str) -> None:
    execution = fail_to_charge(kind, find_directly, bank := Bank(takes_first=False))
    assert (codes(retry(execution)), bank.charges) == ([Code.OUTCOME_CHANGED], [])
    assert (retry(execution, accepts=True).error, bank.charges) == (None, [execution.run.task_id])


@pytest.mark.parametrize("takes_first", [True, False])
@pytest.mark.parametrize("kind", ACTIONS)
def test_a_retry_finds_an_action_by_its_idempotency_key(kind: str, takes_first: bool) -> None:
    run = retry(fail_to_charge(kind, find_by_key, bank := Bank(takes_first=takes_first)))
    assert (run.error, run.warnings, len(bank.charges)) == (None, [], 1)


@pytest.mark.parametrize(("attribute", "expected"), [("id", [Code.OUTCOME_CHANGED]), ("key", [])])
def test_a_stop_for_the_task_id_among_the_arguments_names_the_key(attribute: str, expected: list) -> None:
    def worker(task):
        task.step("draft", len, f"trace {getattr(task, attribute)}")
        if world.is_first():
            raise Failed("busy")

    world = World()
    run = retry(start(worker))
    assert (codes(run), "pass `task.key` instead" in str(run.error)) == (expected, bool(expected))


# the advice for other mistakes


def test_a_stop_after_a_resume_blames_the_saved_value() -> None:
    def worker(task):
        history = [*(task.saved or []), "question"]
        task.save([*history, task.step("reply", len, history)])
        task.ask("Send?")

    (warning,) = start(worker).run.warnings
    assert "resumed from `task.saved`" in warning
    assert "strict=False" not in warning


@dataclass
class Order:
    number: int


@pytest.mark.parametrize(
    ("result", "use", "is_explained"),
    [
        (Order(7), lambda found: found.number, True),
        ({7: 10}, lambda found: found[7], True),
        ({7: 10}, lambda found: found[8], False),
        ({7: 10}, lambda found: {}.number, False),
    ],
)
def test_an_error_from_the_conversion_to_json_names_the_step(
    result: object, use: Callable, is_explained: bool
) -> None:
    def worker(task):
        found = task.step("load", lambda: result)
        task.ask("Continue?")
        use(found)

    run = run_worker(worker, answers=["yes"], allow=(AttributeError, KeyError))
    assert ("Step 'load' has returned plain JSON" in str(getattr(run.error, "__notes__", ""))) == is_explained


def test_a_stop_for_the_order_of_a_dictionary_advises_sorting() -> None:
    def build(arrange: Callable):
        def worker(task):
            prices = arrange({"a": 1, "b": 2} if world.is_first() else {"b": 2, "a": 1})
            return task.step("pick", lambda: min(prices, key=prices.get)), task.ask("Buy?")

        return worker

    world = World()
    assert "`dict(sorted(prices.items()))`" in str(start(build(dict)).run.error)
    world = World()
    assert start(build(lambda prices: dict(sorted(prices.items())))).run.result == ["a", "yes"]


def test_a_change_inside_an_attribute_is_named_by_its_path() -> None:
    class Model:
        def __init__(self) -> None:
            self.calls = 0

        def complete(self) -> None:
            self.calls += 1

    class Bot:
        def __init__(self) -> None:
            self.model = Model()

        def think(self) -> None:
            self.model.complete()

    assert "the variable 'self.model.calls'" in str(start(lambda task: task.step("think", Bot().think)).run.error)


def test_a_retry_may_capture_a_key_that_is_the_first_id() -> None:
    def worker(task):
        reference = f"order/{task.key}"
        task.step("load", lambda: len(reference))
        if world.is_first():
            raise Failed("busy")

    world, first_id = World(), "0123456789abcdef" * 2
    given = {"input": {}, "saved": None, "files": {}, "after": (), "max_steps": 10, "allow": Failed}
    execution = attempts.Execution(attempts.Submission(agent=agent(worker), key=first_id, agents={}, **given), None)
    execution.run.task_id = first_id
    assert str(execution.execute().error) == "busy"
    execution.run.task_id = "f" * 32
    assert retry(execution).error is None


def test_a_dry_run_predicts_the_stop_for_a_random_branch() -> None:
    def worker(task):
        name = "refund" if world.is_first() else "ship"
        task.step(name, world.do, name)
        task.ask("Done?")

    world = World()
    execution = suspend(agent(worker))
    del execution.steps[False, page_name(0)]  # as after a crash before the question
    predicted = predict(execution, agent(worker))
    assert predicted.outcome == "fails"
    assert "recorded step 'refund'" in str(predicted.error)
    assert world.done == ["refund"]
