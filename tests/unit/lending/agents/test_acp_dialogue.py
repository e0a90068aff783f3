"""Steering messages, questions, plans and choices pass between a run, the ACP adapter and a minimal agent."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from dataclasses import replace

import pytest

from lending.agents.run import mid_turn
from lending.coding.acp.questions import Form
from lending.coding.acp.turn import DECIDE, NOBODY, NOT_APPROVED, REJECTED
from lending.protocol.common.task_events import MAX_EVENT, Field, Option, Plan, Question
from lending.protocol.effects.agent_io import Mode, Pool, Project, Reply, RunSaved, SteeringMessage
from lending.sandbox.launch import launch_of
from tests.support import small_acp_agent
from tests.support.agents import bubblewrap, eventually, working
from tests.support.outcomes import mentions
from tests.support.talking import Turn
from zenmesh import files
from zenmesh.coding.presets import PRESETS, dialect_of

AGENT = small_acp_agent.__file__
POOL = Pool(type="test", mode=Mode.ACP, command=(sys.executable, "-I", "-S", AGENT), closed=True, readable=(AGENT,))


class Adapter(subprocess.Popen):
    def __init__(self, *arguments):
        command = (*launch_of(POOL).command, *arguments)
        super().__init__(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, encoding="utf-8")

    def send(self, **order):
        self.stdin.write(json.dumps(order) + "\n")
        self.stdin.flush()

    def begin(self, home, prompt, task="", **order):
        self.task, self.lines = task or os.urandom(4).hex(), []
        self.send(op="task", id=self.task, input=prompt, dir=str(home), state=str(home), **order)
        return self

    def tell(self, **news):
        self.send(op="tell", task=self.task, **news)

    def reply(self, id_, **fields):
        self.tell(reply={"id": id_, **fields})
        self.tell(words={"id": id_, "text": "a reply that came too late"})

    def until(self, what):
        """Return the next event of kind `what`, the next line with that text, or the task's final line."""
        for line in map(json.loads, self.stdout):
            self.lines.append(line)
            if line["op"] == "event" and line["kind"] == what:
                return line["value"]
            if line["op"] in ("result", "error") or line.get("text") == what:
                return line
        raise AssertionError(self.lines)

    def answer(self):
        end = self.until("the end")
        return end.get("value", f"error: {end.get('message')}")

    def events(self, kind):
        return [line["value"] for line in self.lines if line["op"] == "event" and line["kind"] == kind]


@pytest.fixture(scope="module")
def adapter():
    with Adapter() as adapter:
        yield adapter


@pytest.fixture(scope="module")
def plain():
    with Adapter("--plain") as adapter:
        yield adapter


@pytest.mark.long
def test_steering_message_reaches_a_running_turn_once(adapter, tmp_path):
    adapter.begin(tmp_path, "wait").until("waiting")
    for _ in range(2):
        adapter.tell(words={"id": "1", "text": "/tmp is full"})
    assert adapter.answer() == "waiting\nwait\nThe user adds:\n\n/tmp is full"
    assert adapter.events("said") == [{"id": "1", "text": "/tmp is full"}]


@pytest.mark.long
def test_steering_message_becomes_the_next_prompt_if_the_agent_cannot_be_steered(plain, tmp_path):
    plain.begin(tmp_path, "ask", attended=True)
    question = plain.until("question")
    plain.tell(words={"id": "1", "text": "more"})
    plain.reply(question["id"], text="Red")
    assert plain.answer() == "ask\ncolour: Red\n\nask\ncolour: Red\nmore"


def test_tool_call_that_ends_after_the_answer_is_reported(adapter, tmp_path):
    assert adapter.begin(tmp_path, "belated").answer() == "belated"
    assert [event["text"] for event in adapter.events("tool_end")] == ["cat history"]


@pytest.mark.long
def test_turn_ends_although_a_tool_call_never_does(adapter, tmp_path):
    assert adapter.begin(tmp_path, "unended").answer() == "unended"
    assert (len(adapter.events("tool_start")), adapter.events("tool_end")) == (1, [])


def test_late_steering_message_is_reported_only_if_the_agent_received_it(adapter, tmp_path):
    adapter.begin(tmp_path, "wait").until("waiting")
    said = []
    for number in range(30):
        adapter.tell(words={"id": str(number), "text": f"word {number}"})
        if not (event := adapter.until("said")).get("id"):
            break
        said.append(f"word {event['id']}")
    else:
        adapter.answer()
    assert adapter.begin(tmp_path, "next").answer().splitlines() == ["wait", *said, "next"]


