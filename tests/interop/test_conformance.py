"""Each preset keeps the promises of the manual, with its real agent on real nodes. Only the model is scripted.

An agent's start costs the most, so all promises share one conversation of bob with alice's agent. Each function of
`CHAPTERS` goes on with it. Add a promise to a turn that exists, and a chapter only if it needs a turn of its own.
"""

from __future__ import annotations

import base64
import os
import shutil
import sys
import threading
from pathlib import Path

import pytest
import tomlkit

import zenmesh
from lending.coding.acp.turn import DECIDE, NOT_APPROVED, UNKNOWN_OUTCOME
from tests.code.sources import PACKAGES, ROOT
from tests.interop.okapi import agent as okapi_agent
from tests.interop.okapi import preset as okapi_preset
from tests.support import npm
from tests.support.agent_scripts import SCRIPTS, Script, chosen, repeat_result, use
from tests.support.cases import in_soak
from tests.support.coding import KEY, TURN_S, git, lend, repository, typed, wait_for_file, wait_idle
from tests.support.earlier import Earlier
from tests.support.processes import Federation
from tests.support.scripted_model import INPUT_TOKENS, OUTPUT_TOKENS, Raw, Say, ScriptedModel, Shell
from zenmesh.coding.presets import PRESETS
from zenmesh.coding.presets.preset import Ability

pytestmark = [pytest.mark.processes, pytest.mark.first]

WINDOW = 120_000
SHOP = {
    "cart.py": "def total(prices):\n    return max(prices)\n",
    "unused.py": "UNUSED = True\n",
    "prices.txt": "In cents.\n",
    "check.sh": "python3 -c 'import cart'\n",
    ".gitignore": ".env\n",
    ".env": "SECRET=1\n",
}
OWN = {
    "RULES.md": "Call me Captain Heron.\n",
    "skills/tides/SKILL.md": "---\nname: tides\ndescription: Reads tide tables\n---\nLook at the moon.\n",
    "agents/lookout.md": "---\nname: lookout\ndescription: Watches for reefs\ntools: Read, Grep\n---\nWatch.\n",
    "commands/anchor.md": "---\ndescription: Drops the anchor\n---\nDrop it at $ARGUMENTS.\n",
}
ROUTE = "POST /orders/ID/cancel"
PNG = "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mP8z8BQDwAEhQGAhKmMIQAAAABJRU5ErkJggg=="
PDF = b"%PDF-1.4\n1 0 obj<</Type/Catalog>>endobj\ntrailer<</Root 1 0 R>>\n%%EOF\n"
ATTACHED = {"shot.png": base64.b64decode(PNG), "spec.md": b"The cart is blue.", "terms.pdf": PDF}
TIDY = "test ! -e .env && sed -i s/max/sum/ cart.py && git rm -q unused.py && mv prices.txt README && chmod +x *.sh"
READS_INPUT = "python3 -c 'input()' 2>&1 | tail -1"
HOLD = "touch /tmp/warm held; until test -e go; do sleep 0.1; done; rm held go; echo broken >&2; exit 3"
INTERRUPTIONS = ("cancel", "busy", "quota", "kill", "move")


class Conversation:
    """The nodes, the model, bob's files, and his latest turn with the agents of one preset."""

    def __init__(self, nodes, model, directory, name, script):
        self.alice, self.bob, self.carol = nodes
        self.model, self.directory, self.name, self.script = model, directory, name, script
        self.preset = PRESETS[name]
        self.node = zenmesh.connect(self.bob.directory)
        self.shop = repository(directory / "my shop", SHOP | script.plan_files)
        self.own = repository(directory / "own", OWN)
        self.api = repository(directory / "api", {"routes": ROUTE})
        self.task = None

    def can(self, ability):
        return ability in self.preset.abilities

    def begin(self, prompt, **options):
        """Begin the next turn, with bob's personal files."""
        names = {"instructions": "RULES.md", "skills": "skills", "subagents": "agents", "commands": "commands"}
        options |= {"text": prompt, "personal": {kind: self.own / name for kind, name in names.items()}}
        if self.task is None:
            self.task = self.node.submit(self.name, repo=self.shop, **options)
        else:
            self.task = self.node.submit(continues=self.task.id, **options)
        return self.task

    def relend(self, lender, **changes):
        """Give a lender alice's pool, with these changes. `lend` would start the agent once more, to try it."""
        pools = tomlkit.parse((self.alice.directory / "config.toml").read_text())["agents"]
        config = tomlkit.parse((file := lender.directory / "config.toml").read_text())
        config["agents"] = [pool.unwrap() | changes for pool in pools if pool["type"] == self.name]
        file.write_text(tomlkit.dumps(config))
        typed(lender, "reload")

    @property
    def request(self):
        """The agent's last request to its model."""
        return [request for request in self.model.requests if request.is_work][-1]


