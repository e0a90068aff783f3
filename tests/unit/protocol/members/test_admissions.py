"""What strangers may cost those whom they ask, and whom a member does not hand in."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from consensus.genesis import Params
from consensus.governance.state import MAX_OPEN_OF_ONE
from consensus.tickets import parse_ticket
from mesh.protocol.commands import Admit, GetStatus, Invite, MemoryPut, Propose, Vote
from mesh.protocol.members.intent import JoinIntent
from mesh.protocol.members.queens_rule import MOST_OPEN
from tests.support.governed import URGENT, decisions, proposals, propose, refused, result, status, town_of
from tests.support.small_swarms import Town
from wire.time import SECOND

STRANGERS = [f"stranger{number}" for number in range(MAX_OPEN_OF_ONE + 2)]


def ask_in(town: Town, *names: str, ticket: str | None = None) -> None:
    """These ask alpha to be admitted, with a ticket or without."""
    for name in names:
        if ticket is None:
            town.swarms[name].intent = JoinIntent(peer=f"{town['alpha'].address}/p2p/{town['alpha'].peer}")
        else:
            town.swarms[name].intent = JoinIntent(ticket=parse_ticket(ticket))
        town.world.start(town[name])
    town.world.run(10 * SECOND)


def pending(town: Town, name: str) -> dict[str, str]:
    """What a joiner is told."""
    found: Any = result(town.world.ask(town[name], GetStatus()))["pending_join"]
    return dict(found)


def test_strangers_take_away_nobodys_right_to_propose() -> None:
    town = Town("alpha", *STRANGERS, params=Params(admission="vote"))
    town.form(["alpha"])
    ask_in(town, *STRANGERS)
    opened = proposals(town, "alpha")
    assert len(opened) == MOST_OPEN
    command = Propose(subject="PRIORITY_CHANGE", action="set_priority", details=URGENT)
    for _ in range(MAX_OPEN_OF_ONE - MOST_OPEN):
        result(town.world.ask(town["alpha"], command))
    for proposal in opened:
        result(town.world.ask(town["alpha"], Vote(proposal=proposal, choice="reject")))
    town.world.run(40 * SECOND)
    later = [one for one in proposals(town, "alpha") if one not in opened]
    assert len([one for one in decisions(town, "alpha") if one == (one[0], "REJECTED")]) == MOST_OPEN
    assert len(later) >= MOST_OPEN, "whoever was decided about makes room"


def test_a_ticket_opens_one_admission() -> None:
    town = Town("alpha", *STRANGERS[:3], params=Params(max_unvouched_per_inviter=0))
    town.form(["alpha"])
    node = town.node("alpha")
    ticket = town.ticket("alpha")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("consensus.invitations.MAX_WITHOUT_VOTE", 0)
        ask_in(town, *STRANGERS[:3], ticket=ticket)
        assert len(node.context.chain.standing.open) == 1
        told = sorted(pending(town, name)["state"] for name in STRANGERS[:3])
    assert told == ["pending", "rejected", "rejected"]


def heavy(town: Town, name: str) -> None:
    """The certificate of this swarm claims more than others weigh."""
    swarm, federation = town.swarms[name], town.node("alpha").context.federation
    swarm.certificates[federation, 1] = swarm.certificate(federation, 10**10, weight=1_000_000)


def test_by_the_first_rules_nobody_is_handed_in_who_claims_more_weight_and_queens_warn() -> None:
    town = Town("alpha", "eve", version=1, config=town_of(1).config)
    town.form(["alpha"])
    heavy(town, "eve")
    ask_in(town, "eve", ticket=town.ticket("alpha"))
    assert pending(town, "eve") == {
        "state": "rejected",
        "reason": "a new member weighs 1, and this certificate claims 1000000: make another one",
    }
    (warning,) = result(town.world.ask(town["alpha"], GetStatus()))["warnings"]
    assert "one ticket in wrong hands may take over" in warning
    assert "--action set_protocol_version --details '{\"version\": 2}'" in warning
    result(propose(town, "alpha", "set_protocol_version", version=2))
    assert result(town.world.ask(town["alpha"], GetStatus()))["warnings"] == []


def test_whoever_does_not_know_the_rules_is_told_so_and_uses_up_no_ticket() -> None:
    town = Town("alpha", "beta")
    town.form(["alpha"])
    ticket = town.ticket("alpha")
    now = town.config
    town.config = replace(now, rules=1)
    ask_in(town, "beta", ticket=ticket)
    told = pending(town, "beta")
    assert (told["state"], "knows versions up to 1: install a newer zenmesh" in told["reason"]) == ("rejected", True)
    town.world.stop(town["beta"])
    town.config = now
    town.world.start(town["beta"])
    town.settle()


def test_a_ticket_says_whether_it_gives_a_vote_at_once() -> None:
    town = Town("alpha", "beta", params=Params(max_unvouched_per_inviter=1))
    town.form(["alpha"])
    first = result(town.world.ask(town["alpha"], Invite()))
    assert (first["votes"], first["note"]) == (True, None)
    ask_in(town, "beta", ticket=str(first["ticket"]))
    second = result(town.world.ask(town["alpha"], Invite()))
    assert second["votes"] is False
    assert (
        "the new swarm takes part at once, without a vote: alpha has brought in 1 members that vote" in second["note"]
    )


def test_a_guest_takes_part_and_the_others_give_it_its_vote() -> None:
    town = Town("alpha", "beta", "gamma", "delta", "eve", params=Params())
    town.form()
    (guest,) = [row["swarm"] for row in status(town, "alpha")["without_vote"]]
    voters = [name for name in town.swarms if name != guest]
    result(town.world.ask(town[guest], MemoryPut(key="plan", value=b"1", replicated=True)))
    town.world.run(5 * SECOND)
    refusal = refused(propose(town, guest, "set_priority"))
    assert f"{guest} has no vote yet: alpha has brought in 3 members that vote" in refusal.message
    assert f"`zenmesh federation admit {guest}`" in refusal.message
    for name in voters[:2]:
        assert result(town.world.ask(town[name], Admit(swarm=guest)))["state"] == "approved"
        town.world.run(SECOND)
    assert status(town, voters[2])["pending_joins"] == [{"swarm": guest}]
    result(town.world.ask(town[voters[2]], Admit(swarm=guest)))
    town.world.run_until(lambda: status(town, guest)["consensus"]["voting"])
    assert status(town, "alpha")["without_vote"] == []


def test_a_ticket_names_members_that_its_inviter_has_reached() -> None:
    town = town_of(3)
    addresses = {name: f"{town[name].address}/p2p/{town[name].peer}" for name in town.swarms}
    mixed = False
    for name in town.swarms:
        links = town.node(name).context.links.members()
        mixed |= len({link.inbound for link in links}) == 2
        reached = [addresses[town.node(name).context.name_of_peer(link.peer)] for link in links if not link.inbound]
        told = parse_ticket(result(town.world.ask(town[name], Invite()))["ticket"]).addresses
        assert told == (*reached, addresses[name])
    assert mixed, "one of them has reached a member, and was reached by another"