@pytest.mark.long
@pytest.mark.parametrize("saved", [True, False])
def test_retry_sends_only_the_messages_missing_from_the_history(adapter, tmp_path, saved):
    words = {"id": "1", "text": "MAGENTA, and wait"}
    adapter.begin(tmp_path, "wait", "moved").until("waiting")
    adapter.tell(words=words)
    adapter.until("said")
    adapter.send(op="cancel", task="moved")
    assert mentions(adapter.answer(), "error: ", "was stopped")
    if not saved:
        (tmp_path / "history").write_text("wait\n")
    all_words = [words, {"id": "2", "text": "CYAN"}]
    history = adapter.begin(tmp_path, "work", "moved", words=all_words).answer()
    assert (history.count("MAGENTA"), history.count("CYAN"), adapter.events("said")) == (1, 1, all_words)


def test_partial_line_is_shown(adapter, tmp_path):
    adapter.begin(tmp_path, "stream")
    while adapter.until("partial")["text"] != "half a line":
        pass
    adapter.tell(words={"id": "1", "text": "more"})
    assert adapter.answer() == "half a linestream\nmore"


def test_question_accepts_only_one_reply(adapter, tmp_path):
    question = adapter.begin(tmp_path, "ask", attended=True).until("question")
    assert [option["label"] for option in question["fields"][0]["options"]] == ["Red", "Blue"]
    adapter.tell(reply={"id": "another", "text": "Red"})
    adapter.reply(question["id"], answers=[["colour", ["Blue"]]])
    adapter.reply(question["id"], text="Red")
    assert adapter.answer() == "ask\ncolour: Blue"
    assert adapter.events("answered") == [{"id": question["id"], "text": "Blue", "approved": None}]
    assert adapter.events("said") == [{"id": question["id"], "text": ""}]


@pytest.mark.parametrize("attended", [False, True])
def test_agent_decides_if_no_user_is_attached_or_the_borrower_leaves(adapter, tmp_path, attended):
    adapter.begin(tmp_path, "ask", attended=attended).until("question")
    adapter.tell(attended=False)
    assert adapter.answer() == f"ask\ncolour: {DECIDE}"
    assert [event["text"] for event in adapter.events("answered")] == [NOBODY]


def test_a_plan_is_rejected_with_a_comment_and_then_approved(adapter, tmp_path):
    first = adapter.begin(tmp_path, "$ touch made", plan=True, attended=True).until("plan")
    adapter.reply(first["id"], approve=False, text="Shorter.")
    second = adapter.until("plan")
    assert (second["text"].endswith(f"{REJECTED} Shorter."), (tmp_path / "made").exists()) == (True, False)
    adapter.reply(second["id"], approve=True)
    assert adapter.answer() == f"$ touch made\n{REJECTED} Shorter."
    assert (tmp_path / "made").exists()
    assert [event["approved"] for event in adapter.events("answered")] == [False, True]
    assert [line["value"] for line in adapter.lines if line["op"] == "planning"] == [True, False]


@pytest.mark.long
def test_the_plan_mode_of_a_repository_holds_until_there_is_a_plan(adapter, tmp_path):
    (tmp_path / ".plan").touch()
    adapter.begin(tmp_path, "one", attended=True).until("plan")
    adapter.send(op="cancel", task=adapter.task)
    adapter.answer()
    assert adapter.begin(tmp_path, "two").answer().startswith("# Plan")
    assert adapter.lines[-1]["warning"] == NOT_APPROVED
    assert adapter.begin(tmp_path, "three").answer().startswith("one")


def test_a_rejection_without_a_comment_ends_the_turn(adapter, tmp_path):
    adapter.reply(adapter.begin(tmp_path, "one", plan=True, attended=True).until("plan")["id"], approve=False)
    assert (adapter.answer(), "warning" in adapter.lines[-1]) == ("# Plan\n\none", False)


@pytest.mark.long
def test_approval_persists_across_attempts(adapter, tmp_path):
    adapter.reply(
        adapter.begin(tmp_path, "wait", "moved", plan=True, attended=True).until("plan")["id"], approve=True
    )
    adapter.until("waiting")
    adapter.send(op="cancel", task="moved")
    adapter.answer()
    assert not adapter.begin(tmp_path, "work", "moved", plan=True).answer().startswith("# Plan")


