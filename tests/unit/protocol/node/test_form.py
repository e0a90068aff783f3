"""Pure nodes form a federation, by each way of joining."""

from __future__ import annotations

import pytest

from consensus.genesis import VERSION, Params
from lending.protocol.config import NodeConfig
from mesh.protocol.commands import (
    Admit,
    Failure,
    FailureKind,
    Invite,
    Join,
    MemoryGet,
    MemoryList,
    MemoryPut,
    MemoryRemove,
    Propose,
    Success,
)
from mesh.protocol.core.reachability import in_reach
from mesh.protocol.events import PeerFound
from mesh.protocol.lifecycle import Lifecycle
from mesh.protocol.members.intent import JoinIntent
from mesh.protocol.members.joiner import Joiner
from tests.support.cases import in_soak
from tests.support.governed import refused, result, status
from tests.support.outcomes import failed_with, mentions
from tests.support.small_swarms import CREATORS_RULE, SimFederation, formed
from wire.time import SECOND

NAMES = tuple(f"n{number:02}" for number in range(16))


def values(sim: SimFederation, name: str, key: str) -> object:
    outcome = sim.world.ask(sim[name], MemoryGet(key=key))
    return outcome.result["values"] if isinstance(outcome, Success) else None


def test_three_swarms_form_a_federation_and_share_a_write() -> None:
    sim = formed("alpha", "beta", "gamma")
    outcome = sim.world.ask(sim["beta"], MemoryPut(key="plan", value=b'{"step": 1}'))
    assert isinstance(outcome, Success), outcome
    sim.world.run_until(lambda: all(values(sim, name, "plan") for name in sim.swarms), SECOND)
    assert values(sim, "gamma", "plan") == {"beta": {"step": 1}}


def test_every_member_is_linked_to_every_other() -> None:
    sim = formed("alpha", "beta", "gamma", "delta")
    sim.world.run_until(lambda: all(len(node.context.links.members()) == 3 for node in sim.nodes()), 10 * SECOND)


def test_status_shows_the_federation() -> None:
    sim = formed("alpha", "beta", "gamma")
    seen = status(sim, "gamma")
    assert seen["lifecycle"] == "OPERATIONAL"
    assert seen["height"] == 5  # the creator hands over to itself, then two are admitted and promoted
    assert sorted(member["swarm"] for member in seen["members"]) == ["alpha", "beta", "gamma"]
    assert seen["quorum"]["crash_faults_tolerated"] == 1


def test_any_member_can_invite() -> None:
    sim = SimFederation("alpha", "beta", "gamma")
    sim.form(["alpha", "beta"])
    sim.join("gamma", sim.ticket("beta"))
    sim.settle()
    assert sim.node("alpha").context.chain.member_by_name("gamma") is not None


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("config", "why"),
    [
        pytest.param(CREATORS_RULE, "the federation's creator is unreachable", id="while it governs"),
        pytest.param(NodeConfig(), "1 of 2 voting weight is reachable", id="one of two queens"),
    ],
)
def test_a_join_waits_while_the_creator_is_away_and_says_so(config: NodeConfig, why: str) -> None:
    sim = SimFederation("alpha", "beta", "gamma", config=config)
    sim.form(["alpha", "beta"])
    ticket = sim.ticket("beta")
    sim.world.stop(sim["alpha"])
    sim.join("gamma", ticket)
    sim.world.run(15 * SECOND)
    pending = status(sim, "gamma")["pending_join"]
    assert pending["state"] == "pending"
    assert why in pending["reason"]
    sim.world.start(sim["alpha"])
    sim.settle()


def a_fourth_asks_while_gamma_is_away(version: int = VERSION) -> SimFederation:
    sim = SimFederation("alpha", "beta", "gamma", "delta", version=version)
    sim.form(["alpha", "beta", "gamma"])
    ticket = sim.ticket("alpha")
    sim.world.crash(sim["gamma"])
    sim.world.run(10 * SECOND)
    sim.join("delta", ticket)
    sim.world.run(15 * SECOND)
    return sim


