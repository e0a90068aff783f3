"""Property L4: a lost queen is fenced, and its successor becomes ACTIVE, within the time that the profile specifies.

The check applies after the faults end, if the healed hosts form a quorum. It covers each swarm whose queen is still
down and that has an eligible backup among the healed hosts.

The time limit starts once all healed hosts are running, in service and connected, and their clocks have reached the
latest block's timestamp. Extra time is allowed for consensus views that failed earlier, and for views whose leader
was not healed (see `chaos.checkers.consensus.patience`).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import combinations
from typing import NamedTuple

from chaos.checkers.base import Checker
from chaos.checkers.consensus.patience import Patience
from chaos.checkers.replication.convergence import expected, in_service
from chaos.simulator.host import Host, Running
from chaos.simulator.world import World
from consensus.membership import MemberState
from mesh.protocol.config import ProfileName
from mesh.protocol.effects import Persist
from mesh.protocol.events import InEvent
from wire.ids import SwarmId
from wire.time import SECOND


class Within(NamedTuple):
    """The time limits for a failover, in microseconds after a queen is lost.

    `fenced` is the limit for fencing the old queen, and `active` is the limit for its successor to become ACTIVE.
    """

    fenced: int
    active: int


# In the SPEC profile a silent queen is suspected after 90 to 120 s, and its successor then waits 95 s.
WITHIN: dict[ProfileName, Within] = {
    ProfileName.LAN: Within(12 * SECOND, 20 * SECOND),
    ProfileName.WAN: Within(60 * SECOND, 130 * SECOND),
    ProfileName.SPEC: Within(150 * SECOND, 260 * SECOND),
}


class Vacancy(NamedTuple):
    """A swarm that currently has no queen able to acknowledge writes.

    `fenced` is true if a successor has been chosen but is not active yet.
    """

    swarm: SwarmId
    name: str
    fenced: bool


def awaited(world: World, core: Sequence[Host]) -> list[Vacancy]:
    """Return the swarms for which a host in `core` should take over as queen, or is already taking over.

    Returns an empty list if `core` is not a quorum.
    """
    found: dict[SwarmId, Vacancy] = {}
    for host in core if world.scenario.backups and world.quorate(core) else ():
        member = world.ledger.chain.member(host.home.swarm)
        if member is None or host.process is None or not host.honest or host.rotten:
            continue
        queens = world.instances(member.peer)  # a running twin counts as the queen
        gone = all(queen.process is None and queen not in core for queen in queens)
        if gone and member.queen_key != host.home.queen.public and host.peer in member.eligible.peers:
            if member.state in (MemberState.ACTIVE, MemberState.SUSPENDED, MemberState.TAKING_OVER):
                found[member.swarm] = Vacancy(member.swarm, member.name, fenced=False)
        elif host in queens and member.state is MemberState.TAKING_OVER:
            found[member.swarm] = Vacancy(member.swarm, member.name, fenced=True)
    return list(found.values())


def was_replaced(world: World, host: Host) -> bool:
    """Return True if the swarm of `host` has had a takeover.

    The host's own chain is checked too, because it may be ahead of the reference chain.
    """
    chains = world.ledger.chain, *([] if host.process is None else [host.process.node.context.chain])
    members = (chain.state.membership.everyone.get(host.home.swarm) for chain in chains)
    return bool(world.scenario.backups) and any(member is not None and member.term > 1 for member in members)


class Succession(Checker):
    """Checks that failovers finish in time.

    It records when each swarm began to wait for a new queen, and extends the deadline for consensus views that
    failed.
    """

    name = "succession"
    councils = True
    every = 16

    def __init__(self) -> None:
        self._patience = Patience()
        self._since: dict[SwarmId, tuple[int, int]] = {}

    def persisted(self, world: World, process: Running, record: Persist) -> None:
        self._patience.kept(process, record)

    def stepped(self, world: World, process: Running, event: InEvent) -> Iterator[str]:
        return self._judge(world, world.core) if world.core and world.scenario.backups else iter(())

    def ended(self, world: World, core: Sequence[Host]) -> Iterator[str]:
        return self._judge(world, core)

    def _judge(self, world: World, core: Sequence[Host]) -> Iterator[str]:
        vacancies = awaited(world, core)
        connected = bool(vacancies) and _connected(world, core)
        waiting = {vacancy.swarm for vacancy in vacancies} if connected else set()
        self._since = {swarm: since for swarm, since in self._since.items() if swarm in waiting}
        for vacancy in vacancies if connected else ():
            fresh = world.now, self._patience.more(world, core, len(vacancies))
            since, more = self._since.setdefault(vacancy.swarm, fresh)
            bound = WITHIN[world.scenario.profile]
            limit = bound.active if vacancy.fenced else bound.fenced
            if world.now > since + limit + more:
                what = "its successor is not ACTIVE" if vacancy.fenced else "no backup took over"
                waited = (world.now - since) / SECOND
                yield f"{vacancy.name} lost its queen, and after {waited:.1f} s {what}"


def _connected(world: World, core: Sequence[Host]) -> bool:
    """Return True if all hosts that must converge are running, in service and connected to each other.

    In addition, each host's wall clock must have reached the timestamp of the latest block.
    """
    hosts = expected(world, core)
    serve = all(host.process is not None and in_service(world, host) for host in hosts)
    head_ms = world.ledger.chain.time_ms
    now = all(host.clocks.wall_ms(world.now) >= head_ms for host in hosts)
    return serve and now and all(world.links.linked(*pair) for pair in combinations(hosts, 2))
