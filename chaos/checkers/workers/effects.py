"""A slow once-only action takes effect at most once, and two attempts never perform it concurrently.

A task is exempt if its borrower's swarm has a Byzantine host or a damaged disk. Actions performed by a Byzantine
lender are ignored.
"""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checkers.base import Checker
from chaos.checkers.tasks.lending import is_sound
from chaos.simulator.host import Running
from chaos.simulator.world import World
from lending.protocol.effects.agent_io import AnswerEffect, Before
from lending.protocol.lender.roster import borrower_of, task_in
from mesh.protocol.core.fleet_borrower import FLEET_PEER
from mesh.protocol.effects import Effect, Instruct
from mesh.protocol.events import InEvent


class ChargedOnce(Checker):
    """Checks that no payment is made twice.

    The check reads the records of the simulated payment service. Nodes cannot see those records.
    """

    name = "charged-once"
    judges = (Instruct,)

    def __init__(self) -> None:
        self._seen = 0
        self._first: dict[str, str] = {}  # by order: the host that charged

    def releasing(self, world: World, process: Running, effect: Effect) -> Iterator[str]:
        answer = effect.order if isinstance(effect, Instruct) else None
        if not (isinstance(answer, AnswerEffect) and (answer.granted or answer.before == Before.UNKNOWN)):
            return
        task = task_in(answer.run)
        for host in world.hosts.values():
            runs = host.process.workers.paying() if host.process is not None and host.honest else []
            if task in map(task_in, runs) and process.host.honest and is_covered(world, answer.run):
                yield (
                    f"the node let an agent start a payment for task {task[:8]} while an agent on {host.name} was"
                    " still making that payment"
                )

    def stepped(self, world: World, process: Running, event: InEvent) -> Iterator[str]:
        while self._seen < len(world.charges):
            charge, self._seen = world.charges[self._seen], self._seen + 1
            if world.hosts[charge.host].honest and is_covered(world, charge.run):
                task, first = task_in(charge.run), self._first.get(charge.order)
                if first is not None:
                    yield f"task {task[:8]} was charged twice: first on {first}, then on {charge.host}"
                self._first[charge.order] = charge.host


def is_covered(world: World, run: str) -> bool:
    """Return True if the run's borrower is honest and has intact disks."""
    if borrower_of(run) == FLEET_PEER:
        return True
    borrower = world.host_of(borrower_of(run))
    return borrower is not None and is_sound(world, borrower)