@pytest.mark.long
@pytest.mark.parametrize("verdicts", [[True], [True, False], [False]])
def test_the_last_verdict_counts_if_its_plan_no_longer_waits(adapter, tmp_path, verdicts):
    adapter.begin(tmp_path, "one", "moved", plan=True, attended=True).until("plan")
    adapter.send(op="cancel", task="moved")
    adapter.answer()
    words = [{"id": str(number), "text": "A verdict.", "approves": one} for number, one in enumerate(verdicts)]
    adapter.begin(tmp_path, "$ touch made", "moved", plan=True, words=words).answer()
    planning = [line["value"] for line in adapter.lines if line["op"] == "planning"]
    assert ((tmp_path / "made").exists(), planning[-1]) == (verdicts[-1], not verdicts[-1])


def test_unrequested_plan_continues_if_no_user_is_attached(adapter, tmp_path):
    adapter.begin(tmp_path, "$ touch made\npropose").answer()
    assert (tmp_path / "made").exists()
    assert [(event["text"], event["approved"]) for event in adapter.events("answered")] == [(NOBODY, True)]


@pytest.mark.long
def test_long_plan_is_shown_in_full(adapter, tmp_path):
    adapter.begin(tmp_path, "step\n" * MAX_EVENT + "last", plan=True).until("plan")
    assert adapter.lines[-2]["text"] == "last"
    adapter.answer()


@pytest.mark.long
def test_options_persist_in_a_warm_process_and_in_a_new_one(adapter, tmp_path):
    def choices(home, **order):
        return adapter.begin(home, "choices", **order).answer().splitlines()[-1].split(", process: ")

    (other := tmp_path / "other").mkdir()
    first = choices(tmp_path, model="large", effort="high")
    assert (first[0], choices(tmp_path)) == ("model: large, effort: high", first)
    assert choices(other)[0] == "model: small, effort: low"
    again = choices(tmp_path)
    assert (again[0], again[1] == first[1]) == (first[0], False)


@pytest.mark.long
def test_an_agent_that_died_between_two_turns_is_started_again(adapter, tmp_path):
    adapter.begin(tmp_path, "$ echo $PPID > pid").answer()
    os.kill(int((tmp_path / "pid").read_text()), signal.SIGKILL)
    assert adapter.begin(tmp_path, "next").answer().endswith("pid\nnext")


@pytest.mark.long
def test_agent_reports_unsupported_options(adapter, plain, tmp_path):
    assert mentions(adapter.begin(tmp_path, "a", model="huge").answer(), "model huge", "small or large")
    assert mentions(plain.begin(tmp_path, "a", plan=True).answer(), "error: ", "not support", "plan mode")
    assert mentions(plain.begin(tmp_path, "a", effort="low").answer(), "error: ", "not support", "effort")
    (attached := tmp_path / "attached").mkdir()
    (attached / "shot").write_bytes(b"\x89PNG")
    assert (
        plain.begin(tmp_path, "a", attachments=[str(attached)])
        .answer()
        .endswith("shot: this agent does not support images")
    )


def test_form_drops_free_text_fields_and_keeps_field_types():
    sizes = {"type": "array", "description": "Sizes?", "items": {"anyOf": [{"const": "s", "title": "Small"}]}}
    fields = {
        "q": sizes,
        "q_custom": {},
        "how many": {"type": "integer"},
        "sure": {"type": "boolean", "title": "Sure?"},
    }
    form = Form(*PRESETS["claude"].dialect.plain_form("Tell me.", {"properties": fields}))
    assert form.question("1").fields == (
        Field(name="q", text="Sizes?", options=(Option(label="Small"),), multiple=True),
        Field(name="2", text="Tell me."),
        Field(name="sure", text="Sure?", options=(Option(label="Yes"), Option(label="No"))),
    )
    reply = Reply("1", answers=(("q", ("Small", "Huge")), ("sure", ("No",)), ("unknown", ("x",))), text="3")
    assert form.values(reply) == {"q": ["s", "Huge"], "how many": 3, "sure": False}


@pytest.mark.long
async def test_run_passes_messages_files_and_deadline_and_stops_background_commands(tmp_path):
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        text, image = (files.pack_file(*file, driver.chunks) for file in (("a.md", b"In cents."), ("b", b"GIF89a")))
        turn = await Turn.begin(
            driver, "first", attachments=(text,), attended=True, words=(SteeringMessage("1", "ask"),)
        )
        question = await turn.event(Question)
        turn.tell(words=SteeringMessage("2", "look", (image,)))
        turn.reply(question.id, text="Teal")
        answer = (await turn.answer()).rpartition("first\n")[2]  # the agent's answer repeats its history
        assert [answer.count(part) for part in ("In cents.", "colour: Teal", "[image]", "too late")] == [1, 1, 1, 0]
        assert set(turn.outcome.heard) == {"1", "2", question.id}

        server = "$ setsid sh -c 'touch up; exec sleep 999' & until test -e up; do sleep 0.01; done"
        turn = await Turn.begin(driver, server, state=turn.outcome.state)
        assert (await turn.ended()).warning.startswith("background commands were stopped")
        look = "$ cat /proc/*/comm >> ~/history"
        turn = await Turn.begin(driver, look, state=turn.outcome.state)
        assert "sleep" not in (await turn.answer()).partition(look)[2]

        turn = await Turn.begin(driver, "wait", state=turn.outcome.state)
        await eventually(lambda: ("text", "waiting") in turn.pairs)
        turn.tell(duration_s=0)
        assert (await turn.ended()).error.startswith("the run timed out")


