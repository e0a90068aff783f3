"""The chain moves one vote at a time, and expires only non-voting members that joined with the fleet secret."""

from __future__ import annotations

import pytest

from consensus import snapshot
from consensus.blocks import join_tx
from consensus.governance.autopilot import (
    EXPIRE_WORKERS,
    READMIT_WORKERS,
    REPLACE_VOTER,
    RESTORE_MAJORITY,
    voters_digest,
)
from consensus.governance.state import AUTOPILOT
from consensus.membership import FleetState, MemberState
from consensus.tickets import fleet_ticket_id, seal_join
from tests.support.chain_builder import CREATOR, swarm
from tests.support.replica_group import ballot_tx, proposal_tx
from tests.unit.consensus.test_invitations import Queens
from wire.errors import ProtocolViolation
from wire.ids import sha256
from wire.keys import SigningKey


def hexed(*names: str) -> list[str]:
    return [swarm(name).hex() for name in names]


class Fleet(Queens):
    def __init__(self, size: int, version: int = AUTOPILOT) -> None:
        super().__init__(size, version)

    def join_by_secret(self, name: str, inviter: str = CREATOR) -> None:
        seed = sha256(name.encode())
        ticket_id = fleet_ticket_id(SigningKey(seed).public)
        ticket = self.builder.ticket(inviter, no_vote=True, seed=seed, ticket_id=ticket_id)
        certificate = self.builder.certificate(name)
        self.order(join_tx(ticket.grant, certificate, seal_join(ticket, certificate)))
        self.names = [*self.names, name]

    def replacement(self, old: str | None, new: str) -> dict[str, object]:
        voters = voters_digest(self.chain.state.membership)
        return {"old": old and swarm(old).hex(), "new": swarm(new).hex(), "voters": voters}

    def voters(self) -> set[str]:
        return {self.chain.member(voter.swarm).name for voter in self.chain.validators().validators}

    def was_void(self) -> bool:
        return bool(list(self.chain.standing.outcomes.values())[-1].void)

    def fleet_state(self, name: str) -> FleetState:
        return self.chain.state.membership.everyone[swarm(name)].fleet


@pytest.mark.parametrize(("size", "rule", "liars"), [(3, "majority", 0), (4, "two-thirds", 1)])
def test_a_vote_moves_in_one_block_and_keeps_the_fault_tolerance(size: int, rule: str, liars: int) -> None:
    fleet = Fleet(size)
    fleet.join_by_secret("spare")
    before = fleet.voters()
    fleet.decide(REPLACE_VOTER, **fleet.replacement("beta", "spare"))
    assert fleet.voters() == before - {"beta"} | {"spare"}
    voters = fleet.chain.validators()
    assert (voters.rule.name, voters.crashes_tolerated, voters.liars_tolerated) == (rule, 1, liars)
    assert fleet.chain.member(swarm("beta")).no_vote


def test_only_one_of_two_concurrent_replacements_takes_effect() -> None:
    fleet = Fleet(3)
    for name in "one", "two":
        fleet.join_by_secret(name)
    federation, txs = fleet.chain.federation_id, []
    for number, (old, new) in enumerate([("beta", "one"), ("gamma", "two")], start=10):
        details = fleet.replacement(old, new)
        tx, raw = proposal_tx(federation, CREATOR, number, fleet.builder.now_ms, REPLACE_VOTER, **details)
        txs += [tx, *(ballot_tx(federation, name, number, raw) for name in ("alpha", "beta"))]
    fleet.order(*txs)
    assert len(fleet.voters() & {"one", "two"}) == 1
    assert fleet.was_void()


def test_a_vacancy_is_filled_and_invalid_replacements_are_void() -> None:
    fleet = Fleet(2)
    for name in "one", "two":
        fleet.join_by_secret(name)
    for old, new in [("two", "one"), ("nobody", "one"), ("alpha", "beta"), ("alpha", "nobody")]:
        fleet.decide(REPLACE_VOTER, **fleet.replacement(old, new))
        assert (fleet.was_void(), fleet.voters()) == (True, {"alpha", "beta"})
    fleet.decide(REPLACE_VOTER, **fleet.replacement(None, "one"))
    assert fleet.voters() == {"alpha", "beta", "one"}


