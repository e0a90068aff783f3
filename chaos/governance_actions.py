"""Performs the governance actions of a scenario: propose, vote, leave and decide.

Scenarios name swarms by host. A table turns these names into the ids and certificates that the chain uses. An action
does nothing if its node is down or has nothing to vote on.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from chaos.actions import Action, Decide, Leave, Propose, Vote
from chaos.checkers import Broken, Violation
from chaos.checkers.progress import Progress
from chaos.host import Host
from chaos.world import SECOND, World
from consensus.governance.actions import ACTIONS
from mesh.protocol import commands

_ASK_AGAIN = 2 * SECOND
# For each action, the fields that name the target swarm and, where needed, the proposer.
_ABOUT: dict[str, Callable[[Host, Host], Mapping[str, object]]] = {
    "allocate_agents": lambda host, other: {"lender": _hex(host), "borrower": _hex(other)},
    "set_priority": lambda host, other: {"kind": "swarm", "target": _hex(other)},
    "admit": lambda host, other: {"certificate": other.home.certificate.hex(), "inviter": _hex(host)},
    "expel": lambda host, other: {"swarm": _hex(other)},
    "reinstate": lambda host, other: {"swarm": _hex(other)},
    "set_weight": lambda host, other: {"swarm": _hex(other)},
    "set_policy": lambda host, other: {"swarm": _hex(other)},
}


def _propose(world: World, action: Propose) -> None:
    host = world.hosts.get(action.host)
    other = None if action.other is None else world.hosts.get(action.other)
    if host is None or (other is None and action.other is not None):
        return
    named = _ABOUT.get(action.action)
    about = {} if other is None or named is None else named(host, other)
    subject = ACTIONS[action.action].subject.value
    details = {**about, **action.details}
    operation = commands.Propose(subject=subject, action=action.action, details=details, deadline_s=action.deadline_s)
    world.ask(host, operation)


def _vote(world: World, action: Vote) -> None:
    host = world.hosts.get(action.host)
    if host is None or host.process is None:
        return
    open_ = host.process.node.context.chain.standing.open.values()
    unvoted = (entry.proposal.id for entry in open_ if host.home.swarm not in entry.ballots)
    proposal = next(unvoted, None)
    if proposal is not None:
        world.ask(host, commands.Vote(proposal=proposal.hex(), choice=action.choice.value))


def _leave(world: World, action: Leave) -> None:
    host = world.hosts.get(action.host)
    if host is not None:
        world.ask(host, commands.Leave())


def _decide(world: World, action: Decide) -> None:
    before, until = world.ledger.chain.standing.history, world.now + action.for_ms * 1_000
    running = [host.process for host in world.hosts.values() if host.process is not None]
    proposal = Propose(
        at_ms=action.at_ms, host=action.host, action="set_priority", other=action.host, details={"priority": "normal"}
    )

    def ask() -> None:
        running[:] = [process for process in running if process.alive and not process.paused]
        hosts = [process.host for process in running]
        is_decided = world.ledger.chain.standing.history != before
        if is_decided or world.hosts.get(action.host) not in hosts or not world.quorate(hosts):
            return
        if world.now >= until:
            names = ", ".join(host.name for host in hosts)
            raise Broken(
                Violation(Progress.name, world.now, action.host, f"{names} are a quorum, and decide nothing")
            )
        _propose(world, proposal)
        world.later(_ASK_AGAIN, ask)

    ask()


def _hex(host: Host) -> str:
    return host.home.swarm.hex()


GOVERNANCE_ACTIONS: dict[type[Action], Callable[[World, Any], None]] = {
    Propose: _propose,
    Vote: _vote,
    Leave: _leave,
    Decide: _decide,
}
