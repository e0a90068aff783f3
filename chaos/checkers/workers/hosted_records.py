"""Decides what the checkers of hosted agents can expect of a swarm whose node has lost records."""

from __future__ import annotations

from chaos.simulator.federation import TERM
from chaos.simulator.host import Running
from chaos.simulator.world import World
from chaos.workloads.refunds import Ticket
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.effects.archive_io import Search

ALL_TASKS = 1 << 30


def was_restored(world: World, swarm: str) -> bool:
    return not world.scenario.expect and world.hosts[swarm].home.term > TERM


def is_honest(world: World, swarm: str) -> bool:
    """Return True unless a host of the swarm is Byzantine, or has lost data without beginning a new term."""
    hosts = (host for host in world.hosts.values() if host.swarm_name == swarm)
    return not any(h.byzantine or h.rotten or (h.robbed and not was_restored(world, swarm)) for h in hosts)


def has_kept_records(world: World, *swarms: str) -> bool:
    """Return False if one of the swarms is not honest, or has been restored."""
    own = () if world.scenario.expect else swarms
    has_lost = any(was_restored(world, swarm) for swarm in own)
    return not has_lost and all(is_honest(world, swarm) for swarm in swarms)


class ForgottenKeys:
    """Records which requests a queen knew nothing about when it was restored. Only those may be paid again."""

    def __init__(self) -> None:
        self._terms: set[tuple[str, int]] = set()
        self._forgotten: set[tuple[str, Ticket]] = set()  # with the swarm

    def observe(self, world: World, process: Running) -> None:
        host, context = process.host, process.node.context
        if not was_restored(world, host.swarm_name) or (member := context.chain.member(host.home.swarm)) is None:
            return
        term = host.swarm_name, max(member.term, host.home.term)
        if member.peer != host.peer or term[1] == TERM or term in self._terms:
            return
        self._terms.add(term)
        known = {
            Ticket(world.owner(task.terms.caller).name, task.terms.request.key)
            if task.terms.request
            else Ticket(host.swarm_name, task.key)
            for task in process.node.services.find(TaskStore).search(Search(), ALL_TASKS)
        }
        self._forgotten |= {(host.swarm_name, ticket) for ticket in world.refunds.stories if ticket not in known}

    def is_remembered(self, world: World, ticket: Ticket, *owners: str) -> bool:
        """Return True if a request's caller and owners have always known it. A restored owner may lack its steps."""
        swarms = ticket.caller, *owners
        is_known = all(is_honest(world, swarm) and (swarm, ticket) not in self._forgotten for swarm in swarms)
        return is_known and not any(was_restored(world, owner) for owner in owners)
