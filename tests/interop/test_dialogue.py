"""Each preset does what `abilities_of` says, in its sandbox, with a scripted model."""

from __future__ import annotations

import base64
import json
import re
import threading

import pytest

from frontends.cli.lending.lend_program import find_preset
from mesh.agents.acp.turn import DECIDE, NOT_APPROVED
from mesh.protocol.agent_io import Ability, Mode, Pool, ThawRun, Words, abilities_of
from mesh.protocol.task_events import Answered, Plan, Question, Said
from tests.support import agents, npm
from tests.support.agents import bubblewrap, eventually, working
from tests.support.cases import in_soak
from tests.support.coding import KEY, TURN_S, repository
from tests.support.scripted_model import Call, Say, ScriptedModel, Shell
from tests.support.talking import Turn
from zenmesh import files
from zenmesh.presets import PRESETS

pytestmark = pytest.mark.processes

MODELS = {  # the lender's default, and the borrower's choice
    "claude": ("claude-opus-4-6", "claude-sonnet-4-6"),
    "codex": ("gpt-5.5", "gpt-6.1-sol"),
    "gemini": ("gemini-3.1-pro-preview", "gemini-3.5-flash"),  # Gemini CLI requests a newer model instead
    "opencode": ("qwen3:8b", "qwen3:32b"),
}
PLAN_IN_REPOSITORY = {
    "claude": {".claude/settings.json": '{"permissions": {"defaultMode": "plan"}}'},
    "gemini": {".gemini/settings.json": '{"general": {"defaultApprovalMode": "plan"}}'},
    "opencode": {"opencode.json": '{"default_agent": "plan"}'},
}
PNG = "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mP8z8BQDwAEhQGAhKmMIQAAAABJRU5ErkJggg=="
PDF = b"%PDF-1.4\n1 0 obj<</Type/Catalog>>endobj\ntrailer<</Root 1 0 R>>\n%%EOF\n"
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


def sent(driver, directory, more=None):
    source = repository(directory, {"cart.py": "TOTAL = 0\n", **(more or {})})
    return {"files": files.send_repository(source, driver.chunks, print), "repo": True}


def work(model):
    """Return the requests of the agent's main loop: they offer tools, and demand no output format."""
    return [one for one in model.requests if one.tools and "format" not in one.body.get("text", {})]


def asking(preset):
    one = {"question": "Which colour?", "header": "Colour"}
    one["options"] = [{"label": name, "description": f"{name} is nice"} for name in ("Red", "Blue")]
    return {
        "claude": [Call("AskUserQuestion", {"questions": [one | {"multiSelect": False}]})],
        "codex": [Call("request_user_input", {"questions": [one | {"id": "colour"}]})],
    }.get(preset, [])


def writing(preset):
    """Return model steps that try to create a file. Gemini CLI gets none: it has no shell in plan mode."""
    return [] if preset == "gemini" else [Shell("touch early")]


def proposing(preset, plan):
    def place(request, end):
        return re.findall(rf"/home/agent[^ \"`]*/plans{end}", json.dumps(request.body))[-1]

    return {
        "claude": [
            lambda request: Call("Write", {"file_path": place(request, r"/[\w-]+\.md"), "content": plan}),
            Call("ExitPlanMode", {}),
        ],
        "codex": [Say(f"<proposed_plan>\n{plan}\n</proposed_plan>")],
        "gemini": [
            lambda request: Call("write_file", {"file_path": place(request, "") + "/plan.md", "content": plan}),
            Call("exit_plan_mode", {"plan_filename": "plan.md"}),
        ],
        "opencode": [Say(plan)],
    }[preset]


def chosen(request):
    """The model and the effort of a request."""
    body = request.body
    effort = body.get("reasoning_effort") or (body.get("reasoning") or body.get("output_config") or {}).get("effort")
    return body.get("model") or re.findall("models/(.*):", request.path)[0], effort or ""


