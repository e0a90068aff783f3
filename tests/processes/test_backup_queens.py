"""A backup takes over when its queen is killed. The test uses real processes and the command line."""

from __future__ import annotations

from pathlib import Path

import pytest

from mesh.protocol.commands import FailureKind
from tests.support.coding import typed
from tests.support.commands import conforms
from tests.support.processes import Federation, Home

pytestmark = pytest.mark.processes


def state_of(home: Home, swarm: str) -> tuple[str, int, str]:
    rows = {row["swarm"]: row for row in home.call("members")["members"]}
    return rows[swarm]["state"], rows[swarm]["term"], rows[swarm]["peer_id"]


def backup_of(federation: Federation, queen: Home, name: str) -> tuple[Home, str]:
    """Create, register and start a backup of `queen`. Return its home and its peer id."""
    home = federation.home(name)
    made = home.cli("init", "--swarm", queen.name, "--project", "demo", "--backup-of", queen.invite()).json
    conforms(made, "init")
    home.run()
    root = queen.directory / "keys" / "root.key"
    offline = queen.directory.with_name(f"{queen.name}.root")
    root.rename(offline)
    assert queen.cli("backup", "add", made["request"], check=False).code != 0, "the root key is away"
    named = queen.cli("backup", "add", made["request"], "--root-key", str(offline)).json
    conforms(named, "backup-add")
    assert [one["peer_id"] for one in named["backups"]] == [made["peer_id"]]
    assert named["backups"][0]["copy"]["changes"] is not None, "it returns once the backup has a copy"
    conforms(queen.cli("backup", "list").json, "backup-list")
    home.wait_ready()
    return home, made["peer_id"]


def test_backup_takes_over_and_the_old_queen_returns_as_a_backup(tmp_path: Path) -> None:
    with Federation(tmp_path) as federation:
        alpha, beta, gamma = federation.govern("alpha", "beta", "gamma", default="approve")
        spare, peer = backup_of(federation, gamma, "spare")
        gamma.put("plan", "a")
        spare.wait_for("plan", {"gamma": "a"})
        refusal = spare.cli("memory", "put", "plan", '"b"', check=False)
        assert refusal.code == int(FailureKind.REJECTED)
        assert "NotLeader" in refusal.json["error"]["message"]
        assert spare.status()["role"] == "backup"

        gamma.kill()
        for home in (alpha, beta, spare):
            home.wait_until(
                lambda _, home=home: state_of(home, "gamma") == ("ACTIVE", 2, peer), "the backup to be ACTIVE", 60
            )
        spare.wait_until(lambda status: status["role"] == "queen" and not status["read_only"], "the backup to sign")
        spare.put("plan", "c")
        alpha.wait_for("plan", {"gamma": "c"})

        gamma.run()
        status = gamma.wait_until(lambda status: status["role"] == "backup", "the old queen to be a backup")
        assert "a backup took over" in status["read_only"]
        gamma.wait_for("plan", {"gamma": "c"})
        assert gamma.status()["lifecycle"] == "RECOVERING"
        assert gamma.cli("memory", "put", "plan", '"d"', check=False).code == int(FailureKind.REJECTED)
        offline = str(gamma.directory.with_name("gamma.root"))
        removed = spare.cli("backup", "rm", gamma.status()["peer_id"], "--root-key", offline).json
        conforms(removed, "backup-rm")
        assert removed["backups"] == []
        spare.stop()
        spare.run()
        spare.wait_until(lambda status: status["role"] == "queen" and not status["read_only"], "queen as before")


def test_a_planned_switch_and_a_forced_takeover(tmp_path: Path) -> None:
    with Federation(tmp_path) as federation:
        alpha, _, gamma = federation.govern("alpha", "beta", "gamma", default="approve")
        spare, peer = backup_of(federation, gamma, "spare")
        gamma.wait_until(lambda _: gamma.metrics()["node_backups_eligible"] == 1, "an eligible backup")
        gamma.wait_until(lambda status: status["consensus"]["protocol_version"] == 9, "rules 9")
        gamma.put("plan", "a")
        typed(alpha, "lend", "echo", "--to", "gamma", "--open", "--", "cat")
        gamma.wait_offered("echo")
        alpha.cli("drain")
        task = gamma.call("task/submit", {"type": "echo", "input": "x"})["id"]
        switched = gamma.cli("backup", "switch").json
        conforms(switched, "backup-switch")
        assert switched["queen"] == peer
        spare.wait_until(lambda status: status["role"] == "queen" and not status["read_only"], "the new queen")
        assert spare.get("plan") == {"gamma": "a"}
        spare.wait_until(lambda _: spare.metrics()["node_backups_eligible"] == 1, "the old queen's copy")

        gamma.stop()
        spare.put("plan", "b")
        assert "No backup is eligible" in spare.cli_text("backup", "list")
        spare.kill()
        alpha.wait_until(lambda status: "recover --new-term" in str(status["warnings"]), "the remedy")
        gamma.cli("recover", "--new-term", "--root-key", str(gamma.directory.with_name("gamma.root")))
        gamma.run().wait_until(lambda status: status["term"] == 3 and not status["read_only"], "the forced takeover")
        alpha.cli("drain", "--undo")
        ended = gamma.call("task/wait", {"task": task, "wait_s": 25})
        assert (ended["state"], ended["error_code"]) == ("FAILED", "restored")