@pytest.mark.long
def test_a_fourth_member_votes_immediately_with_one_of_three_offline() -> None:
    """The new member has no weight until its node is up, so the others keep their quorum."""
    sim = a_fourth_asks_while_gamma_is_away()
    seen = status(sim, "delta")["quorum"]
    assert (seen["weight"], seen["needed"], seen["state"]) == (3, 3, "QUORATE")
    sim.world.start(sim["gamma"])
    sim.settle()
    assert status(sim, "delta")["quorum"]["crash_faults_tolerated"] == 1


@pytest.mark.long
def test_under_version_1_a_fourth_member_waits_while_one_of_three_is_offline() -> None:
    """With a fourth member the quorum becomes two thirds. The two running members could not even give it its vote."""
    sim = a_fourth_asks_while_gamma_is_away(version=1)
    pending = status(sim, "delta")["pending_join"]
    assert pending["state"] == "pending"
    assert mentions(pending["reason"], "one more member", "3 of 3")
    assert "waiting for gamma" in pending["reason"]
    assert status(sim, "alpha")["quorum"]["state"] == "QUORATE"
    sim.world.start(sim["gamma"])
    sim.settle()
    assert status(sim, "delta")["quorum"]["crash_faults_tolerated"] == 1


def test_admitting_a_fourth_member_is_refused_while_one_of_three_is_away() -> None:
    sim = SimFederation("alpha", "beta", "gamma")
    sim.form(["alpha", "beta", "gamma"])
    fourth = Propose(subject="FEDERATION_POLICY", action="admit", details={"certificate": "00"})
    sim.world.crash(sim["gamma"])
    sim.world.run(10 * SECOND)
    outcome = refused(sim.world.ask(sim["alpha"], fourth))
    assert failed_with(outcome, FailureKind.REJECTED, "the proposal", "one more member", "3 of 3")
    sim.world.start(sim["gamma"])
    sim.settle()
    context, gamma = sim.node("alpha").context, sim.node("gamma").context.me.swarm
    sim.world.run_until(lambda: in_reach(context, gamma, sim.world.now))
    assert isinstance(sim.world.ask(sim["alpha"], fourth), Success)


@pytest.mark.long
def test_join_needs_only_a_few_messages_per_member() -> None:
    """A cost per pair of members would leave a growing federation less and less time for other work."""
    sim = SimFederation(*NAMES)
    sim.form(NAMES[:-1])
    sim.world.run(10 * SECOND)
    before = received(sim)
    sim.join(NAMES[-1], sim.ticket(NAMES[0]))
    sim.settle()
    sim.world.run(10 * SECOND)
    assert received(sim) - before < 30 * len(NAMES)


def received(sim: SimFederation) -> int:
    """Count the messages that all nodes have received, except the periodic pings."""
    return sum(
        count
        for node in sim.nodes()
        for name, count in node.context.counters.items()
        if name.startswith("received_") and name not in ("received_ping", "received_pong")
    )


@pytest.mark.long
def test_a_fifth_member_joins_while_one_of_four_is_away() -> None:
    sim = SimFederation("alpha", "beta", "gamma", "delta", "epsilon")
    sim.form(["alpha", "beta", "gamma", "delta"])
    ticket = sim.ticket("beta")
    sim.world.crash(sim["delta"])
    sim.join("epsilon", ticket)
    sim.world.run(15 * SECOND)
    found = sim.node("alpha").context.chain.member_by_name("epsilon")
    assert found is not None
    assert found.weight == 0, "a guest of beta: the two would have two of five votes"
    assert status(sim, "epsilon")["lifecycle"] == "OPERATIONAL"


def test_a_ticket_admits_one_swarm_only() -> None:
    sim = SimFederation("alpha", "beta", "gamma")
    sim.form(["alpha"])
    ticket = sim.ticket("alpha")
    sim.join("beta", ticket)
    sim.settle()
    sim.join("gamma", ticket)
    sim.world.run(5 * SECOND)
    machine = sim["gamma"].machine
    assert isinstance(machine, Joiner)
    assert status(sim, "gamma")["pending_join"]["state"] == "rejected"


