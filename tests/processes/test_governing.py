"""Real queens decide by policy, manually and by a hook. They can decide with one missing, but never alone."""

from __future__ import annotations

import json
import sys
import time
from pathlib import Path
from random import Random
from typing import Any

import pytest

from bootstrap.client.verify import NotProven, verify
from bootstrap.home.home import read_genesis
from mesh.protocol.commands import FailureKind
from tests.support.commands import conforms
from tests.support.processes import Federation, Home, Status, agree, zenmesh

pytestmark = pytest.mark.processes

FLIPS = 150
NAMES = ("alpha", "beta", "gamma", "delta")
SECRET = "a-token-of-the-operator"


def answers(home: Home) -> float:
    """Count the hook's votes and its cancelled runs. Two of three queens may decide before the third votes."""
    counted = home.metrics()
    return counted.get("hook_votes_total", 0) + counted.get("hook_overtaken_total", 0)


def health(status: Status, name: str) -> dict[str, Any]:
    (found,) = (row["health"] for row in status["members"] if row["swarm"] == name)
    return dict(found)


def wait_for(home: Home, proposal: str, status: str) -> None:
    home.wait_until(lambda _: home.decisions().get(proposal) == status, f"{proposal} to be {status}")


@pytest.mark.covered_by(
    "tests/unit/cli/test_cli_verify.py::test_decision_verifies_against_the_genesis",
    "tests/unit/cli/test_cli_verify.py::test_changing_any_byte_fails_verification",
    "tests/unit/cli/test_cli_governing.py::test_a_decision_is_printed_or_written_once",
    "tests/processes/test_malicious_queen.py::test_decisions_continue_and_provable_faults_are_convicted",
)
def test_decision_of_four_queens_is_verifiable_by_anyone(tmp_path: Path) -> None:
    with Federation(tmp_path) as federation:
        homes = federation.govern(*NAMES, default="approve")
        printed = homes[3].propose("--wait").out
        decided = json.loads(printed)
        conforms(decided, "propose")
        assert (decided["status"], decided["tally"]["total"]) == ("APPROVED", 4)
        for home in homes:
            wait_for(home, decided["proposal"], "APPROVED")
        genesis = tmp_path / "genesis"
        homes[0].cli("federation", "genesis", "--out", str(genesis))
        files = {home: tmp_path / f"{home.name}.json" for home in (homes[1], homes[3])}
        for home, file in files.items():
            home.cli("decisions", "--id", decided["proposal"][:8], "--output", str(file))
    assert {**json.loads(files[homes[3]].read_text()), "votes": decided["votes"]} == decided
    for file in files.values():  # each has the certificates that its node saw: any quorum is valid
        ran = zenmesh("verify", str(file), "--genesis", str(genesis), "--json", env={"ZENMESH_HOME": "/nowhere"})
        conforms(ran.json, "verify")
        assert (ran.json["status"], ran.json["proposer"], len(ran.json["signers"])) == ("APPROVED", "delta", 3)
    no_byte_can_be_another(printed.encode(), genesis, tmp_path / "flipped.json")


def no_byte_can_be_another(text: bytes, genesis: Path, file: Path) -> None:
    random, raw = Random(3), read_genesis(genesis)
    for number in range(FLIPS):
        changed = bytearray(text)
        changed[random.randrange(len(text))] ^= 1 << random.randrange(8)
        with pytest.raises(NotProven):
            verify(bytes(changed), raw)
        if number < 3:
            file.write_bytes(changed)
            assert zenmesh("verify", str(file), "--genesis", str(genesis), check=False).code == 1


@pytest.mark.smoke
def test_two_of_three_keep_deciding_and_a_minority_refuses(tmp_path: Path) -> None:
    with Federation(tmp_path) as federation:
        alpha, beta, gamma = federation.govern(*NAMES[:3], default="approve")
        port = gamma.addresses()[0].split("/p2p/")[0]
        gamma.kill()
        for home in (alpha, beta):
            home.wait_until(lambda status: health(status, "gamma")["state"] == "failed", "gamma to be failed")
            seen = health(home.status(), "gamma")
            assert (seen["accused_by"], seen["since_ms"] <= time.time() * 1000) == (["alpha", "beta"], True)
            assert home.metrics()["node_members_failed"] == 1
            assert home.status()["quorum"]["can"] == ["decide", "promise", "own"]
        first = alpha.propose("--wait").json
        second = beta.propose("--wait", target="t2").json
        assert [first["status"], second["status"]] == ["APPROVED", "APPROVED"]
        beta.kill()
        alpha.wait_until(lambda status: status["quorum"]["state"] == "MINORITY", "being alone")
        for refused in (alpha.propose(check=False), alpha.propose("--wait", check=False)):
            error = refused.json["error"]
            assert (refused.code, error["code"], error["kind"]) == (FailureKind.NO_QUORUM, 5, "no_quorum")
            assert "1 of 3 voting weight is reachable, but a decision requires 2: waiting for " in error["message"]
            assert "start their nodes or fix the network connection (see `zenmesh peers`)" in error["message"]
        alone = alpha.cli("members").json
        conforms(alone, "members")
        assert alone["quorum"]["can"] == ["own"]
        alpha.put("alone", 1)
        gamma.run(listen=[port])
        wait_for(gamma, second["proposal"], "APPROVED")
        alpha.wait_until(lambda status: status["quorum"]["state"] == "QUORATE", "two in reach")
        gamma.wait_until(lambda status: status["consensus"]["voting"], "gamma's vote")
        third = gamma.propose("--wait", target="t3").json
        assert third["height"] > second["height"]
        agree([alpha, gamma])


