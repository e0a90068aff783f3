"""Queens decide a user's own action. Programs follow the decisions, and anybody can verify one with its ballots."""

from __future__ import annotations

import json
from typing import Any

import pytest

from bootstrap.client.verify import NotProven, portable, serialize_decision, verify
from consensus.governance import state
from consensus.governance.proposals import Choice, Subject
from lending.protocol.config import NodeConfig
from mesh.protocol.commands import FollowDecisions, GetDecisions, GetProposals, Leave, Propose, Vote
from mesh.protocol.config import VotingPolicy
from mesh.protocol.governance import decision_feed
from mesh.protocol.governance.ballots import cast_on
from mesh.protocol.governance.voting import Voting
from mesh.protocol.outbox import Outbox
from tests.support.governed import everyone_at, propose, refused, result, voting
from tests.support.outcomes import failed_with, mentions, raises
from tests.support.small_swarms import SimFederation
from wire.errors import FailureKind, ProtocolViolation
from wire.time import SECOND

RULES = dict.fromkeys(("set_protocol_version", "custom:count"), Choice.APPROVE)
CONFIG = NodeConfig(voting=VotingPolicy(rules=RULES), checkpoint_every=4, leap_from=12, proposes_rules=False)
V2 = {"version": "v2", "canary": 0.1}


def federation(*names: str, upgraded: bool = True) -> SimFederation:
    sim = SimFederation(*names, config=CONFIG, version=2)
    sim.form()
    sim.world.run_until(lambda: all(voting(node) for node in sim.nodes()))
    if upgraded:
        result(propose(sim, "alpha", "set_protocol_version", version=7))
    return sim


def ask(sim: SimFederation, name: str, command: Any) -> Any:
    return result(sim.world.ask(sim[name], command, limit=60 * SECOND))


def deploy(sim: SimFederation, deadline_s: int = 600) -> str:
    command = Propose(subject="CUSTOM", action="deploy", details=V2, deadline_s=deadline_s)
    return str(ask(sim, "alpha", command)["proposal"])


def count(sim: SimFederation, numbers: range) -> None:
    for number in numbers:
        ask(sim, "alpha", Propose(subject="CUSTOM", action="count", details={"n": number}, wait=True))


def vote(sim: SimFederation, name: str, proposal: str, choice: str, reason: str = "") -> None:
    height = sim.node("alpha").context.chain.height
    ask(sim, name, Vote(proposal=proposal, choice=choice, reason=reason))
    sim.world.run_until(lambda: everyone_at(sim, height + 1))


def followed(sim: SimFederation, name: str, since: int = 0) -> list[Any]:
    rows = []
    while (page := ask(sim, name, FollowDecisions(since=since)))["decisions"]:
        rows, since = rows + page["decisions"], page["next"]
    return rows


def told(row: Any) -> list[tuple[str, str, str | None]]:
    return [(one["voter"], one["choice"], one["reason"]) for one in row["votes"]]


def test_older_rules_refuse_custom_actions_in_a_block() -> None:
    sim = federation("alpha", upgraded=False)
    with raises(ProtocolViolation, "custom action requires", "version 7"):
        sim.node("alpha").services.find(Voting).open(Subject.CUSTOM, "deploy", V2, 60, sim.world.now, Outbox())


@pytest.mark.long
def test_each_ballot_shows_its_reason_and_is_proven() -> None:
    sim = federation("alpha", "beta", "gamma")
    proposal = deploy(sim)
    vote(sim, "beta", proposal, "reject", "it is Friday")
    assert told(ask(sim, "gamma", GetProposals())["proposals"][0]) == [("beta", "REJECT", "it is Friday")]
    count(sim, range(10))  # a short proof would skip the first ballot now
    vote(sim, "gamma", proposal, "approve", "tests pass")
    vote(sim, "alpha", proposal, "approve")
    row = ask(sim, "beta", GetDecisions())["decisions"][-1]
    assert (row["status"], row["subject"], row["action"], row["details"]) == ("APPROVED", "CUSTOM", "deploy", V2)
    assert told(row) == [
        ("beta", "REJECT", "it is Friday"),
        ("gamma", "APPROVE", "tests pass"),
        ("alpha", "APPROVE", None),
    ]

    document, genesis = ask(sim, "beta", GetDecisions(proposal=proposal)), sim.node("beta").context.chain.genesis.raw
    for form in (document, portable(document)):
        proven = verify(serialize_decision(form).encode(), genesis).document
        assert [one["reason"] for one in proven["votes"]] == ["it is Friday", "tests pass", None]
    for changed in (json.dumps(document).replace("Friday", "Monday"), json.dumps(document | {"details": {}})):
        with pytest.raises(NotProven, match="its blocks prove"):
            verify(f"{changed}\n".encode(), genesis)