@pytest.mark.long
async def test_a_turn_without_an_approved_plan_returns_no_changes_and_runs_no_check(tmp_path):
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        turn = await Turn.begin(driver, "think", plan=True, attended=True, project=Project(check="false"))
        await eventually(lambda: any(kind == "plan" for kind, _ in turn.pairs))
        (tmp_path / "agents/test-1/task/early").touch()
        turn.tell(attended=False)
        assert ((await turn.answer()).startswith("# Plan"), await turn.changed()) == (True, [])


@pytest.mark.long
async def test_check_does_not_restart_an_agent_whose_plan_was_rejected(tmp_path):
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        turn = await Turn.begin(driver, "propose", attended=True, project=Project(check="echo '$ touch made'; false"))
        turn.reply((await turn.event(Plan)).id, approve=False)
        assert ((await turn.ended()).check, await turn.changed()) == (None, [])


@pytest.mark.long
@pytest.mark.parametrize("approved", [False, True])
async def test_checkpoints_have_changes_only_after_the_approval(tmp_path, monkeypatch, approved):
    monkeypatch.setattr(mid_turn, "SAVE_S", 0.01)
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        turn = await Turn.begin(driver, "wait", plan=True, attended=True, saves_meanwhile=True)
        plan = await turn.event(Plan)
        (tmp_path / "agents/test-1/task/early").touch()
        await driver.heard(RunSaved)
        assert {one.files for one in driver.history if isinstance(one, RunSaved)} == {None}
        if approved:
            turn.reply(plan.id, approve=True)
            await eventually(lambda: any(isinstance(one, RunSaved) and one.files for one in driver.history))
    for _ in range(2):  # the node reports the saved work at each of two restarts
        async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
            assert await Turn(driver, turn.run).changed() == ["early"] * approved


@pytest.mark.long
async def test_checkpoints_omit_writes_made_before_the_agent_enters_plan_mode(tmp_path, monkeypatch):
    monkeypatch.setattr(mid_turn, "SAVE_S", 0.01)
    slow = replace(POOL, command=("/bin/sh", "-c", 'touch .plan early; sleep 0.5; exec "$@"', "sh", *POOL.command))
    async with working(tmp_path, slow, sandbox=bubblewrap(tmp_path)) as driver:
        turn = await Turn.begin(driver, "hello", attended=True, saves_meanwhile=True)
        await turn.event(Plan)
        await driver.heard(RunSaved)
        assert {one.files for one in driver.history if isinstance(one, RunSaved)} == {None}


@pytest.mark.long
async def test_unavailable_model_fails_the_task(tmp_path):
    async with working(tmp_path, replace(POOL, models=("small",)), sandbox=bubblewrap(tmp_path)) as driver:
        ended = await (await Turn.begin(driver, "hello", model="large")).ended()
    assert mentions(ended.error, "model large", "not available", "small")
    assert not ended.lost


def test_known_agent_lent_by_command_is_still_recognised():
    dialect = dialect_of("")
    assert dialect.failure_meta({"codex": {"threadStatus": {"type": "systemError"}}})
    assert dialect.async_meta({"codex": {"delivery": "async"}})
    assert (dialect.plan_option, dialect.after_plan) == ("collaboration_mode", "build")
    assert dialect.plan_title.startswith("Requesting plan approval")
    assert dialect.tool_meta == {"anthropic/alwaysLoad": True}
    of_claude = {"properties": {"q": {"title": "Which?"}, "q_custom": {}}}
    assert list(dialect.plain_form("Tell me.", of_claude)[1]["properties"]) == ["q"]
    of_codex = {"properties": {"q": {"title": "Which?", "_meta": {"codex": {}}}}}
    assert dialect.plain_form("Tell me.", of_codex)[0] == "Which?"
    assert not dialect.failure_meta({})
    assert (dialect.saves_each_turn, dialect.rewinds, dialect.answer_is_plan) == (False, False, False)
