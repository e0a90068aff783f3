"""A lone swarm joins another federation with one command, and continues its work there."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import pytest

import zenmesh
from tests.support import small_acp_agent
from tests.support.coding import TURN_S, repository, typed, wait_idle
from tests.support.pairings import asking, code_at
from tests.support.processes import Federation

pytestmark = [pytest.mark.processes, pytest.mark.sandbox]


def test_a_running_node_switches_and_keeps_pools_and_conversations(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    repo = repository(tmp_path / "repo", {"log": "zero\n"})
    with Federation(tmp_path) as federation:
        (alice,) = federation.form("alice")
        (bob,) = federation.form("bob", agents={"bob": {"type": "count", "command": ["wc"]}})
        typed(bob, "lend", "coder", "--mode", "acp", "--", sys.executable, small_acp_agent.__file__)
        wait_idle(bob, "coder")
        bob.put("plan", {"step": 1})
        typed(bob, "memory", "incr", "visits")
        node = zenmesh.connect(bob.directory)
        first = node.submit("coder", text="$ echo one >> log", repo=repo)
        first.result(TURN_S)
        pid = bob.status()["pid"]

        with asking(bob, alice.addresses()[0]) as join:
            alice.cli("federation", "admit", "bob", "--code", code_at(alice))
            assert join.wait(TURN_S) == 0, bob.log()
        status = bob.wait_ready()
        assert (status["federation_id"], status["pid"]) == (alice.status()["federation_id"], pid)
        assert "alice has approved your request." in bob.log_path.read_text()
        assert "will be able to use your count agents." in bob.log_path.read_text()
        (saved,) = bob.directory.glob("memory-test-*.json")
        assert json.loads(saved.read_text()) == {"own": {"plan": {"step": 1}}, "shared": {"visits": 1}}
        assert bob.get("plan") == {}
        alice.wait_offered("count")

        bob.kill()
        bob.run().wait_ready()
        second = node.submit(text="$ echo two >> log", continues=first.id, repo=repo)
        assert "$ echo one >> log" in second.result(TURN_S)
        second.apply()
        assert (repo / "log").read_text().split() == ["zero", "one", "two"]
        assert bob.metrics()["node_disk_records_skipped_total"] == 0


def test_a_block_that_was_reloaded_still_applies_after_a_switch(tmp_path: Path) -> None:
    with Federation(tmp_path) as federation:
        (alice,), (bob,) = federation.form("alice"), federation.form("bob")
        config = bob.directory / "config.toml"
        config.write_text(f'blocked = ["alice"]\n{config.read_text()}')
        bob.call("agents/reload")
        bob.cli("join", "--switch", alice.invite())
        assert bob.wait_ready()["blocked"] == ["alice"]