def test_the_search_for_ballots_ends_at_the_first_block() -> None:
    chain = federation("alpha").node("alpha").context.chain
    assert cast_on(chain, b"no such proposal", chain.height) == ([], None)


def test_a_follower_waits_for_the_next_decisions_and_gets_whole_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(decision_feed, "PAGE", 1)
    sim = federation("alpha")
    since = ask(sim, "alpha", FollowDecisions())["next"]
    assert ask(sim, "alpha", FollowDecisions(since=since, wait_s=1)) == {"decisions": [], "next": since}
    expiring = {deploy(sim, deadline_s=5), deploy(sim, deadline_s=5)}
    sim.world.stop(sim["alpha"])
    sim.world.run(10 * SECOND)
    sim.world.start(sim["alpha"])
    page = ask(sim, "alpha", FollowDecisions(since=since, wait_s=3600))
    assert {row["proposal"] for row in page["decisions"]} == expiring
    assert [(row["height"] + 1, row["index"], row["status"]) for row in page["decisions"]] == [
        (page["next"], 0, "EXPIRED"),
        (page["next"], 1, "EXPIRED"),
    ]
    later = deploy(sim, deadline_s=5)
    assert ask(sim, "alpha", FollowDecisions(since=page["next"], wait_s=3600))["decisions"][0]["proposal"] == later


def test_a_follower_never_misses_a_forgotten_decision_silently(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state, "MAX_OUTCOMES", 3)
    sim = federation("alpha")
    count(sim, range(4))
    first = ask(sim, "alpha", GetDecisions())["decisions"][0]["height"] + 1
    assert failed_with(
        refused(sim.world.ask(sim["alpha"], FollowDecisions())), FailureKind.REJECTED, f"height {first} or later"
    )
    assert [row["details"]["n"] for row in followed(sim, "alpha", first)] == [2, 3]


@pytest.mark.long
def test_a_follower_does_not_wait_for_ever_at_a_node_that_has_left() -> None:
    sim = federation("alpha", "beta", "gamma")
    ask(sim, "gamma", Leave())
    rows = ask(sim, "gamma", FollowDecisions())
    assert rows["decisions"][-1]["action"] == "set_protocol_version"
    said = refused(sim.world.ask(sim["gamma"], FollowDecisions(since=rows["next"], wait_s=3600))).message
    assert mentions(said, "decisions", "no longer a member")


@pytest.mark.long
def test_a_follower_resumes_after_a_snapshot_and_a_restart() -> None:
    sim = federation("alpha", "beta", "gamma", "delta")
    count(sim, range(2))
    proposal = deploy(sim)
    vote(sim, "beta", proposal, "approve", "in a block that delta skips")
    since = followed(sim, "delta")[-1]["height"] + 1
    sim.world.stop(sim["delta"])
    count(sim, range(2, 30))
    for _ in range(2):
        sim.world.start(sim["delta"])
        sim.world.run_until(sim.equal, 30 * SECOND)
        assert sim.node("delta").context.chain.first > since
        rows = followed(sim, "delta", since)
        assert [row["details"]["n"] for row in rows] == list(range(2, 30))
        assert (rows[0]["votes"], len(rows[-1]["votes"])) == (None, 3)
        assert told(ask(sim, "delta", GetProposals())["proposals"][0]) == [("beta", "APPROVE", None)]
        sim.world.stop(sim["delta"])
