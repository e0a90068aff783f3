"""The governance commands on simulated nodes: their output, refusals and exit codes."""

from __future__ import annotations

import io
import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from bootstrap.home.keyfiles import ROOT, write_key
from consensus.governance import actions
from consensus.governance.proposals import Choice
from frontends.cli.governance import deciding
from frontends.cli.governance.deciding import SubmittedProposal, await_decision
from frontends.cli.governance.decision_text import details_text
from frontends.cli.governance.governing import ACTIONS
from frontends.cli.governance.members import _show_leave, _show_members
from frontends.cli.node.nodes import show_status
from mesh.protocol.commands import FailureKind
from tests.support.commands import Machine, serving_sim
from tests.support.governed import sim_of, swarm_hex
from tests.support.outcomes import mentions
from tests.support.small_swarms import CREATORS_RULE, SimFederation, formed
from wire.errors import NoQuorum, NotRunning
from zenmesh import Client
from zenmesh.common.version import VERSION
from zenmesh.errors import StorageError

DETAILS = '{"kind": "task", "target": "t1", "priority": "critical"}'
PRIORITY = ("propose", "PRIORITY_CHANGE", "--action", "set_priority", "--details", DETAILS)


@pytest.fixture(scope="module")
def sim() -> SimFederation:
    """Three queens that reject `set_policy`, leave `set_weight` to their operators, and approve the rest."""
    return sim_of(3, set_weight=None, set_policy=Choice.REJECT)


@pytest.fixture(scope="module")
def members(sim: SimFederation, tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Machine]]:
    with serving_sim(sim, tmp_path_factory.mktemp("homes"), "alpha", "beta", "gamma") as machines:
        yield machines


@pytest.fixture
def alpha(members: list[Machine]) -> Machine:
    return members[0]


@pytest.fixture
def beta(members: list[Machine]) -> Machine:
    return members[1]


def weigh(sim: SimFederation, alpha: Machine) -> str:
    """Open a proposal on a weight, and return its id."""
    details = json.dumps({"swarm": "beta", "weight": 2})
    options = ("--action", "set_weight", "--details", details, "--deadline", "7d")
    return str(alpha.json("propose", "FEDERATION_POLICY", *options)["proposal"])


def test_autopilot_decisions_are_shown_with_names() -> None:
    names = {"01": "web1", "02": "web2"}
    assert details_text({"old": "01", "new": "02"}, names, short=True) == "old=web1 new=web2"
    assert details_text({"swarms": ["01", "02"]}, names, short=True) == "swarms=web1,web2"


def test_every_action_is_listed_wherever_one_is_required() -> None:
    assert ACTIONS.split(", ") == [name for name in actions.ACTIONS if not name.startswith("zenmesh:")]


@pytest.mark.long
def test_propose_waits_for_the_decision_and_prints_its_proof(alpha: Machine) -> None:
    decided = alpha.json(*PRIORITY, "--wait")
    assert (decided["status"], decided["void"], decided["tally"]["total"]) == ("APPROVED", None, 3)
    assert decided["details"] == json.loads(DETAILS)
    assert len(decided["proof"]) == decided["height"]
    told = alpha(*PRIORITY, "--wait")
    assert (told.code, told.err) == (0, "")
    assert "status    APPROVED at height " in told.out
    assert "weight    2 approve, 0 reject, 0 abstain, out of 3\n" in told.out


@pytest.mark.long
def test_swarm_in_a_proposal_is_specified_by_name(alpha: Machine, beta: Machine) -> None:
    details = {"kind": "swarm", "target": "beta", "priority": "high"}
    options = ("propose", "PRIORITY_CHANGE", "--action", "set_priority", "--wait", "--details")
    assert alpha.json(*options, json.dumps(details))["details"]["target"] == swarm_of(beta)
    assert "details   kind=swarm target=beta priority=high\n" in alpha(*options, json.dumps(details)).out
    ran = alpha(*options, json.dumps({**details, "target": "betty"}))
    assert (ran.code, "swarm 'betty' not found" in ran.err) == (FailureKind.USAGE, True)


