"""A dry run predicts a task's next attempt, and runs nothing."""

from __future__ import annotations

import asyncio
import copy
import random
import threading

import pytest

from tests.support.dry_runs import check_agreement, deploy, describe, edit_before_each_attempt, predict, suspend
from tests.support.generated_workers import (
    ANY_LOOP,
    ASYNCIO,
    LEAVES,
    SINCE_0_10,
    Interpreter,
    Ledger,
    answer_call,
    generate,
)
from tests.unit.agent.replay.test_generated_replays import seeds
from zenmesh.agent import UnknownOutcome, agent
from zenmesh.agent.dry_run import run
from zenmesh.agent.replay.places import Place
from zenmesh.agent.steps.captures.actions import ActionRecords
from zenmesh.testing import attempts
from zenmesh.testing.reused_loop import reused_loop


@pytest.fixture(autouse=True)
def new_releases(monkeypatch) -> None:
    edit_before_each_attempt(monkeypatch)


def edit(program: list, rng: random.Random) -> list:
    """Rename, remove, add or move one construct, change whether it acts, or change nothing."""
    blocks = [program := copy.deepcopy(program)]
    for block in blocks:
        blocks += [inner for construct in block for inner in construct[3]]
    block = rng.choice([program, rng.choice(blocks)])
    place = rng.randrange(len(block))
    match rng.choice(["rename", "rename", "remove", "add", "move", "act", "nothing"]):
        case "rename":
            block[place][1] += " new"
        case "remove":
            del block[place]
        case "add":
            block.insert(place, [rng.choice(LEAVES), "added", False, []])
        case "move":
            block.append(block.pop(place))
        case "act":
            block[place][2] ^= True
    return program


@pytest.mark.parametrize("seed", seeds(0, 6, 306))
def test_a_dry_run_agrees_with_the_attempt_after_a_random_edit(seed: int, monkeypatch) -> None:
    monkeypatch.setattr(attempts._TestHooks, "patience_s", 0.3)
    rng, ledger, loop = random.Random(seed), Ledger(), "asyncio" if seed % 3 else "trio"
    options = rng.choice([{}, {"strict": False}, {"on_warning": "warn"}])
    program = generate(seed, LEAVES + SINCE_0_10 + ANY_LOOP + (ASYNCIO if loop == "asyncio" else []))
    program.append(["ask", "last", True, []])

    def build(program: list, **options):
        async def worker(task):
            return await Interpreter(task, ledger, seed).run(program)

        return agent(loop=loop, **options)(worker)

    agents = {"other": lambda given: answer_call(ledger, seed, given["site"])}
    execution = suspend(build(program), rng.randint(1, 2), agents=agents)
    check_agreement(execution, build(edit(program, rng), **options), lambda: list(ledger._rows))


def forbidden(*args: object) -> None:
    pytest.fail("a dry run has called a function")


def order(task):
    task.once("mail", lambda: None)
    task.step("pay", lambda amount: amount, 5, once=True)
    return task.ask("Ship?", name="ship")


def test_no_step_action_callback_or_handler_runs() -> None:
    def edited(task):
        task.on_cancel("refund", forbidden)
        task.once("mail", forbidden, happened=forbidden)
        task.step("pay", forbidden, 5, once=True, happened=forbidden)
        task.ask("Ship?", name="ship")
        task.step("pack", forbidden)

    execution = suspend(agent()(order))
    assert predict(execution, agent()(edited)).next == ["run step 'pack'"]
    del execution.steps[True, "pay"]
    assert predict(execution, agent()(edited)).next == ["check whether 'pay' has happened"]
    execution.permits["mail"] = "unknown"
    assert predict(execution, agent()(edited)).next == ["check whether 'mail' has happened"]
    assert isinstance(predict(execution, agent()(order)).error, UnknownOutcome)


def suspend_without_answer():
    execution = suspend(agent()(order))
    return execution, [{"name": "ship", "arguments": execution.steps.pop((False, "ship"))["arguments"]}]


@pytest.mark.parametrize(
    ("mail", "amount", "text", "outcome", "detail"),
    [
        ("mail", 5, "Ship?", "continues", "wait for the answer to 'Ship?'"),
        ("mail", 6, "Ship?", "fails", "different arguments"),
        ("mail", 5, "Send it?", "fails", "belongs to a different question"),
        ("letter", 5, "Ship?", "fails", "has taken the place of 'mail'"),
    ],
)
def test_an_edit_is_found_before_the_answer(mail: str, amount: int, text: str, outcome: str, detail: str) -> None:
    def edited(task):
        task.once(mail, forbidden)
        task.step("pay", forbidden, amount, once=True)
        task.ask(text, name="ship")

    execution, waits = suspend_without_answer()
    found = predict(execution, agent()(edited), waits=waits)
    assert (found.outcome, detail in (found.reason or found.next[0])) == (outcome, True), found


def test_a_new_step_hides_the_once_only_steps_after_it() -> None:
    found = predict(suspend(agent()(order)), agent()(lambda task: task.step("check", forbidden)))
    assert (found.outcome, found.next, found.unreached) == ("continues", ["run step 'check'"], ["pay", "mail"])


def test_a_task_that_cannot_start_yet_is_not_run() -> None:
    execution = suspend(agent()(order))
    assert predict(execution, agent()(forbidden), after=None).next == ["wait for its dependencies"]
    assert predict(execution, agent()(forbidden), revision=2).next == ["wait for a pool with revision 2"]


