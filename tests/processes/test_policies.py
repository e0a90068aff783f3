"""On real nodes: `status --all` shows every member, and a policy revokes `read` and `write` from one of them."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.support.processes import Federation, patiently

pytestmark = pytest.mark.processes


@pytest.mark.smoke
def test_a_swarm_sees_and_writes_until_a_policy_forbids_it(tmp_path: Path) -> None:
    with Federation(tmp_path) as federation:
        alice, bob = (
            federation.home(name).init().configure(voting={"default": "approve"}) for name in ("alice", "bob")
        )
        alice.lend(type="count", command=["wc", "-w"], count=2).create_federation()
        alice.run().wait_ready()
        bob.join(alice.invite())
        bob.run().wait_until(lambda status: status.get("consensus") and status["consensus"]["voting"], "its vote")
        bob.wait_offered("count")
        bob.cli("task", "submit", "--type", "count", "--text", "one two", "--wait")
        bob.cli("memory", "put", "--shared", "--replicated", "plan", "1")
        totals = bob.cli("status", "--all").json["federation"]["totals"]
        assert (totals["agents"], totals["tasks_done"]) == (2, 1)
        assert bob.cli_text("status", "--all").splitlines()[1].split()[:3] == ["alice", "OPERATIONAL", "0/2"]

        details = json.dumps({"swarm": "bob", "read": False, "write": False})
        bob.cli("propose", "FEDERATION_POLICY", "--action", "set_policy", "--details", details, "--wait")
        assert bob.cli("memory", "put", "--shared", "plan", "2", check=False).code == 6
        bob.cli("memory", "put", "own", "2")
        assert alice.call("shared/get", {"key": "plan"})["value"] == 1
        for _ in patiently(60):
            if "does not allow this swarm to read" in (shown := bob.cli_text("status", "--all")):
                break
        assert shown.splitlines()[1].split()[:2] == ["alice", "refused"]
