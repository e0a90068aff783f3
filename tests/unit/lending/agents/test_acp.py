"""The ACP adapter as the node sees it, with a minimal ACP agent. `make interop` tests the real agents."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

from frontends.coding.chat.slash import as_sent
from lending.coding.acp.record import RECORD
from lending.coding.acp.turn import UNKNOWN_OUTCOME
from lending.protocol.effects.agent_io import Mode, Pool
from lending.sandbox.launch import launch_of
from tests.support import small_acp_agent
from tests.support.documents import ROOT
from tests.support.outcomes import mentions
from zenmesh.coding.presets import PRESETS

POOL = Pool(type="small", mode=Mode.ACP, command=(sys.executable, "-I", "-S", small_acp_agent.__file__))


class Adapter(subprocess.Popen):
    def __init__(self):
        super().__init__(launch_of(POOL).command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, encoding="utf-8")
        assert json.loads(self.stdout.readline()) == {"op": "ready", "version": "acp:small", "state": True}

    def order(self, **order):
        """Send an order. Return the answer, or None if the agent waits or exits. Put live output in `shown`."""
        self.stdin.write(json.dumps(order) + "\n")
        self.stdin.flush()
        self.shown = []
        for line in map(json.loads, self.stdout):
            if line["op"] == "planning" or line.get("kind") == "partial":
                continue
            if line["op"] not in ("output", "event") or line.get("text") == "waiting":
                return f"error: {line['message']}" if line["op"] == "error" else line.get("value")
            self.shown.append((line["kind"], line.get("value", line)["text"]))
        return None

    def turn(self, state, prompt, task=""):
        return self.order(op="task", id=task or str(prompt)[:32], input=prompt, dir=str(state), state=str(state))


@pytest.fixture(scope="module")
def adapter():
    with Adapter() as adapter:
        yield adapter


@pytest.mark.long
def test_second_turn_has_the_firsts_history_and_shows_only_its_own_output(adapter, tmp_path):
    assert adapter.turn(tmp_path, "grüße") == "grüße"
    assert adapter.turn(tmp_path, "again") == "grüße\nagain"
    said = [("text", "Let me look."), ("text", "One moment ?"), ("tool_start", "cat history")]
    assert adapter.shown == [*said, ("tool_end", "cat history"), ("text", "grüße"), ("text", "again")]


@pytest.mark.long
def test_drained_turn_resumes_in_another_process_with_a_warning(adapter, tmp_path):
    with Adapter() as first:
        first.turn(tmp_path, "wait", "moved")
        assert (first.order(op="drain"), first.wait()) == (None, 0)
    assert adapter.turn(tmp_path, "the prompt", "moved").startswith(f"wait\n{UNKNOWN_OUTCOME}\n\nContinue with")
    assert adapter.turn(tmp_path, "next").count(UNKNOWN_OUTCOME) == 1


@pytest.mark.parametrize(("prompt", "is_command"), [("/review all", True), ("/health answers 500", False)])
def test_leading_slash_is_kept_only_before_an_agent_command(adapter, tmp_path, prompt, is_command):
    got = adapter.turn(tmp_path, prompt)
    assert (got.endswith(prompt), got.startswith("/")) == (True, is_command)


@pytest.mark.long
def test_an_unknown_command_on_a_line_of_its_own_never_reaches_the_agent(adapter, tmp_path):
    place = {"dir": str(tmp_path), "state": str(tmp_path)}
    refused = adapter.order(op="task", id="one", input="/reveiw", notes=["A note."], **place)
    assert mentions(refused, "no command /reveiw", "/review?")
    assert adapter.turn(tmp_path, "two") == "A note.\n\ntwo"
    assert adapter.turn(tmp_path, as_sent("/frobnicate all")).startswith("This agent has no command /frobnicate")
    assert adapter.turn(tmp_path, as_sent("/review all")) == "A note.\n\ntwo\n/review all"
    assert adapter.turn(tmp_path, as_sent(" /tmp")).endswith("The request:\n\n /tmp")


@pytest.mark.long
def test_command_added_since_the_last_turn_is_recognized(adapter, tmp_path):
    adapter.turn(tmp_path, "one")
    (tmp_path / "deploy.command").touch()
    assert adapter.turn(tmp_path, "/deploy") == "one\n/deploy"


def test_notes_are_deferred_to_the_prompt_after_a_command(adapter, tmp_path):
    place = {"dir": str(tmp_path), "state": str(tmp_path)}
    assert adapter.order(op="task", id="one", input="/review", notes=["A note."], **place) == "/review"
    assert adapter.order(op="task", id="two", input="Hi", **place) == "/review\nA note.\n\nHi"


def test_model_selection_defers_the_notes_to_the_next_prompt(adapter, tmp_path):
    place = {"dir": str(tmp_path), "state": str(tmp_path)}
    assert adapter.order(op="task", id="one", input="/model large", notes=["A note."], **place) == "/model large"
    adapter.turn(tmp_path, "two")
    assert adapter.turn(tmp_path, "three") == "/model large\nA note.\n\ntwo\nthree"


@pytest.mark.long
def test_a_first_turn_that_saved_nothing_starts_again(adapter, tmp_path):
    adapter.turn(tmp_path, "wait")
    assert mentions(adapter.order(op="cancel", task="wait"), "error: ", "was stopped")
    (tmp_path / "history").unlink()
    assert adapter.turn(tmp_path, "next") == f"{UNKNOWN_OUTCOME}\n\nnext"


@pytest.mark.long
def test_a_lost_history_is_an_error_and_never_an_empty_start(adapter, tmp_path):
    with Adapter() as first:
        first.turn(tmp_path, "first")
    (tmp_path / "history").unlink()
    assert mentions(adapter.turn(tmp_path, "second"), "error: ", "load the conversation", "no such session")
    (tmp_path / RECORD).write_text("[")
    assert adapter.turn(tmp_path, "second").startswith("error: an earlier turn corrupted")


@pytest.mark.long
@pytest.mark.parametrize(
    ("prompt", "error"),
    [(None, "a coding agent requires a prompt"), ("crash", "the agent exited"), ("refuse", "the model refused")],
)
def test_a_turn_without_an_answer_fails(adapter, tmp_path, prompt, error):
    assert adapter.turn(tmp_path, prompt).startswith(f"error: {error}")


@pytest.mark.long
def test_a_long_answer_is_bounded(adapter, tmp_path):
    answer = adapter.turn(tmp_path, "\x01" * 400_000)
    assert answer.endswith("the rest of the answer was truncated]")
    assert len(json.dumps(answer)) < 2**20
    assert max(len(text) for _, text in adapter.shown) == 1000


@pytest.mark.long
def test_the_manual_names_the_tested_versions():
    page = (ROOT / "docs/coding/reference/presets.md").read_text()
    assert all(f"`{name}` | `{preset.package}@{preset.version}`" in page for name, preset in PRESETS.items())