class Thinking:
    """A model step that blocks until the test sets `over`, and then fails."""

    def __init__(self):
        self.asked, self.over = threading.Event(), threading.Event()

    def __call__(self, request):
        self.asked.set()
        self.over.wait(TURN_S)
        return Raw(500)


def missing(text, *parts):
    return [part for part in parts if part not in text]


def note(word):
    return f"echo {word}-noted >> notes"


def plans_alone(talk):
    """It gets the choices, attachments and personal files. With nobody attached, its plan is the answer."""
    model, script = talk.model, talk.script
    options = {"plan": not script.plan_files, "memory_prefix": f"other-{talk.name}/"}
    options["ask"] = ["carol/api"]  # from the start, or Claude Code makes its model search for the new tools
    if talk.can(Ability.MODEL):
        options["model"] = script.models[1]
    if talk.can(Ability.EFFORT):
        options["effort"] = "low"
    if talk.can(Ability.DOCUMENTS):
        options["attach"] = [talk.directory / name for name in ATTACHED]
        for path in options["attach"]:
            path.write_bytes(ATTACHED[path.name])
    prompt = model.prompt("/health answers 500.", *script.asking, *script.writing, *script.proposing("# One"))
    task = talk.begin(prompt, **options)

    assert (task.result(TURN_S), typed(talk.bob, "task", "diff", task.id, check=False).out) == ("# One", "")
    assert task.info["warnings"] == [f"the lender reports: {NOT_APPROVED}"]
    assert (DECIDE in talk.request.text) == talk.can(Ability.QUESTIONS)
    assert all(request.is_work for request in model.requests), "it asks for no title"
    asked = len(model.requests)
    assert task.info["usage"]["input_tokens"] == asked * INPUT_TOKENS
    assert task.info["usage"]["output_tokens"] == asked * OUTPUT_TOKENS
    if talk.preset.takes_window:
        assert model.requests[0].body.get("max_tokens", 0) <= WINDOW // 4
    first = str(model.requests[0].body)
    assert missing(first, "/health answers 500.", "Captain Heron", "Reads tide tables", script.lists_subagent) == []
    if talk.can(Ability.DOCUMENTS):
        assert missing(first, "iVBOR", "The cart is blue.", "terms.pdf") == []
        assert (base64.b64encode(PDF).decode() in first) == script.shows_pdf