@pytest.mark.long
def test_certificate_is_shown_by_its_swarm_name(alpha: Machine, sim: SimFederation) -> None:
    certificate = sim.swarms["beta"].certify(sim.node("alpha").context.federation).hex()
    assert details_text({"certificate": certificate}, {}, short=True) == "certificate=beta (project demo)"
    for garbage in ("ab", "no hex"):
        assert details_text({"certificate": garbage}, {}, short=True) == f"certificate={garbage}"


def test_propose_takes_its_subject_in_any_case_and_its_details_from_stdin(
    alpha: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO(DETAILS))
    asked = alpha.json("propose", "priority_change", "--action", "set_priority", "--details", "-")
    assert asked["status"] == "OPEN"


def test_rejected_proposal_exits_with_6(alpha: Machine) -> None:
    options = ("propose", "FEDERATION_POLICY", "--action", "set_policy", "--details", '{"swarm": "beta"}', "--wait")
    ran = alpha(*options)
    assert (ran.code, ran.err) == (FailureKind.REJECTED, "")
    assert "status    REJECTED at height " in ran.out
    assert json.loads(alpha(*options, "--json").out)["status"] == "REJECTED"


def test_approved_proposal_without_effect_exits_with_6_and_says_why(alpha: Machine, beta: Machine) -> None:
    ran = alpha("federation", "reinstate", swarm_of(beta), "--reason", "it is fine", "--wait")
    assert ran.code == FailureKind.REJECTED
    assert mentions(ran.out, "void", "no effect", "suspended, quarantined or expelled")


def swarm_of(machine: Machine) -> str:
    return str(machine.json("status")["swarm_id"])


def test_proposal_without_votes_expires(sim: SimFederation, alpha: Machine) -> None:
    details = json.dumps({"swarm": "gamma", "weight": 3})
    options = ("--action", "set_weight", "--details", details, "--deadline", "2s", "--wait")
    ran = alpha("propose", "FEDERATION_POLICY", *options)
    assert (ran.code, "status    EXPIRED" in ran.out) == (FailureKind.REJECTED, True)


@pytest.mark.long
def test_operators_vote_on_open_proposals(sim: SimFederation, alpha: Machine, beta: Machine) -> None:
    proposal = weigh(sim, alpha)
    row = beta.json("proposals")["proposals"][-1]
    assert (row["proposal"], row["proposer"], row["ballots"]) == (proposal, "alpha", {})
    assert row["details"] == {"swarm": swarm_of(beta), "weight": 2}
    assert beta.json("vote", proposal[:8].upper(), "approve", "--reason", "fair") == {
        "proposal": proposal,
        "choice": "APPROVE",
        "reason": "fair",
    }
    assert f"{proposal}  set_weight" in alpha("proposals").out
    assert alpha.json("proposals")["proposals"][-1]["ballots"] == {"beta": "APPROVE"}
    assert alpha("vote", proposal, "Reject").out == f"REJECT: your vote on {proposal} was cast.\n"
    assert "already voted REJECT" in alpha("vote", proposal, "approve").error(6)


def test_decisions_are_listed_from_a_given_height(alpha: Machine, beta: Machine) -> None:
    height = alpha.json(*PRIORITY, "--wait")["height"]
    rows = beta.json("decisions")["decisions"]
    assert [row["height"] for row in rows] == sorted(row["height"] for row in rows)
    newest = beta.json("decisions", "--since", str(height))
    assert newest == {"since": height, "decisions": [row for row in rows if row["height"] >= height]}
    assert f"{height}" in beta("decisions", "--since", str(height)).out.splitlines()[1]
    assert beta("decisions", "--since", "9999").out == "no decisions since height 9999\n"


