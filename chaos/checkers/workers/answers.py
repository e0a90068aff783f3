"""The answer to a question from `task.ask` never changes, and is not lost once the borrower has acknowledged it.

A borrower is exempt if its swarm is Byzantine, or has a lost or corrupted disk.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from chaos.checkers.base import Checker, PerProcess, current_queen
from chaos.checkers.tasks.demands import honest_borrower
from chaos.checkers.tasks.lending import is_sound
from chaos.simulator.host import Host, Running
from chaos.simulator.world import World
from chaos.workloads.approvals import NAME
from chaos.workloads.mailboxes import is_for_receiver
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.steps.durable_steps import Steps
from lending.protocol.commands.task_commands import TaskAnswer
from lending.protocol.effects.agent_io import AnswerStep, StepResult
from lending.protocol.lender.roster import task_in
from mesh.protocol.commands import Operation, Success
from mesh.protocol.effects import Effect, Instruct, Reply


class AnswersFinal(Checker):
    """Compares the answers that users were told are stored with those that agents receive."""

    name = "answers-final"
    judges = (Instruct, Reply)

    def __init__(self) -> None:
        self._given: PerProcess[dict[int, TaskAnswer]] = PerProcess(dict)  # by request
        self._outcomes: dict[str, tuple[Host, str]] = {}  # by task: its borrower, and the first outcome seen

    def asking(self, world: World, process: Running, request: int, operation: Operation) -> None:
        if isinstance(operation, TaskAnswer) and operation.value:
            self._given.of(process)[request] = operation

    def releasing(self, world: World, process: Running, effect: Effect) -> Iterator[str]:
        match effect:
            case Reply(request_id=request, outcome=Success()) if request in self._given.of(process):
                given = self._given.of(process).pop(request)
                yield from self._compare(world, process.host, given.task, given.value.decode(), "acknowledged")
            case Instruct(order=AnswerStep() as answer) if is_for_receiver(answer):
                return
            case Instruct(order=AnswerStep(run=run, result=StepResult(kind="ask") as result)) if process.host.honest:
                if (borrower := honest_borrower(world, run)) is not None:
                    yield from self._compare(world, borrower, task_in(run), _text(result), "delivered")

    def _compare(self, world: World, borrower: Host, task: str, outcome: str, verb: str) -> Iterator[str]:
        if world.scenario.hosted:  # a refund has several questions
            return
        _, first = self._outcomes.setdefault(task, (borrower, outcome))
        if outcome != first and is_sound(world, borrower):
            yield f"{outcome} was {verb} as the answer in task {task[:8]}, but the answer had already been {first}"

    def ended(self, world: World, core: Sequence[Host]) -> Iterator[str]:
        for id_, (asked_at, outcome) in self._outcomes.items():
            borrower = current_queen(world, asked_at)
            if borrower in core and borrower.process is not None and is_sound(world, borrower):
                services = borrower.process.node.services
                task = services.find(TaskStore).get(id_)
                stored = task and services.find(Steps).outcome(task, NAME)
                if not stored or _text(stored.result) != outcome:
                    yield f"{borrower.name} has lost the answer {outcome} in task {id_[:8]}"


def _text(result: StepResult) -> str:
    return "a timeout" if result.failed else result.value.decode()