@pytest.mark.covered_by(
    "tests/unit/protocol/governance/test_deciding.py::test_operators_vote_where_no_policy_does",
    "tests/unit/protocol/governance/test_deciding.py::test_unsent_ballot_is_ordered_after_the_next_start",
    "tests/unit/cli/test_cli_governing.py::test_proposal_without_votes_expires",
    "tests/processes/test_old_homes.py::test_governance_is_transferred_and_the_queens_decide",
)
def test_operators_vote_when_the_policy_requires_it(tmp_path: Path) -> None:
    with Federation(tmp_path) as federation:
        alpha, beta, gamma = federation.govern(*NAMES[:3], rules={"set_priority": "ask"})
        proposal = alpha.propose("--deadline", "10m").json["proposal"]
        for home in (beta, gamma):
            home.wait_until(lambda status: status["consensus"]["open_proposals"] == 1, "the proposal")
        assert gamma.cli("proposals").json["proposals"][0]["proposal"] == proposal
        beta.cli("vote", proposal[:8], "approve", "--reason", "it is urgent")
        beta.kill()
        beta.run()
        assert alpha.decisions() == {}
        gamma.cli("vote", proposal[:8], "approve")
        for home in (alpha, gamma, beta):
            wait_for(home, proposal, "APPROVED")
        late = beta.cli("vote", proposal[:8], "reject", check=False)
        assert (late.code, "(it is APPROVED)" in late.json["error"]["message"]) == (FailureKind.USAGE, True)
        expired = gamma.propose("--deadline", "1s", "--wait", check=False)
        assert (expired.code, expired.json["status"]) == (FailureKind.REJECTED, "EXPIRED")


HOOK = """
import json, os, sys
asked = json.load(sys.stdin)
print(os.environ["TOKEN"], file=sys.stderr)
if asked["details"]["target"] == "broken":
    sys.exit("it breaks")
choice = "reject" if asked["details"]["target"] == "bad" else "approve"
print(json.dumps({"choice": choice, "reason": asked["proposer"] + " asks"}))
"""


def test_voting_hook_decides(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TOKEN", SECRET)
    script = tmp_path / "judge.py"
    script.write_text(HOOK)
    with Federation(tmp_path) as federation:
        homes = federation.govern(*NAMES[:3], hook=[sys.executable, str(script), SECRET], hook_timeout_s=20)
        assert homes[0].propose("--wait").json["status"] == "APPROVED"
        rejected = homes[1].propose("--wait", target="bad", check=False)
        assert (rejected.code, rejected.json["status"]) == (FailureKind.REJECTED, "REJECTED")
        broken = homes[2].propose("--deadline", "10m", target="broken").json["proposal"]
        for home in homes:
            home.wait_until(
                lambda status: any("voting.hook failed 1 time" in w for w in status["warnings"]), "a failure"
            )
            home.wait_until(lambda _, home=home: answers(home) == 2, "two answers")
            assert home.metrics()["hook_failures_total"] == 1
        for home in homes[:2]:
            home.call("vote", {"proposal": broken, "choice": "approve"})
        wait_for(homes[2], broken, "APPROVED")
        for home in homes:
            assert home.stop() == 0
            told = home.log_path.read_text()
            assert (
                f"proposal {broken} needs a manual `zenmesh vote` because voting.hook failed: it exited with status 1"
                in told
            )
            assert SECRET not in told


def test_missing_voting_hook_prevents_startup(tmp_path: Path) -> None:
    home = Home(tmp_path / "alpha", "alpha").init().configure(voting={"hook": ["/no/such/judge", "--verbose"]})
    home.create_federation()
    ran = home.cli("run", check=False)
    assert ran.code == FailureKind.USAGE
    assert "voting.hook = '/no/such/judge': program not found" in ran.json["error"]["message"]


@pytest.mark.covered_by(
    "tests/unit/cli/test_cli_governing.py::test_members_can_be_listed_expelled_and_reinstated",
    "tests/unit/protocol/governance/test_deciding.py::test_the_quorum_rule_stays_when_a_member_leaves",
    "tests/processes/test_laptops.py::test_swarm_keeps_its_data_after_leaving",
    "tests/processes/test_one_line.py::test_machine_waits_for_its_seed_and_a_wiped_one_rejoins",
)
def test_member_is_expelled_reinstated_and_leaves(tmp_path: Path) -> None:
    with Federation(tmp_path) as federation:
        homes = federation.govern(*NAMES, default="approve")
        alpha, delta = homes[0], homes[3]
        expelled = alpha.cli("federation", "expel", "delta", "--reason", "it lies", "--wait")
        conforms(expelled.json, "federation-expel")
        assert (expelled.json["status"], alpha.states()["delta"]) == ("APPROVED", "EXPELLED")
        delta.wait_until(lambda status: "have expelled this swarm" in str(status["read_only"]), "to know it")
        assert delta.cli("memory", "put", "k", "1", check=False).code == FailureKind.REJECTED
        alpha.cli("federation", "reinstate", "delta", "--reason", "it was a mistake", "--wait")
        alpha.wait_until(lambda _: alpha.states()["delta"] == "ACTIVE", "delta's reinstatement")
        delta.wait_until(lambda status: not status["read_only"] and status["consensus"]["voting"], "its vote")
        assert delta.propose("--wait").json["tally"]["total"] == 4
        left = delta.cli("leave")
        conforms(left.json, "leave")
        assert (left.json["state"], delta.states()["delta"]) == ("LEFT", "LEFT")
        for home in homes[:3]:
            home.wait_until(lambda _, home=home: home.states()["delta"] == "LEFT", "three members")
        assert alpha.propose("--wait", target="t2").json["tally"]["total"] == 3