@pytest.mark.long
def test_terminal_truncates_ids_and_long_values(
    sim: SimFederation, alpha: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    long = alpha.json("federation", "expel", "gamma", "--reason", "x" * 400, "--deadline", "1s", "--wait")["proposal"]
    proposal = weigh(sim, alpha)
    for module in ("console", "governance.governing"):
        monkeypatch.setattr(f"frontends.cli.{module}.on_terminal", lambda: True)
    monkeypatch.setenv("COLUMNS", "300")
    for command, shown in (("proposals", proposal), ("decisions", long)):
        told = alpha(command).out
        assert f"{shown[:8]}…" in told
        assert shown not in told
        assert "x" * 50 not in told


def test_empty_proposal_and_decision_lists_are_reported(tmp_path: Path) -> None:
    with serving_sim(sim_of(1), tmp_path, "alpha") as (alone,):
        assert alone("proposals").out == "no open proposals\n"
        assert alone("decisions").out == "no decisions\n"
        assert alone.json("decisions") == {"since": 0, "decisions": []}


def test_a_decision_is_printed_or_written_once(alpha: Machine, beta: Machine, tmp_path: Path) -> None:
    decided = alpha.json(*PRIORITY, "--wait")
    shown = beta.json("decisions", "--id", decided["proposal"][:10])
    assert shown | {"proof": decided["proof"]} == decided  # each node may have a different quorum's signatures
    assert [part["block"] for part in shown["proof"]] == [part["block"] for part in decided["proof"]]
    file = tmp_path / "d.json"
    written = beta.json("decisions", "--id", decided["proposal"], "--output", str(file))
    assert (written["file"], "proof" in written) == (str(file), False)
    assert json.loads(file.read_text()) | {"votes": shown["votes"]} == shown
    assert "votes" not in json.loads(file.read_text())  # earlier releases verify it too
    again = beta("decisions", "--id", decided["proposal"], "--output", str(file))
    assert (again.code, "already exists" in again.err) == (2, True)
    other = beta("decisions", "--id", decided["proposal"], "--output", str(tmp_path / "e.json"))
    assert f"`zenmesh verify {tmp_path / 'e.json'} --genesis GENESIS`" in other.out


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("arguments", "says"),
    [
        (("vote", "zz", "approve"), "invalid proposal ID 'zz'"),
        (("vote", "f" * 33, "approve"), "invalid proposal ID"),
        (("vote", "ffff", "approve"), "no open proposal has an ID starting with 'ffff'"),
        (("vote", "ffff", "perhaps"), "vote: CHOICE: 'perhaps' is not one of"),
        (("vote", "ffff", "approve", "--reason", "x" * 513), "reason is 513 bytes, which exceeds the limit of 512"),
        (("decisions", "--id", "ffff"), "no stored decision has an ID starting with 'ffff'"),
        (("decisions", "--output", "file"), "--output requires --id"),
        (("decisions", "--since", "-1"), "decisions: --since: "),
        (("propose", "WEATHER", "--action", "a", "--details", "{}"), "propose: SUBJECT: 'WEATHER' is not one of"),
        (("propose", "PRIORITY_CHANGE", "--action", "a", "--details", "x"), "--details is not valid JSON"),
        (("propose", "PRIORITY_CHANGE", "--action", "a", "--details", "[]"), "--details must be a JSON object"),
        (("propose", "PRIORITY_CHANGE", "--action", "a", "--details", '{"a": NaN}'), "NaN is not a JSON number"),
        (("propose", "PRIORITY_CHANGE", "--action", "a", "--details", '{"a": 1e999}'), "--details is not valid JSON"),
        (
            ("propose", "PRIORITY_CHANGE", "--action", "a", "--details", r'{"a": "\ud83d"}'),
            "--details contains an unpaired",
        ),
        (("propose", "PRIORITY_CHANGE", "--action", "dance", "--details", "{}"), "unknown action 'dance'"),
        ((*PRIORITY, "--deadline", "8d"), "--deadline 8d: out of range: must be between 1s and 7d"),
        (
            ("federation", "admit", "dan"),
            "no request from 'dan' is waiting for this swarm's vote; pending requests: none",
        ),
        (("federation", "expel", "dan", "--reason", "r"), "swarm 'dan' not found"),
        (
            ("federation", "reinstate", "beta", "--reason", "r"),
            "beta is ACTIVE, but this command requires a member that is SUSPENDED or QUARANTINED or EXP",
        ),
    ],
    ids=lambda value: " ".join(value)[:50] if isinstance(value, tuple) else None,
)
def test_invalid_arguments_are_rejected_with_a_message(alpha: Machine, arguments: tuple[str, ...], says: str) -> None:
    ran = alpha(*arguments)
    assert (ran.code, ran.out) == (2, "")
    assert says in ran.err
    assert ran.err.count("\n") == 1