def test_slow_code_after_the_last_step_is_reported(monkeypatch) -> None:
    def edited(task):
        task.step("draft", forbidden)
        task.ask("Send?")
        assert overrun.wait(60)

    monkeypatch.setattr(run, "_OVERRUN_S", 0)
    overrun, execution = (
        threading.Event(),
        suspend(agent()(lambda task: [task.step("draft", str), task.ask("Send?")])),
    )
    with reused_loop() as loop:
        options = {"as_retry": True, "is_hosted": False, "on_overrun": overrun.set}
        assert run.dry_run(agent()(edited), describe(execution), loop, **options).outcome == "finishes"


def test_a_renamed_step_before_an_open_question_is_listed() -> None:
    def build(name: str):
        return agent()(lambda task: [task.step(name, str), task.ask("Send?", name="send")])

    found = predict(suspend(build("draft")), build("write"), waits=[{"name": "send", "arguments": ""}])
    assert (found.next, found.unreached) == (["run step 'write'"], ["draft"])


@pytest.mark.parametrize("is_answered", [False, True])
@pytest.mark.parametrize("on_warning", ["warn", "fail"])
@pytest.mark.parametrize("names", [["write"], ["check", "draft"], ["draft", "check"]], ids=" ".join)
def test_a_renamed_step_is_told_from_an_added_one(names: list[str], on_warning: str, is_answered: bool) -> None:
    def build(names: list[str], function):
        def worker(task):
            return [*(task.step(name, function) for name in names), task.ask("Send?", name="send")]

        return agent(on_warning=on_warning)(worker)

    execution = suspend(build(["draft"], str))
    answer = execution.steps[False, "send"] if is_answered else execution.steps.pop((False, "send"))
    waits = [] if is_answered else [{"name": "send", "arguments": answer["arguments"]}]
    found = predict(execution, build(names, forbidden), waits=waits)
    execution.steps[False, "send"] = answer
    real, is_renamed = deploy(execution, build(names, str)), "draft" not in names
    assert (
        [one.code for one in found.warnings] == ["stale_answer"] * is_renamed == ["stale_answer"] * len(real.warnings)
    )
    assert (found.outcome == "fails") == (is_renamed and on_warning == "fail") == (real.error is not None)
    assert found.reason == (found.warnings[0] if found.outcome == "fails" else "")  # not that the task was stopped


@pytest.mark.parametrize("once", [False, True])
@pytest.mark.parametrize(("on_warning", "outcome"), [("warn", "repeats"), ("fail", "fails")])
def test_a_step_that_changes_its_kind_is_reported(once: bool, on_warning: str, outcome: str) -> None:
    def build(once: bool):
        return agent(on_warning=on_warning)(lambda task: [task.step("pay", lambda: 1, once=once), task.ask("Ship?")])

    assert predict(suspend(build(once)), build(not once)).outcome == outcome


@pytest.mark.parametrize(
    "delay",
    [
        lambda task: asyncio.sleep(0.05),
        lambda task: asyncio.to_thread(threading.Event().wait, 0.05),
        lambda task: task.sleep_async(1),
    ],
    ids=["timer", "thread", "sleep"],
)
def test_a_slow_branch_is_not_taken_for_a_skipped_one(delay) -> None:
    async def edited(task):
        async def pay():
            await delay(task)
            await task.step_async("pay", forbidden, 5, once=True)

        await task.once_async("mail", forbidden)
        await asyncio.gather(task.step_async("log", forbidden, once=True), pay())

    found = predict(suspend(agent()(order)), agent()(edited))
    assert (found.outcome, found.next) == ("continues", ["start the once-only action 'log'"])


def build_payer(key: str, *, before: bool = False, after=lambda task: None):
    def worker(task):
        if before:
            task.step("check", str)
        task.once(key, lambda: None)
        after(task)
        task.ask("Ship?", name="ship")

    return agent()(worker)


@pytest.mark.parametrize(
    ("before", "after", "outcome", "unreached"),
    [
        (False, lambda task: None, "repeats", ["pay"]),
        (True, lambda task: task.step("pack", str), "repeats", ["pay"]),
        (True, lambda task: task.call_sync("other"), "repeats", ["pay"]),
        (True, lambda task: None, "continues", ["pay"]),  # the step may have contained the action
    ],
    ids=["first", "step", "call", "last"],
)
def test_a_renamed_action_is_found_without_an_open_question(before: bool, after, outcome: str, unreached) -> None:
    with pytest.MonkeyPatch.context() as patch:  # a task that 0.11 started has no such actions, and no places
        patch.setattr(Place, "__str__", lambda _: "")
        patch.setattr(ActionRecords, "begin", lambda *_: None)
        execution = suspend(build_payer("pay", before=before, after=after), agents={"other": lambda given: 1})
    del execution.steps[False, "ship"]
    found = predict(execution, build_payer("charge", before=before, after=after))
    assert (found.outcome, found.unreached) == (outcome, unreached)


def test_an_action_inside_a_stored_step_is_not_taken_for_a_renamed_one() -> None:
    def worker(task):
        task.step("order", lambda: task.once("mail", lambda: None))
        task.ask("Pay?")
        task.once("pay", forbidden)

    assert predict(suspend(agent()(worker)), agent()(worker)).outcome == "continues"


@pytest.mark.parametrize(("amount", "codes"), [(5, []), (6, ["call_replaced"])])
def test_a_running_call_with_a_new_input_is_reported(amount: int, codes: list[str]) -> None:
    def build(amount: int):
        return agent()(lambda task: [task.call_sync("other", amount, name="pay"), task.ask("Ship?")])

    execution = suspend(build(5), agents={"other": lambda given: 1})
    del execution.steps[False, "pay"]  # as if its subtask were still running
    found = check_agreement(execution, build(amount), list)
    assert [one.code for one in found.warnings] == codes
    assert found.outcome == ("fails" if codes else "continues")