def talks_and_works(talk):
    """A new process asks bob, revises its plan, asks a project, uses the memory, changes files, and is steered."""
    model, script, bob = talk.model, talk.script, talk.bob
    ours, other = f"{talk.name}/", f"other-{talk.name}/"
    bob.call("shared/put", {"key": f"{ours}tide", "value": "High at noon."})
    bob.call("shared/put", {"key": f"{other}gold", "value": "Under the palm."})
    (talk.own / "RULES.md").write_text("Call me Admiral Ibex.\n")
    (talk.shop / "prices.txt").write_text("Bob was here.\n")
    for name in script.plan_files:
        (talk.shop / name).unlink()
    git(talk.shop, "commit", "-qam", "Edit")
    work = (
        use("ask", project="carol/api", question="cat routes"),
        use("memory_list"),
        use("memory_read", key=f"{ours}tide"),
        use("memory_write", key=f"{ours}wind", value="From the west."),
        use("memory_read", key=f"{other}gold"),
        use("memory_write", key=f"{other}gold", value="Gone."),
        Shell(f"{TIDY}; cat README; {READS_INPUT}"),
        Shell(HOLD),
    )
    prompt = model.prompt("Tidy the cart.", *script.asking, *script.proposing("# Two"))
    task = talk.begin(prompt, plan=True, attached=True, memory_prefix=ours)
    events, seen = task.typed_events(3 * TURN_S, attached=True), []

    def event(kind, **fields):
        for one in events:
            seen.append(one)
            if one["kind"] == kind and fields.items() <= one.items():
                return one
        raise AssertionError(f"no event {kind} with {fields}: {task.info}, {seen}")

    if talk.can(Ability.QUESTIONS):
        question = event("question", text="Which colour?")
        (field,) = question["fields"]
        assert [option["label"] for option in field["options"]] == ["Red", "Blue"]
        task.answer(question["id"], answers={field["name"]: "Teal"})
    comment = model.prompt("Use a brush.", *script.proposing("# Three"), *work)
    task.answer(event("plan", text="# Two")["id"], approve=False, text=comment)
    task.answer(event("plan", text="# Three")["id"], approve=True)
    event("tool_start", command=HOLD)
    held = wait_for_file(talk.alice, "held")
    task.say(words := model.prompt("MAGENTA too.", Say("It is tidy.")))
    if talk.can(Ability.STEER):
        event("said", text=words)
    held.with_name("go").touch()
    seen += events
    if late := task.wait(TURN_S).get("next_turn"):  # the turn ended before the message arrived
        talk.task = talk.node.task(late)

    # An agent that cannot be steered first ends its turn, for which the model says "ok".
    assert talk.task.result(TURN_S) == ("It is tidy." if talk.can(Ability.STEER) or late else "ok\n\nIt is tidy.")
    history = talk.request.text
    assert [history.count(words) for words in ("/health answers 500.", "Use a brush.", "MAGENTA")] == [1, 1, 1]
    assert ("Teal" in history) == talk.can(Ability.QUESTIONS)
    assert "Admiral Ibex" in str(talk.request.body)

    answer, listed, read, _, *refused, tidied, _ = talk.request.results[-len(work) :]
    assert missing(answer, git(talk.api, "rev-parse", "HEAD").strip(), "It is data", ROUTE) == []
    assert [one["text"] for one in seen if one["kind"] == "asked"] == ["cat routes", ROUTE]
    assert not any(ROUTE in one["output"] for one in seen if one["kind"] == "tool_end"), "it is shown once"
    assert (f"{ours}tide" in listed, other in listed) == (True, False)
    assert missing(read, "written by other swarms", "High at noon.") == []
    assert all("may only use keys that begin with" in result for result in refused), refused
    assert bob.call("shared/get", {"key": f"{ours}wind"})["value"] == "From the west."
    assert missing(tidied, "Bob was here.", "EOFError") == []

    last = {one["kind"]: one for one in seen}
    assert any(one["kind"] == "tool_end" and "may only use keys" in one["output"] for one in seen), seen
    assert any(one["kind"] == "tool_start" and f"{ours}tide" in one["text"] for one in seen), seen
    assert "broken" in last["tool_end"]["output"]
    assert last["tool_end"]["exit_status"] == (3 if script.tells_exit_status else None)
    assert (last["wait"]["what"], last["wait"]["over"]) == ("model", True)
    assert last["cost"]["input_tokens"] == task.info["usage"]["input_tokens"]

    talk.task.apply()
    git(talk.shop, "add", "-A")
    changes = ["R  prices.txt -> README", "M  cart.py", "M  check.sh", "D  unused.py"]
    assert git(talk.shop, "status", "--short").splitlines() == changes
    assert "mode change 100644 => 100755 check.sh" in git(talk.shop, "diff", "--cached", "--summary")