@pytest.mark.long
def test_missing_quorum_exits_with_5_and_suggests_a_fix(tmp_path: Path) -> None:
    sim = sim_of(3)
    sim.world.partition([sim["alpha"], sim["beta"]], [sim["gamma"]])
    sim.world.run(10_000_000)
    with serving_sim(sim, tmp_path, "gamma") as (gamma,):
        for arguments in (
            PRIORITY,
            ("federation", "expel", "alpha", "--reason", "gone"),
            ("leave",),
            ("vote", "0a", "approve"),
        ):
            ran = gamma(*arguments)
            assert (ran.code, ran.out) == (FailureKind.NO_QUORUM, "")
            assert mentions(ran.err, "1 of 3", "requires 2", "waiting for")
            assert mentions(ran.err, "(MINORITY)", "start their nodes")
        quorum = gamma.json("members")["quorum"]
        assert (quorum["state"], quorum["can"], quorum["needed"]) == ("MINORITY", ["own"], 2)
        shown = gamma("status").out
        assert mentions(shown, "cannot decide", "1 of 3")
        assert re.search(r"alpha is offline \(for \d+ s\)", shown)
        for command in (("status", "--verbose"), ("members",)):
            shown = gamma(*command).out
            assert mentions(" ".join(shown.split()), "quorum MINORITY:", "1 of 3")
            assert "  decide on proposals or change its membership\n" in shown
            assert mentions(shown, "start their nodes", "`zenmesh peers`")
            assert re.search(r"alpha .*offline for \d+ s  ", shown)
        assert {row["health"]["state"] for row in gamma.json("members")["members"]} == {"active", "suspected"}


@pytest.mark.long
@pytest.mark.parametrize(("voters", "warns"), [(4, True), (5, False)])
def test_leave_warns_if_no_remaining_voter_may_fail(tmp_path: Path, voters: int, warns: bool) -> None:
    with serving_sim(sim_of(voters), tmp_path, "alpha") as (alpha,):
        ran = alpha("leave", "--yes")
        assert (ran.code, "3 of 3" in ran.err) == (0, warns)


def test_each_voter_votes_for_the_latest_rules_with_one_command(tmp_path: Path) -> None:
    with serving_sim(sim_of(2, None, version=2), tmp_path, "alpha", "beta") as (alpha, beta):
        assert [node("federation", "upgrade").code for node in (alpha, beta)] == [0, 0]
        assert beta.json("federation", "upgrade") == {"protocol_version": 8}


@pytest.mark.long
def test_proposals_are_refused_while_the_creator_governs(tmp_path: Path) -> None:
    sim = formed("alpha", "beta", config=CREATORS_RULE)
    with serving_sim(sim, tmp_path, "beta") as (beta,):
        assert "transfer is disabled" in beta(*PRIORITY).error(6)
        assert "governed by its creator" in beta("members").out
        shown = beta("status").out
        assert "transfer is disabled" in shown
        assert "quorum " not in shown


class Asleep(Client):
    """A client whose every call raises `failure`."""

    def __init__(self, failure: Exception) -> None:
        self.failure = failure

    def call(self, operation: str, fields: Any = None) -> dict[str, Any]:
        raise self.failure


