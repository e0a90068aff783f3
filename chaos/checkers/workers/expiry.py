"""Checks that a shared task's questions and deadline never expire early, even if a minority of the clocks is wrong.

A key that expires early is detected by `OneTaskPerKey` instead.
"""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checkers.base import Checker
from chaos.simulator.customers import DEADLINE_S, row_in
from chaos.simulator.fleet_world import member_node
from chaos.simulator.host import Running
from chaos.simulator.world import SECOND, World
from chaos.workloads.approvals import Questioner
from lending.protocol.borrower.records.attempt import task_of
from lending.protocol.effects.agent_io import AnswerStep, RunTask, StepResult
from mesh.protocol.commands import Success
from mesh.protocol.effects import Effect, Instruct, Reply
from mesh.protocol.events import InEvent
from wire.time import MILLISECOND
from zenmesh.codes import Code

_ERROR = SECOND  # of a clock reading over the slowest simulated link
_REMEMBERED = 20 * SECOND  # how long a leader may keep the reading of a voter that it cannot reach


class NothingExpiresEarly(Checker):
    """Compares each timeout and missed deadline with the true time."""

    name = "nothing-expires-early"
    judges = (Instruct, Reply)

    def __init__(self) -> None:
        self._due: dict[str, int] = {}  # by task: the earliest time at which its question may time out
        self._wrong_at: dict[str, int] = {}  # by host: when its clock was last wrong
        self._is_excused = False

    def stepped(self, world: World, process: Running, event: InEvent) -> None:
        if not self._is_excused and process.host.clocks.is_wrong(world.now):
            self._wrong_at[process.host.name] = world.now
            wrong = sum(world.now < at + _REMEMBERED for at in self._wrong_at.values())
            node = member_node(process.host)
            voters = len(node.context.chain.validators()) if node else world.scenario.expect
            self._is_excused = wrong > voters // 2

    def releasing(self, world: World, process: Running, effect: Effect) -> Iterator[str]:
        match effect:
            case _ if self._is_excused:
                return
            case Instruct(order=RunTask() as order) if questioner := Questioner.of(order, print):
                self._due.setdefault(task_of(order.run), world.now + questioner.question.timeout_ms * MILLISECOND)
            case Instruct(order=AnswerStep(run=run, result=StepResult(failed=True))):
                if (early := self._due.get(task_of(run), 0) - world.now) > _ERROR:
                    yield f"the question of task {run[:8]} timed out at least {early / SECOND:.1f} s early"
            case Reply(outcome=Success() as reply) if (
                "error_code" in reply.result and world.now < DEADLINE_S * SECOND
            ):
                if (row := row_in(reply))["error_code"] == Code.DEADLINE_PASSED:
                    yield f"task {row['id'][:8]} failed before its deadline of {DEADLINE_S} s"