def is_cancelled(talk):
    """It has stayed warm, and knows a personal command. Bob cancels the turn while the model thinks."""
    thinking = Thinking()
    prompt = talk.model.prompt("/anchor buoy seven", Shell(f"{note('cancel')}; ls /tmp"), thinking)
    task = talk.begin(prompt, memory_prefix=f"{talk.name}/")
    assert thinking.asked.wait(TURN_S), task.refresh()
    task.cancel()
    task.wait_for_checkpoint()
    thinking.over.set()
    assert ("warm" in talk.request.results[-1]) == talk.preset.dialect.saves_each_turn
    assert ("Drop it at buoy seven" if talk.preset.personal.commands else "Drops the anchor") in str(
        talk.request.body
    )


def is_interrupted(talk):
    """One task meets a busy model, a used-up quota, a killed lender and a move. It loses no history and no edit."""
    model, alice, carol, name = talk.model, talk.alice, talk.carol, talk.name
    prompt = "Take notes."

    def waits(why, word):
        def holds(_):
            info = task.refresh()
            return info["state"] == "QUEUED" and why in (info["reason"] or "") and info["files"]

        talk.bob.wait_until(holds, f"the task waits for {why}", TURN_S)
        assert f"+{word}-noted" in typed(talk.bob, "task", "diff", task.id).out

    model.on(prompt, Shell(note("busy")), *[Raw(429, headers={"retry-after": "3600"})] * 20)
    task = talk.begin(prompt)
    waits("429", "busy")
    assert "You can no longer use the shared memory" in talk.request.text
    still = [tool for tool in talk.request.tools if "memory_" in tool]
    assert not still or name == "claude"  # it keeps a conversation's first tools, though the server lacks them now

    model.on(prompt, Shell(note("quota")), *[Raw(500)] * 20)
    spent = sum(
        row["input_tokens"] + row["output_tokens"] for row in alice.call("usage")["lent"] if row["type"] == name
    )
    talk.relend(alice, tokens_per_day=spent + 1)  # new settings also end the pause
    waits("used up", "quota")

    model.on(prompt, Shell(note("kill")), thinking := Thinking())
    talk.relend(alice, tokens_per_day=0)
    assert thinking.asked.wait(TURN_S), task.refresh()
    alice.kill()
    thinking.over.set()

    model.on(prompt, Shell(f"{note('move')}; touch /task/moving; tail -f /dev/null"))
    alice.run()
    wait_for_file(alice, "moving")
    model.on(prompt, Shell("rm moving; tr a-z A-Z < notes"), repeat_result)
    talk.relend(carol)
    wait_idle(carol, name)
    typed(alice, "drain", "--wait")

    result = task.result(TURN_S)
    assert task.info["swarm"] == "carol"
    assert [result.count(f"{word.upper()}-NOTED") for word in INTERRUPTIONS] == [1] * len(INTERRUPTIONS), result
    earlier = ("/health answers 500.", "It is tidy.", "buoy seven", UNKNOWN_OUTCOME)
    assert missing(talk.request.text, *earlier, *(f"echo {word}-noted" for word in INTERRUPTIONS)) == []
    task.apply()
    assert (talk.shop / "notes").read_text().split() == [f"{word}-noted" for word in INTERRUPTIONS]


CHAPTERS = (plans_alone, talks_and_works, is_cancelled, is_interrupted)
UNINTERRUPTED = CHAPTERS[:-1]
SMOKE = CHAPTERS[:2]
FULL_IN_CI = "claude"  # CI plays only `SMOKE` with the other presets
OTHERS = [name for name in PRESETS if name != FULL_IN_CI]


def conform(nodes, model, directory, name, script, path, chapters=CHAPTERS):
    """Lend a preset, play the chapters, and return the conversation."""
    alice, bob, carol = nodes
    options = ["--model", script.models[0], "--model", script.models[1]]
    if PRESETS[name].takes_window:
        options += ["--context-window", WINDOW]
    lend(alice, model, name, "--preset", name, "--to", "bob", *options, path=path, trial=True)
    bob.wait_offered(name)
    talk = Conversation(nodes, model, directory, name, script)
    typed(carol, "lend", "api-dev", "--to", "bob", "--works-on", talk.api, "--count", "1", "--", "sh")
    bob.wait_offered("api-dev")
    for chapter in chapters:
        chapter(talk)
    assert [why for _, why in model.refused] == []
    wanted = script.models[talk.can(Ability.MODEL)], "low" if talk.can(Ability.EFFORT) else ""
    assert {chosen(request) for request in model.requests if request.is_work} == {wanted}
    return talk