def test_only_workers_that_joined_with_the_secret_expire_and_return() -> None:
    fleet = Fleet(3)
    fleet.join_by_secret("worker", "beta")
    assert [fleet.fleet_state(name) for name in ("alpha", "beta")] == [FleetState.NONE] * 2
    fleet.join_by_secret("other")
    assert fleet.fleet_state("alpha") is FleetState.MACHINE
    fleet.decide("admit", certificate=fleet.builder.certificate("late").hex(), no_vote=True, fleet=True)
    fleet.join_without_vote("laptop")
    fleet.order(fleet.builder.leave("other"))
    everyone = hexed("alpha", "worker", "late", "laptop", "other", "nobody")
    for action, names in (EXPIRE_WORKERS, {"laptop"}), (READMIT_WORKERS, {"laptop", "worker", "late"}):
        fleet.decide(action, swarms=everyone)
        assert {member.name for member in fleet.chain.members()} == {"alpha", "beta", "gamma"} | names
        restored, _ = snapshot.decode(snapshot.encode(fleet.chain.state, whole=True), fleet.chain.genesis, 0)
        assert restored.membership == fleet.chain.state.membership
        fleet.decide(action, swarms=everyone)
        assert fleet.was_void()
    assert fleet.chain.member(swarm("worker")).state is MemberState.LEARNER
    assert fleet.chain.member(swarm("worker")).no_vote


def test_an_expired_worker_cannot_return_if_its_name_was_taken() -> None:
    fleet = Fleet(3)
    fleet.join_by_secret("worker")
    fleet.decide(EXPIRE_WORKERS, swarms=hexed("worker"))
    fleet.decide("admit", certificate=fleet.builder.certificate("other", name="worker").hex(), no_vote=True)
    fleet.decide(READMIT_WORKERS, swarms=hexed("worker"))
    assert fleet.was_void()


@pytest.mark.parametrize("details", [{"swarm": "worker"}, {"swarm": "beta", "with_invited": True}])
def test_an_expired_worker_can_be_expelled_and_then_cannot_return(details: dict[str, object]) -> None:
    fleet = Fleet(3)
    fleet.join_by_secret("worker", "beta")
    fleet.decide(EXPIRE_WORKERS, swarms=hexed("worker"))
    fleet.decide("expel", **details | {"swarm": swarm(details["swarm"]).hex(), "reason": ""})
    fleet.decide(READMIT_WORKERS, swarms=hexed("worker"))
    assert (fleet.was_void(), fleet.chain.member_state(swarm("worker"))) == (True, MemberState.EXPELLED)


@pytest.mark.parametrize(("quorum", "rule"), [("auto", "majority"), ("byzantine", "two-thirds")])
def test_restoring_the_majority_rule_never_undoes_a_decision_for_byzantine_tolerance(quorum: str, rule: str) -> None:
    fleet = Fleet(4)
    fleet.decide("set_parameter", name="quorum", value=quorum)
    fleet.order(fleet.builder.leave("gamma"))
    fleet.decide(RESTORE_MAJORITY, voters=voters_digest(fleet.chain.state.membership))
    assert (fleet.chain.validators().rule.name, fleet.chain.standing.params.quorum) == (rule, quorum)


def test_older_rules_have_no_autopilot() -> None:
    fleet = Fleet(3, AUTOPILOT - 1)
    fleet.join_by_secret("worker")
    assert fleet.fleet_state("worker") is FleetState.NONE
    with pytest.raises(ProtocolViolation, match="rules version 8"):
        fleet.decide(EXPIRE_WORKERS, swarms=hexed("worker"))
    with pytest.raises(ProtocolViolation, match="rules version 8"):
        fleet.decide("admit", certificate=fleet.builder.certificate("late").hex(), fleet=True)