def test_a_join_without_a_ticket_is_refused_and_never_shown_as_pending() -> None:
    sim = SimFederation("alpha", "beta")
    sim.form(["alpha"])
    sim.ask_to_join("beta")
    seen = [status(sim, "beta")["pending_join"]]
    while seen[-1]["state"] != "rejected":
        assert len(seen) < 5_000
        sim.world.run(SECOND // 1_000)
        seen.append(status(sim, "beta")["pending_join"])
    assert "pending" not in [one["state"] for one in seen]
    assert "requires a ticket" in seen[-1]["reason"]


def test_an_expired_ticket_is_refused_by_the_federation() -> None:
    sim = SimFederation("alpha", "beta")
    sim.form(["alpha"])
    ticket = result(sim.world.ask(sim["alpha"], Invite(expires_s=1)))["ticket"]
    sim.world.run(2 * SECOND)
    sim.join("beta", ticket)
    sim.world.run(5 * SECOND)
    assert status(sim, "beta")["pending_join"]["state"] == "rejected"


@pytest.mark.matrix
@pytest.mark.parametrize("config", [CREATORS_RULE, NodeConfig()], ids=["the creator's", "the queens'"])
def test_under_the_vote_policy_the_operator_admits(config: NodeConfig) -> None:
    sim = SimFederation("alpha", "beta", params=Params(admission="vote"), config=config)
    sim.form(["alpha"])
    sim.ask_to_join("beta")
    sim.world.run_until(lambda: bool(status(sim, "alpha")["pending_joins"]), 10 * SECOND)
    failure = refused(sim.world.ask(sim["alpha"], Admit(swarm="nobody")))
    assert "beta" in failure.message
    admitted = result(sim.world.ask(sim["alpha"], Admit(swarm="beta")))
    assert admitted["state"] == "admitted"
    assert status(sim, "alpha")["pending_joins"] == []
    sim.settle()


@pytest.mark.long
def test_under_the_vote_policy_a_majority_of_the_operators_admits() -> None:
    sim = SimFederation("alpha", "beta", "gamma", params=Params(admission="vote"))
    sim.form(["alpha"])
    for name, operators in (("beta", ["alpha"]), ("gamma", ["alpha", "beta"])):
        sim.ask_to_join(name)
        for operator in operators:
            asks = [{"swarm": name}]
            sim.world.run_until(lambda who=operator, asks=asks: status(sim, who)["pending_joins"] == asks)  # type: ignore[misc]
        states = [sim.world.ask(sim[operator], Admit(swarm=name)) for operator in operators]
        assert [one.result["state"] for one in states if isinstance(one, Success)] == (
            ["admitted"] if name == "beta" else ["approved", "approved"]
        )
        sim.settle()


def test_an_admission_with_an_invalid_certificate_is_not_listed_as_pending() -> None:
    sim = formed("alpha")
    details = {"certificate": "00"}
    command = Propose(subject="FEDERATION_POLICY", action="admit", details=details, deadline_s=3600)
    assert isinstance(sim.world.ask(sim["alpha"], command), Success)
    assert status(sim, "alpha")["pending_joins"] == []


def test_the_open_policy_admits_any_applicant() -> None:
    sim = SimFederation("alpha", "beta", params=Params(admission="open"))
    sim.form(["alpha"])
    sim.swarms["beta"].intent = JoinIntent(lan=True)
    sim.world.start(sim["beta"])
    found = PeerFound(
        source="mdns",
        peer=sim["alpha"].peer,
        addresses=(sim["alpha"].address,),
        attributes={"zm.fed": sim.node("alpha").context.federation.hex()},
    )
    sim.world.deliver(sim["beta"], found)
    sim.settle()


def test_a_running_node_without_a_federation_takes_a_ticket() -> None:
    sim = SimFederation("alpha", "beta")
    sim.form(["alpha"])
    ticket = sim.ticket("alpha")
    sim.world.start(sim["beta"])
    failure = refused(sim.world.ask(sim["beta"], MemoryPut(key="k", value=b"1")))
    assert failure.kind is FailureKind.NOT_MEMBER
    for wrong in (Join(), Join(ticket="zm1nonsense"), Join(peer="/ip4/1.2.3.4/tcp/1")):
        outcome = sim.world.ask(sim["beta"], wrong)
        assert isinstance(outcome, Failure), wrong
    assert isinstance(sim.world.ask(sim["beta"], Join(ticket=ticket)), Success)
    sim.settle()
    again = refused(sim.world.ask(sim["beta"], Join(ticket=ticket)))
    assert "already" in again.message


def test_members_of_another_federation_are_ignored() -> None:
    ours, theirs = SimFederation("alpha", "beta"), SimFederation("alpha", "beta", seed=2)
    ours.form()
    stranger = theirs["alpha"]
    stranger.name, stranger.address = "stranger", "/ip4/10.0.9.9/tcp/4150"
    ours.world.add(stranger)
    ours.world.start(stranger)
    found = PeerFound(source="bootstrap", peer=stranger.peer, addresses=(stranger.address,))
    ours.world.deliver(ours["beta"], found)
    ours.world.run(20 * SECOND)
    assert ours.settled
    assert stranger.peer not in ours.world.links.of(ours["beta"])
    assert not ours.node("beta").context.counters["offence_federation"]


def test_memory_is_listed_replaced_and_removed() -> None:
    sim = formed("alpha", "beta")
    for value in (b"1", b"2"):
        assert isinstance(sim.world.ask(sim["alpha"], MemoryPut(key="a/x", value=value)), Success)
    sim.world.ask(sim["alpha"], MemoryPut(key="b/y", value=b'"text"'))
    sim.world.ask(sim["beta"], MemoryPut(key="a/z", value=b"[]", replicated=True))
    sim.world.run(SECOND)
    listed = result(sim.world.ask(sim["beta"], MemoryList(prefix="a/")))
    assert listed["keys"] == {"alpha": ["a/x"], "beta": ["a/z"]}
    one = result(sim.world.ask(sim["beta"], MemoryGet(key="a/x", swarm="alpha")))
    assert one["value"] == 2
    assert isinstance(sim.world.ask(sim["alpha"], MemoryRemove(key="a/x")), Success)
    sim.world.run(SECOND)
    assert values(sim, "beta", "a/x") is None
    for wrong in (
        MemoryRemove(key="a/x"),
        MemoryGet(key="a/x", swarm="alpha"),
        MemoryGet(key="a/x", swarm="nobody"),
        MemoryPut(key="", value=b"1"),
        MemoryPut(key="k", value=b"not json"),
        MemoryPut(key="k", value=b"NaN"),
        MemoryPut(key="k", value=b"[1e999]"),
        MemoryPut(key="k" * 129, value=b"1"),
        MemoryPut(key="k", value=b'"' + b"x" * 20_000 + b'"'),
        MemoryPut(key="k", value=b"[" * 401 + b"]" * 401),
        MemoryPut(key="k", value=b"[" * 4000 + b"]" * 4000),
    ):
        assert isinstance(sim.world.ask(sim["alpha"], wrong), Failure), wrong


def test_a_replicated_write_waits_for_others_and_says_when_they_are_away() -> None:
    sim = formed("alpha", "beta", "gamma")
    done = result(sim.world.ask(sim["alpha"], MemoryPut(key="k", value=b"1", replicated=True)))
    assert done["replicated"] is True
    sim.world.partition([sim["alpha"]], [sim["beta"], sim["gamma"]])
    alone = refused(sim.world.ask(sim["alpha"], MemoryPut(key="k", value=b"2", replicated=True)))
    assert alone.kind is FailureKind.NO_QUORUM


@pytest.mark.long
@pytest.mark.parametrize("seed", [*range(3), *in_soak(*range(3, 8))])
def test_an_operational_node_is_a_member_on_its_own_chain(seed: int) -> None:
    """An operational node must find itself on its chain, or it would refuse commands. The risk is a chain with one
    member, which gives the node no peer to wait for.
    """
    sim = SimFederation("alpha", "beta", "gamma", "delta", seed=seed)
    sim.world.start(sim["alpha"])
    for name in ("beta", "gamma", "delta"):
        sim.join(name, sim.ticket("alpha"))

    def all_ready() -> bool:
        ready = [node for node in sim.nodes() if node.lifecycle is Lifecycle.OPERATIONAL]
        assert all(node.context.chain.member(node.context.me.swarm) for node in ready)
        return len(ready) == len(sim.swarms)

    sim.world.run_until(all_ready)
