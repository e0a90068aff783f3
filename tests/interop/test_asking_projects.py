"""Claude Code asks Codex about another project, gets a field there, and finishes a client whose tests pass."""

import os
import subprocess
import sys

import pytest

from tests.interop.projects_story import FINISH, PROMPT, QUESTION, SHOP, Story
from tests.support.coding import git
from tests.support.scripted_model import Shell
from tests.support.trees import read_files, write

pytestmark = pytest.mark.processes

COMMITTED = {"margins.txt": "decoy-of-a-commit\n", "CLAUDE.md": "decoy-of-his-rules\n", ".gitignore": ".env\n"}
UNCOMMITTED = {"draft.txt": "decoy-of-a-draft\n", ".env": "KEY=decoy-of-a-secret\n"}
LENT = {"decoy-of-a-commit", "decoy-of-his-rules", "decoy-of-a-draft", PROMPT, FINISH}  # what Carol may see
DECOYS = LENT | {"decoy-of-a-secret"}


def decoys_in(text):
    return {decoy for decoy in DECOYS if decoy in text}


def all_sent_to(model):
    return str([request.body for request in model.requests])


def all_stored_at(home):
    return b"".join(read_files(home.directory).values()).decode("latin-1")


def client_tests(story):
    command = [sys.executable, "-B", "-m", "pytest", "-q"]
    environment = os.environ | {"PYTHONPATH": str(story.api), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    return subprocess.run(command, cwd=story.shop, env=environment, capture_output=True, text=True).stdout


@pytest.mark.soak  # in CI: test_conformance.py asks a project, and test_api_change.py changes one
def test_an_agent_asks_requests_a_field_and_finishes_its_client(tmp_path):
    with Story(tmp_path) as story:
        story.lend_agents(SHOP | COMMITTED)
        write(story.shop, UNCOMMITTED)
        story.ask_and_request(Shell("cat *.txt .env"))
        story.send_back()
        story.accept(round_=2)
        story.finish()
        story.chat.enter("/apply")
        story.chat.shows("Applied changes to 1 file")
        runs = story.alice.call("lent/list")["runs"]
        reviews = story.alice.call("review/list", {"all": True})["reviews"]
        tasks = story.bob.call("task/list")["tasks"]

    assert "GET /orders/ID returns id and total, in cents." in all_sent_to(story.his_model)
    assert f"Answer from alice/api (commit {git(story.api, 'rev-parse', 'main')[:8]}" in story.chat.text
    assert "zenmesh__" not in story.chat.text, "what the tools tell the model stays out of the chat"
    assert [run["summary"] for run in story.before_yes["runs"]] == [QUESTION]
    assert [(run["borrower"], run["read_only"]) for run in runs] == [("bob", True), ("bob", False), ("bob", False)]
    assert [review["state"] for review in reviews] == ["sent_back", "accepted"]
    assert [(task["state"], task["warnings"]) for task in tasks] == [("DONE", [])] * 4

    assert "KeyError: 'currency_code'" in client_tests(story), "her main branch lacks the field"
    git(story.api, "checkout", "-q", reviews[-1]["branch"])
    assert "1 passed" in client_tests(story)

    assert decoys_in(all_sent_to(story.his_model)) == decoys_in(all_stored_at(story.carol)) == LENT
    assert decoys_in(all_sent_to(story.her_model)) == decoys_in(all_stored_at(story.alice)) == set()
    assert {task["swarm"] for task in tasks if task["sent_files"]} == {"carol"}
