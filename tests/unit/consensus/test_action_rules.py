"""Actions: the conditions for proposing each, its effect once approved, and why it may have none."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from consensus import snapshot
from consensus.governance.actions import ACTIONS, ActionContext, check_details, encode_details, read_details
from consensus.governance.proposals import Subject
from consensus.governance.state import Outcome, Policy
from consensus.governance.tally import Status
from consensus.membership import MemberState
from consensus.quorum import QuorumName, QuorumSetting
from consensus.validators import ValidatorSet
from tests.support.chain_builder import CREATED_MS, peer, swarm
from tests.support.outcomes import raises
from tests.support.replica_group import ballot_tx, proposal_tx
from tests.support.replica_harness import ReplicaHarness
from wire import cbor, keys
from wire.errors import DecodeError, ProtocolViolation, Stale, UsageError
from wire.ids import sha256

POLICY = "FEDERATION_POLICY"
ALL = ("alpha", "beta", "gamma", "delta")
LEND = {"agent_type": "coder", "count": 3, "duration_ms": 1000}


class Queens:
    """Four queens that approve every proposal."""

    def __init__(self) -> None:
        self.harness = ReplicaHarness()
        self.number = 0

    def decide(self, action: str, voters: tuple[str, ...] = ALL, **details: object) -> Outcome:
        """Propose and vote in one block."""
        harness = self.harness
        harness.wall_ms += 1_000
        self.number += 1
        tx, raw = proposal_tx(harness.federation, voters[0], self.number, harness.wall_ms, action, **details)
        ballots = [ballot_tx(harness.federation, name, self.number, raw) for name in voters]
        harness.append(tx, *ballots)
        outcome = harness.chain.standing.outcomes[sha256(b"proposal %d" % self.number)[:16]]
        assert outcome.status is Status.APPROVED
        return outcome

    def voters(self) -> ValidatorSet:
        return self.harness.chain.validators()


@pytest.fixture
def fed() -> Queens:
    return Queens()


def hexed(name: str) -> str:
    return swarm(name).hex()


def test_an_approved_allocation_becomes_a_directive(fed: Queens) -> None:
    outcome = fed.decide("allocate_agents", lender=hexed("beta"), borrower=hexed("gamma"), **LEND)
    directive = fed.harness.chain.standing.directives[outcome.proposal.id]
    assert (directive.action, directive.time_ms, outcome.void) == ("AllocateAgents", outcome.time_ms, "")
    told = cbor.decode(directive.details)
    assert told == {**LEND, "lender": hexed("beta"), "borrower": hexed("gamma"), "priority": "normal"}


def test_a_pre_emption_is_a_directive(fed: Queens) -> None:
    outcome = fed.decide("preempt_lease", lease="ab" * 16, reason="needed elsewhere")
    directive = fed.harness.chain.standing.directives[outcome.proposal.id]
    assert (directive.action, cbor.decode(directive.details)) == (
        "PreemptLease",
        {"lease": "ab" * 16, "reason": "needed elsewhere"},
    )


def test_priority_applies_until_another_is_decided(fed: Queens) -> None:
    for priority in ("critical", "low"):
        fed.decide("set_priority", kind="task", target="t1", priority=priority)
        assert fed.harness.chain.standing.priorities == {("task", "t1"): priority}


def test_an_approved_admission_adds_a_learner_with_its_inviter(fed: Queens) -> None:
    certificate = fed.harness.builder.certificate("eve").hex()
    assert fed.decide("admit", certificate=certificate, inviter=hexed("beta")).void == ""
    eve = fed.harness.member("eve")
    assert (eve.state, eve.inviter) == (MemberState.LEARNER, swarm("beta"))


def test_expelled_member_loses_its_membership_and_weight(fed: Queens) -> None:
    """The three remaining queens decide, and their weight is the total."""
    outcome = fed.decide("expel", ALL[:3], swarm=hexed("delta"), reason="lies")
    assert (outcome.tally.approve, outcome.tally.total) == (3, 3)
    assert fed.harness.chain.member(swarm("delta")) is None
    assert fed.harness.chain.state.membership.everyone[swarm("delta")].state is MemberState.EXPELLED


def test_a_member_that_was_expelled_is_reinstated_as_a_learner(fed: Queens) -> None:
    fed.decide("expel", ALL[:3], swarm=hexed("delta"), reason="lies")
    assert fed.decide("reinstate", ALL[:3], swarm=hexed("delta"), reason="it was mended").void == ""
    delta = fed.harness.member("delta")
    assert (delta.state, delta.weight) == (MemberState.LEARNER, 0)
    fed.harness.append(fed.harness.writer().promote("delta"))
    assert len(fed.voters()) == 4


COMES = {
    "a ticket": lambda fed: fed.harness.writer().join("delta", "beta", term=2),
    "the door that is open": lambda fed: fed.harness.writer().approve("delta", term=2),
    "its old term": lambda fed: fed.harness.writer().join("delta", "beta"),
}


@pytest.mark.parametrize("way", COMES)
def test_expelled_member_can_return_only_by_reinstatement(fed: Queens, way: str) -> None:
    fed.decide("expel", ALL[:3], swarm=hexed("delta"), reason="lies")
    with raises(Stale, "was expelled", "`zenmesh federation reinstate`"):
        fed.harness.check(COMES[way](fed))


def test_an_expelled_member_cannot_be_admitted_but_may_begin_a_term_once_reinstated(fed: Queens) -> None:
    fed.decide("expel", ALL[:3], swarm=hexed("delta"), reason="lies")
    certificate = fed.harness.builder.certificate("delta", 2).hex()
    admitted = fed.decide("admit", ALL[:3], certificate=certificate)
    assert "was expelled" in admitted.void
    fed.decide("reinstate", ALL[:3], swarm=hexed("delta"), reason="it was mended")
    fed.harness.append(fed.harness.builder.bump("delta", 2))
    delta = fed.harness.member("delta")
    assert (delta.state, delta.term) == (MemberState.LEARNER, 2)


def test_a_quarantined_member_can_neither_leave_nor_join_again(fed: Queens) -> None:
    state = fed.harness.chain.state
    quarantined = state.membership.put(swarm("delta"), MemberState.QUARANTINED).weighed()
    fed.harness.chain.state = type(state)(quarantined, state.standing, state.epoch)
    with pytest.raises(Stale, match="quarantined swarm cannot leave"):
        fed.harness.check(fed.harness.builder.leave("delta"))
    with pytest.raises(Stale, match="a member already"):
        fed.harness.check(fed.harness.writer().join("delta", "beta", term=2))


@pytest.mark.parametrize(
    ("state", "may"),
    [
        (state, state in (MemberState.SUSPENDED, MemberState.QUARANTINED, MemberState.EXPELLED))
        for state in MemberState
    ],
)
def test_which_members_can_be_reinstated(fed: Queens, state: MemberState, may: bool) -> None:
    harness = fed.harness
    scene = ActionContext(
        membership=harness.chain.state.membership.put(swarm("delta"), state),
        standing=harness.chain.standing,
        proposal=bytes(16),
        time_ms=harness.wall_ms,
        federation=harness.federation,
        creator=swarm("alpha"),
        verify=keys.verify,
    )
    row = ACTIONS["reinstate"]
    details = check_details(row.subject, "reinstate", {"swarm": hexed("delta"), "reason": ""})
    if may:
        assert row.effect(scene, details)[0].everyone[swarm("delta")].state is MemberState.LEARNER
        return
    with raises(ProtocolViolation, "only a member", "is reinstated"):
        row.effect(scene, details)


def test_decided_weight_is_subject_to_the_cap(fed: Queens) -> None:
    for name in ALL[:3]:
        fed.decide("set_weight", swarm=hexed(name), weight=2)
    fed.decide("set_weight", swarm=hexed("delta"), weight=9)
    weights = {name: validator.weight for name in ALL if (validator := fed.voters().validator(swarm(name)))}
    assert weights == {"alpha": 2, "beta": 2, "gamma": 2, "delta": 2}


def test_a_parameter_is_decided(fed: Queens) -> None:
    fed.decide("set_parameter", name="max_unvouched_per_inviter", value=7)
    fed.decide("set_parameter", name="admission", value="vote")
    params = fed.harness.chain.params
    assert (params.max_unvouched_per_inviter, params.admission, params.quorum) == (7, "vote", "auto")


def test_setting_the_quorum_parameter_resets_the_peak_member_count(fed: Queens) -> None:
    fed.decide("expel", ALL[:3], swarm=hexed("delta"), reason="lies")
    assert fed.voters().rule.name is QuorumName.TWO_THIRDS, "members that go never relax the rule"
    fed.decide("set_parameter", ALL[:3], name="quorum", value="auto")
    assert fed.voters().rule.name is QuorumName.MAJORITY
    fed.decide("set_parameter", ALL[:3], name="quorum", value="byzantine")
    assert fed.voters().rule.setting is QuorumSetting.BYZANTINE
    assert fed.voters().rule.name is QuorumName.TWO_THIRDS


def test_policy_applies_to_one_swarm_or_as_the_default_for_all(fed: Queens) -> None:
    standing = fed.harness.chain.standing
    assert standing.policy_of(swarm("beta")) == Policy()
    fed.decide("set_policy", max_agents=5, allowed_types=["coder"])
    fed.decide("set_policy", swarm=hexed("beta"), write=False, max_duration_ms=1000)
    standing = fed.harness.chain.standing
    assert standing.policy_of(swarm("beta")) == Policy(write=False, max_duration_ms=1000)
    assert standing.policy_of(swarm("gamma")) == Policy(max_agents=5, allowed_types=("coder",))


def test_rules_version_can_only_increase(fed: Queens) -> None:
    fed.decide("set_protocol_version", version=5)
    assert fed.harness.chain.standing.protocol_version == 5
    assert "of version 5 already" in fed.decide("set_protocol_version", version=5).void


def test_actions_are_not_evaluated_under_an_unknown_rules_version(fed: Queens) -> None:
    fed.decide("set_protocol_version", version=10)
    with raises(ProtocolViolation, "version 10", "up to version 9"):
        fed.decide("set_priority", kind="task", target="t1", priority="low")


def test_every_action_has_a_unique_layout() -> None:
    assert len({row.layout for row in ACTIONS.values()}) == len(ACTIONS)


def lend(lender: str, borrower: str) -> dict[str, object]:
    return {"lender": hexed(lender), "borrower": hexed(borrower), **LEND}


def expired(fed: Queens) -> dict[str, object]:
    certificate = fed.harness.builder.certificate("eve", not_after_ms=CREATED_MS + 1)
    return {"certificate": certificate.hex()}


VOID = [
    ("allocate_agents", lambda t: lend("eve", "beta"), "no member has the id"),
    ("allocate_agents", lambda t: lend("beta", "eve"), "no member has the id"),
    ("expel", lambda t: {"swarm": hexed("eve"), "reason": ""}, "no member has the id"),
    ("set_weight", lambda t: {"swarm": hexed("eve"), "weight": 1}, "no member has the id"),
    ("set_policy", lambda t: {"swarm": hexed("eve")}, "no member has the id"),
    ("set_protocol_version", lambda t: {"version": 1}, "of version 2 already"),
    ("reinstate", lambda t: {"swarm": hexed("eve"), "reason": ""}, "only a member that was suspended"),
    ("reinstate", lambda t: {"swarm": hexed("beta"), "reason": ""}, "only a member that was suspended"),
    ("admit", expired, "the certificate has expired"),
    ("admit", lambda t: {"certificate": t.harness.builder.certificate("beta").hex()}, "beta is a member already"),
    ("admit", lambda t: {"certificate": "ff"}, "COSE"),
]


@pytest.mark.parametrize(("action", "details", "why"), VOID)
def test_approved_action_that_cannot_be_applied_changes_nothing(
    fed: Queens, action: str, details: Callable[[Queens], dict[str, Any]], why: str
) -> None:
    before = fed.harness.chain.state.membership
    outcome = fed.decide(action, **details(fed))
    assert why in outcome.void
    assert fed.harness.chain.state.membership is before
    assert fed.harness.chain.standing.directives == {}


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        pytest.param({"name": "delta"}, "the name 'delta' was taken meanwhile", id="its name"),
        pytest.param({"peer": peer("delta")}, "its node speaks for another member", id="its node"),
    ],
)
def test_an_expelled_member_cannot_return_while_its_name_or_node_is_taken(
    fed: Queens, changes: dict[str, Any], why: str
) -> None:
    fed.decide("expel", ALL[:3], swarm=hexed("delta"), reason="lies")
    fed.decide("admit", ALL[:3], certificate=fed.harness.builder.certificate("eve", **changes).hex())
    assert why in fed.decide("reinstate", ALL[:3], swarm=hexed("delta"), reason="").void
    assert fed.harness.chain.member(swarm("delta")) is None


@pytest.mark.parametrize(
    ("subject", "action", "details", "why"),
    [
        pytest.param("PRIORITY_CHANGE", "dance", {}, "unknown action 'dance'", id="unknown"),
        pytest.param(POLICY, "set_priority", {}, "subject PRIORITY_CHANGE", id="another subject"),
        pytest.param(POLICY, "expel", {"swarm": "ab"}, r"\$\.swarm", id="a field that does not fit"),
        pytest.param(POLICY, "expel", {"swarm": "ab" * 16}, "reason", id="a field that is missing"),
        pytest.param(POLICY, "expel", {"swarms": ""}, "unknown field 'swarms'", id="a field that is unknown"),
        pytest.param(
            POLICY,
            "set_parameter",
            {"name": "profile", "value": "wan"},
            "parameter 'profile' is unknown or cannot be changed",
            id="not decided",
        ),
        pytest.param(
            POLICY,
            "set_parameter",
            {"name": "colour", "value": "red"},
            "parameter 'colour' is unknown",
            id="no parameter",
        ),
        pytest.param(
            POLICY,
            "set_parameter",
            {"name": "bytes_per_owner", "value": 1},
            "invalid value 1 for bytes_per_owner",
            id="too small",
        ),
    ],
)
def test_error_for_invalid_details_names_the_field(
    subject: str, action: str, details: dict[str, object], why: str
) -> None:
    with pytest.raises(UsageError, match=why):
        check_details(Subject(subject), action, details)
    with pytest.raises(DecodeError, match=why):
        read_details(Subject(subject), action, cbor.encode(details))


def test_details_round_trip() -> None:
    given = {"max_agents": 5, "allowed_types": ["a", "b"], "read": False}
    typed = check_details(Subject.FEDERATION_POLICY, "set_policy", given)
    assert read_details(Subject.FEDERATION_POLICY, "set_policy", encode_details(typed)) == typed


def test_old_rules_ignore_write_limits_and_keep_the_state_encoding(fed: Queens) -> None:
    fed.decide("set_policy", swarm=hexed("beta"), write=False)
    chain = fed.harness.chain
    assert chain.standing.write_limit(swarm("beta")) is None
    assert cbor.encode([swarm("beta"), None, None, None, True, False]) in snapshot.encode(chain.state, whole=True)
    with raises(ProtocolViolation, "positions requires", "version 5"):
        fed.decide("set_policy", write=False, positions=[[hexed("beta"), 1, 7]])


def test_write_limits_are_part_of_the_state(fed: Queens) -> None:
    fed.decide("set_protocol_version", version=5)
    fed.decide("set_policy", write=False, positions=[[hexed("beta"), 1, 7]])
    fed.decide("set_policy", swarm=hexed("alpha"))
    chain = fed.harness.chain
    state, _ = snapshot.decode(snapshot.encode(chain.state, whole=True), chain.genesis, chain.epoch)
    assert [state.standing.write_limit(swarm(name)) for name in ALL[:3]] == [None, (1, 7), (0, 0)]
    assert state.hash == chain.state_hash
    assert (
        state.standing.ruled(None, Policy(write=False, positions=((swarm("beta"), 1, 8),))).hash
        != state.standing.hash
    )
