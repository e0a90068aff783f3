"""The four coding agents keep their work through every kind of interruption. Only the model is scripted."""

from __future__ import annotations

import threading
from itertools import repeat

import pytest

from tests.interop.test_coding_agents import lend_preset
from tests.support.cases import in_soak
from tests.support.coding import KEY, TURN_S, git, repository, submit, typed
from tests.support.processes import Federation
from tests.support.scripted_model import Raw, Say, ScriptedModel, Shell

pytestmark = pytest.mark.processes


class Conversation:
    """Each turn appends a word to a file, and is interrupted at its next request to the model."""

    def __init__(self, bob, model, *first):
        self.bob, self.model, self.options, self.words = bob, model, first, []

    def begin(self, word, interruption):
        self.words.append(word)
        self.model.queue.clear()
        prompt = self.model.prompt(f"Note {word}.", Shell(f"echo {word}-noted >> notes"), *repeat(interruption, 20))
        self.id = submit(self.bob, prompt, *self.options)["id"]
        self.options = "--continue", self.id

    def waits(self, why):
        def holds(_):
            task = self.bob.call("task/show", {"task": self.id})
            return task["state"] == "QUEUED" and why in task["reason"] and task["files"]

        self.bob.wait_until(holds, f"the task waits for {why}", TURN_S)
        assert f"+{self.words[-1]}-noted" in typed(self.bob, "task", "diff", self.id).out

    def expect_a_look(self):
        """Script the next attempt or turn to report which earlier words are missing from its history or files."""
        lacks = []

        def look(request):
            lacks.extend(word for word in self.words if f"echo {word}-noted" not in request.text)
            return Shell("tr a-z A-Z < notes")

        def answer(request):
            lacks.extend(
                word.upper() for word in self.words if request.results[-1].count(f"{word.upper()}-NOTED") != 1
            )
            return Say(f"lacks: {lacks}")

        self.model.on(f"Note {self.words[-1]}.", look, answer)

    def ends_well_at(self, swarm):
        task = typed(self.bob, "task", "wait", self.id, "--json", check=False).json
        assert (task["result"], task["swarm"]) == ("lacks: []", swarm), task
        return task

    def ask_again(self):
        self.expect_a_look()
        self.id = submit(self.bob, "Look at the notes.", *self.options)["id"]
        self.options = "--continue", self.id


class Thinking:
    """A model step that blocks until the test sets `over`, and then fails with status 500."""

    def __init__(self):
        self.asked, self.over = threading.Event(), threading.Event()

    def __call__(self, request):
        self.asked.set()
        self.over.wait(TURN_S)
        return Raw(500)


@pytest.mark.parametrize("preset", ["claude", *in_soak("codex", "gemini", "opencode")])
def test_no_interruption_loses_history_or_edits(tmp_path, preset):
    shop = repository(tmp_path / "shop", {"notes": ""})
    with ScriptedModel(KEY) as model, Federation(tmp_path) as federation:
        bob, alice, carol = federation.form("bob", "alice", "carol")
        lend_preset(alice, model, preset)
        turns = Conversation(bob, model, "--type", preset, "--repo", shop)

        turns.begin("cancel", thinking := Thinking())
        assert thinking.asked.wait(TURN_S)
        typed(bob, "task", "cancel", turns.id)
        turns.ask_again()
        thinking.over.set()
        turns.ends_well_at("alice")

        turns.begin("busy", Raw(429, headers={"retry-after": "3600"}))
        turns.waits("429")
        turns.expect_a_look()
        typed(alice, "lend", preset, "--tag", "again")  # new settings end the pause
        turns.ends_well_at("alice")

        spent = sum(row["input_tokens"] + row["output_tokens"] for row in alice.call("usage")["lent"])
        typed(alice, "lend", preset, "--tokens-per-day", spent + 1)
        turns.begin("quota", Raw(500))
        turns.waits("used up")
        turns.expect_a_look()
        typed(alice, "lend", preset, "--tokens-per-day", 0)
        turns.ends_well_at("alice")

        turns.begin("kill", thinking := Thinking())
        assert thinking.asked.wait(TURN_S)
        alice.kill()
        thinking.over.set()
        turns.expect_a_look()
        alice.run()
        turns.ends_well_at("alice")

        lend_preset(carol, model, preset)
        alice.kill()
        turns.ask_again()
        assert "alice is not reachable" in turns.ends_well_at("carol")["warnings"][0]
        typed(bob, "task", "apply", turns.id, "--branch", "notes")
    assert git(shop, "show", "notes:notes").split() == [f"{word}-noted" for word in turns.words]
    git(shop, "fsck", "--strict")
