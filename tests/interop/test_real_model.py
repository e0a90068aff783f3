"""One turn in which nothing is scripted: real nodes, opencode, llama.cpp and SmolLM2-135M-Instruct."""

from __future__ import annotations

import re

import httpx
import pytest

from tests.support import npm
from tests.support.coding import KEY, key_file_of, last_task, repository, submit, typed, wait_idle
from tests.support.processes import Federation
from tests.support.small_model import CONTEXT, llama_server

pytestmark = pytest.mark.processes

TURN_S = 600  # the model runs on one core


def test_a_real_model_changes_a_repository(tmp_path):
    shop = repository(tmp_path / "shop", {"a.txt": "a\n"})
    with llama_server(KEY, tmp_path / "llama.log") as url, Federation(tmp_path) as federation:
        alice, bob = federation.form("alice", "bob")
        key_file_of(alice).write_text(KEY)
        model = ("--model-url", url, "--model", "smol", "--context-window", CONTEXT, "--key-file", key_file_of(alice))
        typed(alice, "lend", "coder", "--preset", "opencode", "--to", "bob", *model, path=npm.coding_agents())
        wait_idle(alice, "coder")
        task = submit(bob, "Run: echo X >> a.txt", "--type", "coder", "--repo", shop)
        bob.wait_until(lambda _: last_task(bob)["state"] in ("DONE", "FAILED"), "the end of the turn", TURN_S)
        task = typed(bob, "task", "show", task["id"], "--json").json
        assert (task["state"], task["result"]) == ("DONE", "It ran."), task
        typed(bob, "task", "apply", task["id"])
        metrics = httpx.get(f"{url}/metrics", headers={"authorization": f"Bearer {KEY}"}, trust_env=False).text
    assert (shop / "a.txt").read_text() == "a\nX\n"
    assert re.search(rf"tokens_predicted_total {task['usage']['output_tokens']}$", metrics, re.MULTILINE), metrics
