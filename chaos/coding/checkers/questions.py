"""A question to another project is paid for only once, however often the asking turn is retried or moved.

Only one task may answer each question. A borrower is exempt if its swarm is Byzantine, or has a lost or corrupted
disk.
"""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checkers.base import Checker
from chaos.checkers.tasks.demands import honest_borrower
from chaos.checkers.tasks.lending import is_sound
from chaos.coding.workloads.project_calls import QUESTION
from chaos.simulator.host import Running
from chaos.simulator.world import World
from lending.protocol.effects.agent_io import RunTask
from mesh.protocol.effects import Effect, Instruct


class PaidOnce(Checker):
    """Checks that each question to a project is answered by only one task.

    The checker counts the runs that the project's agents start. It does not rely on the borrower's records.
    """

    name = "paid-once"
    judges = (Instruct,)

    def __init__(self) -> None:
        self._answering: dict[bytes, str] = {}  # by question: its task

    def releasing(self, world: World, process: Running, effect: Effect) -> Iterator[str]:
        match effect:
            case Instruct(order=RunTask() as order) if order.input.startswith(QUESTION.encode()):
                borrower = honest_borrower(world, order.run)
                if borrower is None or not (is_sound(world, borrower) and process.host.honest):
                    return
                first = self._answering.setdefault(order.input, order.task)
                if first != order.task:
                    yield (
                        f"task {order.task[:8]} answers {order.input.decode()}, which was already paid for in task"
                        f" {first[:8]}"
                    )
                if order.calls:
                    yield f"task {order.task[:8]} answers a question, but is allowed to query other projects"