@pytest.fixture
def model():
    with ScriptedModel(KEY) as model:
        yield model


@pytest.fixture(scope="module")
def shared_nodes(tmp_path_factory):
    with Federation(tmp_path_factory.mktemp("conformance")) as federation:
        bob, alice, carol = federation.form("bob", "alice", "carol")
        yield alice, bob, carol


@pytest.fixture
def nodes(shared_nodes):
    """The nodes that all presets share. A preset that fails leaves nothing behind for the next one."""
    yield shared_nodes
    alice, bob, carol = shared_nodes
    for task in bob.call("task/list")["tasks"]:
        if task["state"] in ("QUEUED", "RUNNING"):
            bob.cli("task", "cancel", task["id"])
    for lender in alice, carol:
        for type_ in {row["type"] for row in lender.call("agents")["agents"]}:
            lender.cli("lend", type_, "--stop", check=False)
    alice.cli("drain", "--undo")


@pytest.mark.parametrize("name", [FULL_IN_CI, *in_soak(*OTHERS)])
def test_preset_behaves_as_documented(nodes, model, tmp_path, name):
    conform(nodes, model, tmp_path, name, SCRIPTS[name], npm.coding_agents())


@pytest.mark.parametrize("name", OTHERS)
def test_preset_plans_and_changes_files(nodes, model, tmp_path, name):
    conform(nodes, model, tmp_path, name, SCRIPTS[name], npm.coding_agents(), SMOKE)


def test_one_file_adds_a_preset_that_gets_only_what_it_declares(model, tmp_path, monkeypatch):
    monkeypatch.setitem(PRESETS, "okapi", okapi_preset.PRESET)  # for the scripted model in this process
    source, programs = tmp_path / "source", tmp_path / "bin"
    for package in PACKAGES:
        shutil.copytree(ROOT / package, source / package)
    shutil.copy(ROOT / "zenmesh_launcher.py", source)
    shutil.copy(okapi_preset.__file__, source / "zenmesh/coding/presets/okapi.py")
    programs.mkdir()
    (programs / "okapi").write_text(f"#!{os.path.realpath(sys.executable)}\n{Path(okapi_agent.__file__).read_text()}")
    (programs / "okapi").chmod(0o755)

    with Federation(tmp_path) as federation:
        (bob,) = federation.form("bob")  # a borrower needs no preset
        alice, carol = (federation.home(name, Earlier(source, tmp_path).launch).init() for name in ("alice", "carol"))
        for lender in alice, carol:
            lender.join(bob.invite())
            lender.run().wait_ready()
        script, path = Script(models=("calf", "bull")), f"{programs}{os.pathsep}{os.environ['PATH']}"
        talk = conform((alice, bob, carol), model, tmp_path, "okapi", script, path, UNINTERRUPTED)

        assert "okapi" in typed(alice, "lend", "--help").out
        (offer,) = (one for one in bob.call("agents")["offers"] if one["type"] == "okapi")
        assert offer["abilities"] == ["plan", "model"]
        for undeclared in {"effort": "low"}, {"attach": [talk.own / "RULES.md"]}:
            with pytest.raises(zenmesh.Rejected):
                talk.node.submit("okapi", text="Hello.", **undeclared)
        assert "only supported by the presets" in typed(
            alice, "lend", "okapi", "--context-window", WINDOW, check=False
        ).error(2)

        talk.relend(carol)
        alice.kill()
        task = talk.begin(model.prompt("Again.", Shell("cat notes"), repeat_result))
        assert (task.result(TURN_S), task.info["swarm"]) == ("cancel-noted", "carol")
        assert "alice is unreachable" in str(task.info["warnings"])
        assert missing(talk.request.text, "It is tidy.", "echo cancel-noted") == []
