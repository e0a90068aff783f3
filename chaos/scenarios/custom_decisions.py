"""The `decisions` scenario: the queens adopt new rules, then vote on custom actions under random faults."""

from __future__ import annotations

from msgspec.structs import replace

from chaos.scenarios.actions import AnyAction, Ballot, Detail, Propose, Vote
from chaos.scenarios.generator import generate
from chaos.scenarios.scenario import Policy, Scenario, in_order
from consensus.governance.state import CUSTOM_ACTIONS
from wire.rng import Rng

NAME = "decisions"
CALM_S = 5  # before the faults, for the vote on the rules
_CHOICES = (Ballot.APPROVE, Ballot.APPROVE, Ballot.APPROVE, Ballot.REJECT, Ballot.ABSTAIN)


def decisions(seed: int, swarms: int, faults_s: int) -> Scenario:
    """Return the `decisions` scenario for a seed.

    It starts with a protocol upgrade that enables custom actions. The seed's random scenario follows, with one custom
    proposal added per second.
    """
    drawn, rng = generate(seed, swarms, faults_s=max(1, faults_s - CALM_S), govern=True), Rng(seed).split(NAME)
    hosts = [f"s{number}" for number in range(1, swarms + 1)]
    rules = Propose(at_ms=2_500, host="s1", action="set_protocol_version", details={"version": CUSTOM_ACTIONS})
    actions: list[AnyAction] = [rules, *(Vote(at_ms=3_500, host=host) for host in hosts)]
    actions += [replace(action, at_ms=action.at_ms + CALM_S * 1_000) for action in drawn.actions]
    for second in range(CALM_S, faults_s):
        at, host, deadline_s = second * 1_000, rng.choice(hosts), rng.choice([2, 10, 20])
        details: dict[str, Detail] = {"version": f"v{second}"}
        actions.append(Propose(at_ms=at, host=host, action="custom:deploy", details=details, deadline_s=deadline_s))
        actions += [Vote(at_ms=at + rng.randbelow(1_000), host=one, choice=rng.choice(_CHOICES)) for one in hosts]
    policy = Policy.APPROVE if drawn.policy is Policy.APPROVE else Policy.OPERATORS  # no queen rejects the rules
    return replace(
        drawn, name=NAME, faults_s=CALM_S + drawn.faults_s, handover=False, policy=policy, actions=in_order(actions)
    )
