"""Property A8: a task runs only on the swarms and within the budget that its borrower specified.

This also applies after retries and moves.
"""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from chaos.checkers.base import Checker
from chaos.scenarios.actions import Ask, Batch, Chat, Pay, Send, Task, Turn, Workflow
from chaos.simulator.host import Host, Running
from chaos.simulator.world import World
from chaos.workloads.refunds import is_refund_agent
from lending.protocol.effects.agent_io import RunTask
from mesh.protocol.effects import Effect, Instruct
from wire.ids import PeerId

_ACTION: msgspec.json.Decoder[Task] = msgspec.json.Decoder(Task | Batch | Chat | Pay | Ask | Send | Turn | Workflow)


def allowed(world: World, task_input: bytes, borrower: Host, lender: Host) -> bool:
    """Return True if the task's lender list and budget allow `lender` to run it.

    In a scenario, `task_input` is the encoded action that submitted the task, so the constraints are read from it.
    """
    action = _ACTION.decode(task_input)
    cost = 0 if lender.home.swarm == borrower.home.swarm else world.scenario.cost_of(lender.name)
    named = not action.targets or (lender.home.owner or lender.name) in action.targets
    return named and (action.budget is None or cost <= action.budget)


def honest_borrower(world: World, run: str) -> Host | None:
    """Return the host that borrowed a run, or None if that host is hostile. `run` is the run's name on the lender."""
    borrower = world.host_of(PeerId(run.partition("@")[2]))
    return borrower if borrower is not None and borrower.honest else None


class Demands(Checker):
    """Checks every run that an honest lender starts for an honest borrower."""

    name = "demands"
    judges = (Instruct,)

    def releasing(self, world: World, process: Running, effect: Effect) -> Iterator[str]:
        match effect:
            case Instruct(order=RunTask(agent=agent)) if is_refund_agent(agent):
                return
            case Instruct(order=RunTask(run=run, task=task, input=given, raw=False)) if process.host.honest:
                borrower = honest_borrower(world, run)
                if borrower is not None and not allowed(world, given, borrower, process.host):
                    yield (
                        f"the lender ran task {task[:8]} in violation of {borrower.name}'s constraints:"
                        f" {given.decode()}"
                    )
