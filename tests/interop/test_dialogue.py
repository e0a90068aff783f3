"""Rare turns of a dialogue with real coding agents, in their sandbox. `test_conformance` has the usual ones."""

from __future__ import annotations

import threading

import pytest

from frontends.cli.lending.lend_program import find_preset
from lending.protocol.common.task_events import Plan, Question, Said
from lending.protocol.effects.agent_io import Mode, Pool, SteeringMessage, ThawRun
from tests.support import agents, npm
from tests.support.agent_scripts import SCRIPTS, chosen
from tests.support.agents import bubblewrap, eventually, working
from tests.support.cases import in_soak
from tests.support.coding import KEY, TURN_S, repository
from tests.support.scripted_model import Call, Say, ScriptedModel, Shell
from tests.support.talking import Turn
from zenmesh import files
from zenmesh.coding.presets import PRESETS

pytestmark = pytest.mark.processes

HOLD = "touch begun; until test -e go; do sleep 0.1; done"


@pytest.fixture
def model(monkeypatch):
    monkeypatch.setattr(agents, "PATIENCE_S", TURN_S)
    monkeypatch.setenv("PATH", npm.coding_agents())
    with ScriptedModel(KEY) as model:
        yield model
    assert not model.refused


def lent(tmp_path, model, preset, models):
    found, key = find_preset(PRESETS[preset]), tmp_path / "key"
    key.write_text(KEY)
    key.chmod(0o600)
    access = {"key_file": str(key), "model_url": model.url, "model_api": next(iter(PRESETS[preset].apis))}
    program = {"command": tuple(found.command), "readable": tuple(found.readable)}
    pool = Pool(type="test", mode=Mode.ACP, preset=preset, closed=True, models=models, **program, **access)
    return working(tmp_path, pool, sandbox=bubblewrap(tmp_path))


def sent(driver, directory):
    source = repository(directory, {"cart.py": "TOTAL = 0\n"})
    return {"files": files.send_repository(source, driver.chunks, print), "repo": True}


def work(model):
    """Return the requests of the agent's main loop: they offer tools, and demand no output format."""
    return [one for one in model.requests if one.tools and "format" not in one.body.get("text", {})]


async def test_claude_executes_an_unrequested_plan_when_unattended(tmp_path, model):
    steps = Call("EnterPlanMode", {}), *SCRIPTS["claude"].proposing("# One"), Shell("touch late")
    async with lent(tmp_path, model, "claude", ()) as driver:
        turn = await Turn.begin(driver, model.prompt("Paint the cart.", *steps), **sent(driver, tmp_path / "shop"))
        assert (await turn.changed(), [plan.text for plan in turn.all(Plan)]) == (["late"], ["# One"]), turn.pairs


@pytest.mark.parametrize("preset", ["codex", *in_soak("claude")])
async def test_an_approval_counts_after_its_agent_was_frozen(tmp_path, model, preset):
    async with lent(tmp_path, model, preset, ()) as driver:
        prompt, shop = (
            model.prompt("Paint the cart.", *SCRIPTS[preset].proposing("# One")),
            sent(driver, tmp_path / "shop"),
        )
        turn = await Turn.begin(driver, prompt, plan=True, attended=True, **shop)
        plan = await turn.event(Plan)
        await driver.freeze(turn.run)
        turn.tell(words=SteeringMessage(plan.id, model.prompt("Approved.", Shell("touch late")), approves=True))
        driver.order(ThawRun(run=turn.run))
        assert await turn.changed() == ["late"], turn.pairs


@pytest.mark.parametrize(
    ("preset", "models", "choice"),
    [
        ("claude", (), "haiku"),
        pytest.param("claude", ("glm-5", "qwen3"), "qwen3", marks=pytest.mark.soak),
        ("codex", ("glm-5", "qwen3"), "qwen3"),
    ],
)
async def test_a_later_turn_chooses_a_model_by_its_short_name_or_one_that_the_agent_does_not_know(
    tmp_path, model, preset, models, choice
):
    async with lent(tmp_path, model, preset, models) as driver:
        first = await Turn.begin(driver, "Hello.")
        await first.answer()
        await (await Turn.begin(driver, "Again.", model=choice, state=first.outcome.state)).answer()
    assert [choice in chosen(request)[0] for request in work(model)] == [False, True]


async def test_codex_continues_while_its_question_is_pending_and_gets_the_answer(tmp_path, model):
    question = {"questions": [{"title": "Which colour?", "options": ["Red", "Blue"]}]}
    prompt = model.prompt("Paint it.", Call("request_user_input_async", question), Say("I wait."), Say("Painted."))
    async with lent(tmp_path, model, "codex", ()) as driver:
        turn = await Turn.begin(driver, prompt, attended=True)
        asked = await turn.event(Question)
        await eventually(lambda: ("text", "I wait.") in turn.pairs or turn.outcome)
        turn.reply(asked.id, text="Teal")
        assert (await turn.answer()).endswith("Painted.")
    assert work(model)[-1].text.count("Teal") == 1


@pytest.mark.parametrize("preset", ["codex", *in_soak("claude")])
async def test_steering_is_delivered_once_mid_request_and_just_before_exit(tmp_path, model, preset):
    asked, steered = threading.Event(), threading.Event()

    def slow(_):
        asked.set()
        steered.wait(TURN_S)
        return Say("Too late.")

    async with lent(tmp_path, model, preset, ()) as driver:
        turn = await Turn.begin(driver, model.prompt("Paint it.", slow))
        await eventually(asked.is_set)
        turn.tell(words=SteeringMessage("1", model.prompt("MAGENTA", Shell(HOLD))))
        await turn.event(Said)
        steered.set()
        await eventually((tmp_path / "agents/test-1/task/begun").exists)
        turn.tell(words=SteeringMessage("2", model.prompt("CYAN", Say("Painted."))))
        await turn.event(Said, 2)
        await driver.freeze(turn.run)
        driver.order(ThawRun(run=turn.run))
        assert (await turn.answer(), turn.outcome.heard) == ("Painted.", ("1", "2"))
    assert [work(model)[-1].text.count(words) for words in ("MAGENTA", "CYAN")] == [1, 1]