@pytest.mark.parametrize("preset", MODELS)
async def test_a_borrower_chooses_attaches_answers_judges_plans_and_steers(tmp_path, model, preset):
    async with lent(tmp_path, model, preset, MODELS[preset]) as driver:
        can, task = abilities_of(driver.agents.pools[0]), tmp_path / "agents/test-1/task"
        choices = {"model": MODELS[preset][1], "effort": "low" * (Ability.EFFORT in can)}
        attached = {"shot.png": base64.b64decode(PNG), "spec.md": b"Prices are in cents.", "terms.pdf": PDF}
        roots = tuple(files.pack_file(name, data, driver.chunks) for name, data in attached.items())
        prompt = model.prompt("Paint the cart.", *asking(preset), *proposing(preset, "# One"))
        shop = sent(driver, tmp_path / "shop")
        turn = await Turn.begin(driver, prompt, plan=True, attended=True, attachments=roots, **choices, **shop)
        if Ability.QUESTIONS in can:
            question = await turn.event(Question)
            [field] = question.fields
            assert (question.text, [option.label for option in field.options]) == ("Which colour?", ["Red", "Blue"])
            turn.reply(question.id, answers=((field.name, ("Teal",)),))
        first = await turn.event(Plan)
        comment = model.prompt("Use a brush.", *proposing(preset, "# Two"), Shell(HOLD))
        turn.reply(first.id, approve=False, text=comment)
        second = await turn.event(Plan, 2)
        assert (first.text, second.text) == ("# One", "# Two")
        turn.reply(second.id, approve=True)
        await eventually(lambda: (task / "begun").exists() or turn.outcome)
        turn.tell(words=Words("more", model.prompt("MAGENTA too.", Say("It is painted."))))
        if Ability.STEER in can:
            await eventually(lambda: "more" in [said.id for said in turn.all(Said)] or turn.outcome)
        (task / "go").touch()
        # An agent that cannot be steered first ends its turn: the model says "ok".
        assert await turn.answer() == "ok\n\n" * (Ability.STEER not in can) + "It is painted.", turn.pairs
        assert await turn.changed() == ["begun", "go"]
        assert set(turn.outcome.heard) == {"more", *(closed.id for closed in turn.all(Answered))}
        history = work(model)[-1].text
        assert [history.count(words) for words in ("MAGENTA", "Use a brush.", "too late")] == [1, 1, 0]
        assert ("Teal" in history) == (Ability.QUESTIONS in can)
        assert all(part in work(model)[0].text for part in ("iVBOR", "Prices are in cents.", "terms.pdf"))
        assert (base64.b64encode(PDF).decode() in work(model)[0].text) == (preset in ("claude", "gemini"))

        # Another process goes on, with nobody attached. The first one was killed as soon as it had answered.
        steps = [*asking(preset), *writing(preset), *proposing(preset, "# Three")]
        order = {"plan": True, "state": turn.outcome.state, "borrower": "carol", "model": choices["model"], **shop}
        turn = await Turn.begin(driver, model.prompt("Paint it again.", *steps), **order)
        assert (await turn.answer(), turn.outcome.warning, await turn.changed()) == ("# Three", NOT_APPROVED, [])
        assert "It is painted." in work(model)[-1].text
        assert (DECIDE in work(model)[-1].text) == (Ability.QUESTIONS in can)
        order |= {"plan": False, "state": turn.outcome.state}
        turn = await Turn.begin(driver, model.prompt("Do it.", Shell("touch late")), **order)
        assert await turn.changed() == ["late"], turn.pairs
        assert {chosen(request) for request in work(model)} == {tuple(choices.values())}


async def test_claude_carries_out_a_plan_that_nobody_asked_for_or_sees(tmp_path, model):
    steps = Call("EnterPlanMode", {}), *proposing("claude", "# One"), Shell("touch late")
    async with lent(tmp_path, model, "claude", ()) as driver:
        turn = await Turn.begin(driver, model.prompt("Paint the cart.", *steps), **sent(driver, tmp_path / "shop"))
        assert (await turn.changed(), [plan.text for plan in turn.all(Plan)]) == (["late"], ["# One"]), turn.pairs


@pytest.mark.parametrize("preset", ["codex", *in_soak("claude")])
async def test_an_approval_counts_after_its_agent_was_frozen(tmp_path, model, preset):
    async with lent(tmp_path, model, preset, ()) as driver:
        prompt, shop = model.prompt("Paint the cart.", *proposing(preset, "# One")), sent(driver, tmp_path / "shop")
        turn = await Turn.begin(driver, prompt, plan=True, attended=True, **shop)
        plan = await turn.event(Plan)
        await driver.freeze(turn.run)
        turn.tell(words=Words(plan.id, model.prompt("Approved.", Shell("touch late")), approves=True))
        driver.order(ThawRun(run=turn.run))
        assert await turn.changed() == ["late"], turn.pairs


@pytest.mark.parametrize("preset", ["claude", *in_soak("gemini", "opencode")])
async def test_a_plan_mode_of_the_repository_is_honoured(tmp_path, model, preset):
    async with lent(tmp_path, model, preset, MODELS[preset]) as driver:
        prompt = model.prompt("Paint the cart.", *writing(preset), *proposing(preset, "# One"))
        turn = await Turn.begin(driver, prompt, **sent(driver, tmp_path / "shop", PLAN_IN_REPOSITORY[preset]))
        assert (await turn.answer(), turn.outcome.warning, await turn.changed()) == ("# One", NOT_APPROVED, [])
        assert {chosen(request)[0] for request in work(model)} == {MODELS[preset][0]}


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


async def test_codex_works_on_while_its_question_waits_and_gets_the_answer_in_the_same_task(tmp_path, model):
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
async def test_words_come_once_during_a_request_and_just_before_the_process_ends(tmp_path, model, preset):
    asked, steered = threading.Event(), threading.Event()

    def slow(_):
        asked.set()
        steered.wait(TURN_S)
        return Say("Too late.")

    async with lent(tmp_path, model, preset, ()) as driver:
        turn = await Turn.begin(driver, model.prompt("Paint it.", slow))
        await eventually(asked.is_set)
        turn.tell(words=Words("1", model.prompt("MAGENTA", Shell(HOLD))))
        await turn.event(Said)
        steered.set()
        await eventually((tmp_path / "agents/test-1/task/begun").exists)
        turn.tell(words=Words("2", model.prompt("CYAN", Say("Painted."))))
        await turn.event(Said, 2)
        await driver.freeze(turn.run)
        driver.order(ThawRun(run=turn.run))
        assert (await turn.answer(), turn.outcome.heard) == ("Painted.", ("1", "2"))
    assert [work(model)[-1].text.count(words) for words in ("MAGENTA", "CYAN")] == [1, 1]