@pytest.mark.parametrize(
    ("failure", "raised"),
    [
        (NoQuorum("not decided yet"), NoQuorum),
        (StorageError("the disk"), StorageError),
        (NotRunning("no node serves it"), NotRunning),
    ],
    ids=["nobody closes it", "it fails", "the node goes"],
)
def test_wait_timeout_says_where_to_check(
    failure: Exception, raised: type[Exception], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(deciding, "GRACE_S", 0.0)
    with pytest.raises(raised) as told:
        await_decision(SubmittedProposal(Asleep(failure), "0a" * 16, 7, 0))
    assert f"`zenmesh decisions --id {'0a' * 16}`" in str(told.value)


@pytest.mark.long
def test_members_can_be_listed_expelled_and_reinstated(tmp_path: Path) -> None:
    sim = sim_of(4)
    with serving_sim(sim, tmp_path, "alpha", "delta") as (alpha, delta):
        rows = {row["swarm"]: row for row in alpha.json("members")["members"]}
        assert set(rows) == {"alpha", "beta", "gamma", "delta"}
        assert {row["version"] for row in rows.values()} == {VERSION}
        assert (rows["delta"]["state"], rows["delta"]["inviter"], rows["delta"]["in_reach"]) == (
            "ACTIVE",
            "alpha",
            True,
        )
        swarm = swarm_hex(sim, "delta")
        assert alpha.json("federation", "expel", "delta", "--reason", "it lies", "--wait")["details"] == {
            "swarm": swarm,
            "reason": "it lies",
        }
        shown = alpha("members").out
        assert shown.partition("warning: losing one more voter")[0].splitlines()[-1].split()[:4] == [
            "delta",
            swarm,
            "EXPELLED",
            "0",
        ]
        assert "quorum QUORATE: 3 of 3 voting weight is reachable" in " ".join(shown.split())
        assert "  two-thirds: tolerates up to 0 crashed and 0 Byzantine member(s)\n" in shown
        assert delta("memory", "put", "k", "1").code == FailureKind.REJECTED
        assert "expelled this swarm" in delta("status").out
        assert alpha("federation", "reinstate", "delta", "--reason", "mended", "--wait").code == 0
        sim.world.run_until(lambda: "ACTIVE" in states(alpha)["delta"])
        sim.world.run_until(lambda: delta.json("status")["quorum"]["state"] == "QUORATE")
        left = delta.json("leave")
        assert (left["swarm"], left["state"]) == ("delta", "LEFT")
        assert states(alpha)["delta"] == "LEFT"
        ran = alpha("federation", "reinstate", "delta", "--reason", "mended")
        assert (ran.code, mentions(ran.err, "delta is LEFT", "requires")) == (2, True)


@pytest.mark.parametrize(("others_know", "then"), [(True, "can now stop its node"), (False, "Keep it running until")])
def test_leave_reports_whether_the_node_can_be_stopped(
    others_know: bool, then: str, capsys: pytest.CaptureFixture[str]
) -> None:
    _show_leave({"swarm": "delta", "height": 7, "others_know": others_know})
    assert then in capsys.readouterr().out


def states(machine: Machine) -> dict[str, str]:
    return {row["swarm"]: row["state"] for row in machine.json("members")["members"]}


@pytest.mark.long
def test_status_says_who_governs_and_what_is_open(sim: SimFederation, alpha: Machine, beta: Machine) -> None:
    weigh(sim, alpha)
    assert mentions(beta("status").out, "left.", "vote is needed", "`zenmesh vote ")
    told = beta("status", "--verbose").out
    assert "governed    by its queens, led by " in told
    assert mentions(told, "left.", "vote is needed", "`zenmesh vote ")
    assert "this queen votes" in told


def test_backup_is_not_shown_as_a_queen_and_has_no_term(alpha: Machine, capsys: pytest.CaptureFixture[str]) -> None:
    status = alpha.json("status")
    silent = {**status["consensus"], "voting": False}
    show_status({**status, "role": "backup", "term": 0, "consensus": silent}, verbose=True)
    told = capsys.readouterr().out
    assert "role        backup\n" in told
    assert "does not vote" in told


# certificates


@pytest.mark.long
def test_the_root_key_renews_a_certificate(sim: SimFederation, alpha: Machine, tmp_path: Path) -> None:
    write_key(tmp_path, ROOT, sim.swarms["alpha"].root)
    file = str(tmp_path / ROOT.file)
    ends = alpha.json("members")["members"][0]["expires_ms"]
    renewed = alpha.json("renew", "--root-key", file, "--expires", "1d")
    assert renewed["swarm"] == "alpha"
    assert renewed["expires_ms"] == ends + 1, "none ends before the one that it replaces"
    assert mentions(alpha("renew", "--root-key", file).out, "alpha (term 1)", "valid until")
    assert "requested with --expires" in alpha("renew", "--root-key", file, "--expires", "1d").out
    (row,) = [row for row in alpha.json("members")["members"] if row["swarm"] == "alpha"]
    assert row["expires_ms"] > ends + 1


def test_another_swarms_root_key_renews_nothing(sim: SimFederation, alpha: Machine, tmp_path: Path) -> None:
    write_key(tmp_path, ROOT, sim.swarms["beta"].root)
    assert mentions(alpha("renew", "--root-key", str(tmp_path / ROOT.file)).error(2), "not the root key", "alpha")


def test_members_shows_certificates_that_expire_soon(capsys: pytest.CaptureFixture[str], alpha: Machine) -> None:
    _show_members({**alpha.json("members"), "warnings": ["the certificate of beta expires in 3 day(s)"]})
    assert mentions(capsys.readouterr().out, "warning:", "certificate of beta", "3 day(s)")
