"""Join requests from non-members have a bounded cost, and a member does not submit invalid ones."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from consensus.genesis import Params
from consensus.governance.state import MAX_OPEN_OF_ONE
from consensus.tickets import parse_ticket
from mesh.protocol.commands import Admit, GetStatus, Invite, MemoryPut, Propose, Vote
from mesh.protocol.members.queens_rule import MOST_OPEN
from tests.support.governed import URGENT, decisions, proposals, propose, refused, result, sim_of, status
from tests.support.outcomes import failed_with, mentions
from tests.support.small_swarms import SimFederation, formed
from wire.errors import FailureKind
from wire.time import SECOND

STRANGERS = [f"stranger{number}" for number in range(MAX_OPEN_OF_ONE + 2)]


def ask_in(sim: SimFederation, *names: str, ticket: str | None = None) -> None:
    """Start these swarms, and let each ask alpha for admission, with `ticket` if it is given."""
    for name in names:
        if ticket is None:
            sim.ask_to_join(name)
        else:
            sim.join(name, ticket)
    sim.world.run(10 * SECOND)


def pending(sim: SimFederation, name: str) -> dict[str, str]:
    """Return the `pending_join` field of a joiner's status."""
    found: Any = result(sim.world.ask(sim[name], GetStatus()))["pending_join"]
    return dict(found)


@pytest.mark.long
def test_join_requests_of_non_members_do_not_use_up_a_members_proposals() -> None:
    sim = SimFederation("alpha", *STRANGERS, params=Params(admission="vote"))
    sim.form(["alpha"])
    ask_in(sim, *STRANGERS)
    opened = proposals(sim, "alpha")
    assert len(opened) == MOST_OPEN
    command = Propose(subject="PRIORITY_CHANGE", action="set_priority", details=URGENT)
    for _ in range(MAX_OPEN_OF_ONE - MOST_OPEN):
        result(sim.world.ask(sim["alpha"], command))
    for proposal in opened:
        result(sim.world.ask(sim["alpha"], Vote(proposal=proposal, choice="reject")))
    sim.world.run(40 * SECOND)
    later = [one for one in proposals(sim, "alpha") if one not in opened]
    assert len([one for one in decisions(sim, "alpha") if one == (one[0], "REJECTED")]) == MOST_OPEN
    assert len(later) >= MOST_OPEN, "whoever was decided about makes room"


def test_ticket_opens_only_one_admission() -> None:
    sim = SimFederation("alpha", *STRANGERS[:3], params=Params(max_unvouched_per_inviter=0))
    sim.form(["alpha"])
    node = sim.node("alpha")
    ticket = sim.ticket("alpha")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("consensus.invitations.MAX_WITHOUT_VOTE", 0)
        ask_in(sim, *STRANGERS[:3], ticket=ticket)
        assert len(node.context.chain.standing.open) == 1
        told = sorted(pending(sim, name)["state"] for name in STRANGERS[:3])
    assert told == ["pending", "rejected", "rejected"]


def heavy(sim: SimFederation, name: str) -> None:
    """Give this swarm a certificate that claims more weight than the others have."""
    swarm, federation = sim.swarms[name], sim.node("alpha").context.federation
    swarm.certificates[federation, 1] = swarm.certificate(federation, 10**10, weight=1_000_000)


def test_under_version_1_a_joiner_that_claims_extra_weight_is_refused_and_status_warns() -> None:
    sim = SimFederation("alpha", "eve", version=1, config=sim_of(1).config)
    sim.form(["alpha"])
    heavy(sim, "eve")
    ask_in(sim, "eve", ticket=sim.ticket("alpha"))
    answer = pending(sim, "eve")
    assert answer["state"] == "rejected"
    assert mentions(answer["reason"], "weight must be 1,", "1000000")
    (warning,) = result(sim.world.ask(sim["alpha"], GetStatus()))["warnings"]
    assert "stolen ticket" in warning
    assert "`zenmesh federation upgrade`" in warning
    result(propose(sim, "alpha", "set_protocol_version", version=2))
    assert result(sim.world.ask(sim["alpha"], GetStatus()))["warnings"] == []


def test_a_node_that_does_not_know_the_rules_is_told_so_and_uses_up_no_ticket() -> None:
    sim = SimFederation("alpha", "beta")
    sim.form(["alpha"])
    ticket = sim.ticket("alpha")
    now = sim.config
    sim.config = replace(now, rules=1)
    ask_in(sim, "beta", ticket=ticket)
    told = pending(sim, "beta")
    assert (told["state"], mentions(told["reason"], "up to version 1", "newer version")) == ("rejected", True)
    sim.world.stop(sim["beta"])
    sim.config = now
    sim.world.start(sim["beta"])
    sim.settle()


def test_a_ticket_states_whether_it_grants_a_vote_immediately() -> None:
    sim = SimFederation("alpha", "beta", params=Params(max_unvouched_per_inviter=1))
    sim.form(["alpha"])
    first = result(sim.world.ask(sim["alpha"], Invite()))
    assert (first["votes"], first["note"]) == (True, None)
    ask_in(sim, "beta", ticket=str(first["ticket"]))
    second = result(sim.world.ask(sim["alpha"], Invite()))
    assert second["votes"] is False
    assert mentions(second["note"], "cannot vote", "alpha", "invited 1 voting", "`zenmesh federation admit NAME`")


@pytest.mark.long
def test_guest_participates_and_can_be_granted_a_vote() -> None:
    sim = formed("alpha", "beta", "gamma", "delta", "eve", params=Params())
    (guest,) = [row["swarm"] for row in status(sim, "alpha")["without_vote"]]
    voters = [name for name in sim.swarms if name != guest]
    result(sim.world.ask(sim[guest], MemoryPut(key="plan", value=b"1", replicated=True)))
    sim.world.run(5 * SECOND)
    refusal = refused(propose(sim, guest, "set_priority"))
    assert failed_with(refusal, FailureKind.REJECTED, f"{guest} has no vote", "alpha", "invited 3 voting")
    assert f"`zenmesh federation admit {guest}`" in refusal.message
    for name in voters[:2]:
        assert result(sim.world.ask(sim[name], Admit(swarm=guest)))["state"] == "approved"
        sim.world.run(SECOND)
    assert status(sim, voters[2])["pending_joins"] == [{"swarm": guest}]
    result(sim.world.ask(sim[voters[2]], Admit(swarm=guest)))
    sim.world.run_until(lambda: status(sim, guest)["consensus"]["voting"])
    assert status(sim, "alpha")["without_vote"] == []


def test_a_ticket_names_members_that_its_inviter_has_reached() -> None:
    sim = sim_of(3)
    addresses = {name: f"{sim[name].address}/p2p/{sim[name].peer}" for name in sim.swarms}
    mixed = False
    for name in sim.swarms:
        links = sim.node(name).context.links.members()
        mixed |= len({link.inbound for link in links}) == 2
        reached = [addresses[sim.node(name).context.name_of_peer(link.peer)] for link in links if not link.inbound]
        told = parse_ticket(result(sim.world.ask(sim[name], Invite()))["ticket"]).addresses
        assert told == (*reached, addresses[name])
    assert mixed, "one of them has reached a member, and was reached by another"
