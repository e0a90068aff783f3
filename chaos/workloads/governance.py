"""Performs the governance actions of a scenario: propose, vote, leave and decide.

Scenarios refer to swarms by host name. This module converts those names to the IDs and certificates that the chain
uses. An action has no effect if its node is down or has nothing to vote on.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial

from msgspec import UNSET

from chaos.checkers import Broken, Violation
from chaos.checkers.consensus.progress import Progress
from chaos.scenarios.actions import Decide, Leave, Propose, Vote
from chaos.simulator.host import Host
from chaos.simulator.world import SECOND, Handlers, World
from consensus.governance.actions import from_full_name
from mesh.protocol import commands

_ASK_AGAIN = 2 * SECOND
# For each action, the fields that name the target swarm and, where needed, the proposer. Both are ids.
_ABOUT: dict[str, Callable[[str, str], Mapping[str, object]]] = {
    "allocate_agents": lambda host, other: {"lender": host, "borrower": other},
    "set_priority": lambda host, other: {"kind": "swarm", "target": other},
    "admit": lambda host, other: {"inviter": host},
    "expel": lambda host, other: {"swarm": other},
    "reinstate": lambda host, other: {"swarm": other},
    "set_weight": lambda host, other: {"swarm": other},
    "set_policy": lambda host, other: {"swarm": other},
}


def proposal_of(action: Propose, id_of: Callable[[str], str]) -> commands.Propose:
    """Return the request for a `propose` action. `id_of` returns the ID of a host's swarm."""
    named = _ABOUT.get(action.action)
    about = {} if action.other is None or named is None else named(id_of(action.host), id_of(action.other))
    subject, name = from_full_name(action.action) if action.subject is UNSET else (action.subject, action.action)
    details = {**about, **action.details}
    return commands.Propose(subject=str(subject), action=name, details=details, deadline_s=action.deadline_s)


def routine_proposal(action: Decide) -> Propose:
    """Return the proposal that a `decide` action submits.

    The proposal changes nothing, and queens approve it by default.
    """
    return Propose(
        at_ms=action.at_ms, host=action.host, action="set_priority", other=action.host, details={"priority": "normal"}
    )


def _propose(world: World, action: Propose, host: Host) -> None:
    other = None if action.other is None else world.hosts.get(action.other)
    if other is None and action.other is not None:
        return
    operation = proposal_of(action, partial(_id_of, world))
    if action.action == "admit" and other is not None:
        operation = replace(operation, details={"certificate": other.home.certificate.hex(), **operation.details})
    world.ask_for(action, host, operation)


def _vote(world: World, action: Vote, host: Host) -> None:
    if host.process is None:
        return
    open_ = host.process.node.context.chain.standing.open.values()
    unvoted = (entry.proposal.id for entry in open_ if host.home.swarm not in entry.ballots)
    proposal = next(unvoted, None)
    if proposal is None:
        world.summary.skip(action, f"no proposal is waiting for {host.name}'s vote")
    else:
        world.ask_for(action, host, commands.Vote(proposal=proposal.hex(), choice=action.choice.value))


def _leave(world: World, action: Leave, host: Host) -> None:
    world.ask_for(action, host, commands.Leave())


def _decide(world: World, action: Decide, host: Host) -> None:
    before, until = world.ledger.chain.standing.history, world.now + action.for_ms * 1_000
    running = [host.process for host in world.hosts.values() if host.process is not None]

    def ask() -> None:
        running[:] = [process for process in running if process.alive and not process.paused]
        hosts = [process.host for process in running]
        is_decided = world.ledger.chain.standing.history != before
        if is_decided:
            return
        if host not in hosts or not world.quorate(hosts):
            world.summary.skip(action, f"{action.host} is not part of a quorum of running hosts")
            return
        if world.now >= until:
            names = ", ".join(host.name for host in hosts)
            raise Broken(
                Violation(Progress.name, world.now, action.host, f"{names} form a quorum, but decided nothing")
            )
        proposal = proposal_of(routine_proposal(action), partial(_id_of, world))
        world.ask_for(action, host, proposal)
        world.later(_ASK_AGAIN, ask)

    ask()


def _id_of(world: World, host: str) -> str:
    return world.hosts[host].home.swarm.hex()


GOVERNANCE_ACTIONS: Handlers = {
    Propose: _propose,
    Vote: _vote,
    Leave: _leave,
    Decide: _decide,
}
