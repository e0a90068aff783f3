"""A server and its laptops: non-voting members, and recovery from a federation that has lost its quorum."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from tests.support import small_acp_agent
from tests.support.coding import repository, submit, typed
from tests.support.commands import conforms
from tests.support.processes import Federation, Home, all_vote

pytestmark = pytest.mark.processes


def wait_for_voters(count: int, *homes: Home) -> None:
    for home in homes:
        home.wait_until(
            lambda seen: seen["quorum"] and seen["quorum"]["weight"] == seen["quorum"]["total"] == count, "the voters"
        )


def wait_for_members(count: int, *homes: Home) -> None:
    for home in homes:
        home.wait_until(lambda seen: len(seen["members"]) == count and not seen["read_only"], "the members")


def test_laptops_work_without_a_vote_and_no_decision_waits_for_them(tmp_path: Path) -> None:
    with Federation(tmp_path) as federation:
        (server,) = federation.govern("server")
        conforms(server.cli("federation", "upgrade").json, "federation-upgrade")
        assert server.cli("federation", "upgrade").json == {"protocol_version": 8}, "a late voter has not failed"
        ann = federation.home("ann").init().lend(type="echo", command=["cat"])
        conforms(invited := server.cli("invite", "--no-vote").json, "invite")
        ann.join(invited["ticket"])
        ann.run()
        server.wait_offered("echo")
        assert submit(server, "hello", "--type", "echo", "--wait")["result"] == "hello"
        server.put("plan", 1, replicated=True)
        assert "non-voting: ann" in server.cli_text("status")

        conforms(ann.status(), "status")
        conforms(server.cli("federation", "admit", "ann").json, "federation-admit")
        wait_for_voters(2, server, ann)
        conforms(ann.cli("federation", "demote").json, "federation-demote")
        ann.kill()
        assert server.propose("--wait").json["status"] == "APPROVED"


@pytest.mark.sandbox
def test_team_recovers_after_losing_its_quorum(tmp_path: Path) -> None:
    shop = repository(tmp_path / "shop", {"cart.py": "x = 1\n"})
    with Federation(tmp_path) as federation:
        server, ann, *lost = federation.govern("server", "ann", "bob", "cyd")
        typed(
            server,
            "lend",
            "small",
            "--mode",
            "acp",
            "--to",
            "ann",
            "--to",
            "bob",
            "--",
            sys.executable,
            small_acp_agent.__file__,
        )
        ann.wait_offered("small")
        first = submit(ann, "an apple", "--type", "small", "--to", "server", "--repo", shop, "--wait")
        server.put("motto", "ours")
        ann.put("motto", "hers")
        usage = server.cli("usage").json
        for home in lost:
            home.kill()
        server.wait_until(lambda seen: "decide" not in seen["quorum"]["can"], "the loss")
        assert "federation create --abandon" in server.cli("doctor", check=False).out

        assert server.cli("federation", "create", "--name", "anew", "--switch", check=False).code == 6
        server.cli("federation", "create", "--name", "anew", "--abandon")
        wait_for_members(1, server)
        root_key = (ann.directory / "keys/root.key").rename(tmp_path / "root.key")
        joined = ann.join("--abandon", "--root-key", str(root_key), server.invite())
        assert "it already has the shared entries" in joined.err
        assert "not sent" not in joined.out
        wait_for_voters(2, server, ann)
        assert server.cli("usage").json == usage
        assert server.propose("--wait").json["status"] == "APPROVED"
        server.wait_for("motto", {"server": "ours", "ann": "hers"})
        assert "an apple" in submit(ann, "a pear", "--continue", first["id"], "--wait")["result"]

        ann.cli("memory", "rm", "motto")
        ann.stop()
        wait_for_members(2, ann.run())
        ann.wait_for("motto", {"server": "ours"})

        namesake = federation.home("namesake")
        namesake.name = "bob"
        namesake.init().join(server.invite())
        wait_for_members(3, namesake.run(), server, ann)
        refusal = ann.cli("task", "submit", "--type", "small", "--text", "x", "--to", "bob", check=False).json
        assert "'bob' is ambiguous because 2 swarms" in refusal["error"]["message"]
        assert any(
            "names bob, but another swarm previously had" in warning for warning in server.status()["warnings"]
        )


def test_swarm_keeps_its_data_after_leaving(tmp_path: Path) -> None:
    with Federation(tmp_path) as federation:
        _, ann = federation.govern("server", "ann")
        (other,) = federation.govern("other")
        notes = {f"note-{number}": "x" * 16_000 for number in range(80)}  # more than one batch holds
        for key, value in notes.items():
            ann.put(key, value)
        ann.cli("leave")
        ann.stop()
        ann.join("--switch", other.invite())
        ann.run()
        for key, value in notes.items():
            other.wait_for(key, {"ann": value})


def test_task_waits_until_its_lender_joins_the_new_federation(tmp_path: Path) -> None:
    with Federation(tmp_path) as federation:
        ann, server = federation.form("ann", "server", agents={"server": {"type": "echo", "command": ["cat"]}})
        ann.wait_offered("echo")
        wait_for_voters(2, ann, server)
        server.cli("drain")
        task = submit(ann, "hello", "--type", "echo", "--to", "server")
        ann.stop()
        ann.cli("federation", "create", "--name", "anew", "--abandon")
        wait_for_members(1, ann.run())
        server.put("motto", "ours")
        server.cli("federation", "create", "--name", "by-mistake", "--abandon")
        server.join("--abandon", ann.invite())
        server.cli("drain", "--undo")
        assert ann.cli("task", "wait", task["id"]).json["result"] == "hello"
        ann.wait_for("motto", {"server": "ours"})


def test_the_only_voter_gets_the_newer_blocks_from_a_laptop_after_a_lost_disk(tmp_path: Path) -> None:
    with Federation(tmp_path) as federation:
        server, ann, archive = (
            federation.home("server").init(),
            federation.home("ann").init(),
            str(tmp_path / "old.tar"),
        )
        server.create_federation()
        server.run().wait_until(all_vote, "its vote")
        server.stop()
        server.cli("home", "export", archive, "--with-root-key")
        wait_for_members(1, server.run())
        ann.join(server.cli("invite", "--no-vote").json["ticket"])
        wait_for_members(2, ann.run())
        server.put("plan", 1, replicated=True)
        server.kill()

        restored = federation.home("restored")
        restored.cli("home", "restore", archive)
        restored.cli("recover", "--new-term")
        restored.run("--bootstrap", ann.addresses()[0]).wait_until(lambda seen: len(seen["members"]) == 2, "ann")
        restored.wait_for("plan", {"server": 1})
        restored.stop()
        restored.cli("recover", "--new-term", "--alone")
        wait_for_members(2, restored.run("--bootstrap", ann.addresses()[0]))
        restored.put("next", 2)
        ann.wait_for("next", {"server": 2})
        assert ann.get("plan") == {"server": 1}
