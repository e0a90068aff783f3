"""Checks that a task and its follow-up work run only on the swarms that the user allowed, and stay within budget."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from chaos.checkers.base import Checker
from chaos.checkers.tasks.demands import honest_borrower
from chaos.checkers.tasks.lending import is_sound
from chaos.coding.workloads.output import STEP_TOKENS
from chaos.simulator.host import Host, Running
from chaos.simulator.world import World
from lending.protocol.borrower.records.task import Task
from lending.protocol.commands.task_commands import TaskSubmit
from lending.protocol.effects.agent_io import RunTask
from mesh.protocol.commands import Operation
from mesh.protocol.effects import Effect, Instruct, Persist, RecordKind
from wire import cbor
from zenmesh.codes import Code


class Confined(Checker):
    """Checks that each task runs only on swarms that the user allowed for it or for its parent task.

    The allowed swarms are taken from the user's requests. The node's records are only used to find each task's
    parent.
    """

    name = "confined"
    judges = (Instruct,)

    def __init__(self) -> None:
        self._named: dict[tuple[str, str], set[str]] = {}  # by host and key
        self._permitted: dict[str, set[str]] = {}  # by task. Empty: any swarm
        self._askable: dict[str, set[str]] = {}  # by task

    def asking(self, world: World, process: Running, request: int, operation: Operation) -> None:
        if isinstance(operation, TaskSubmit) and operation.key:
            self._named[process.host.name, operation.key] = {*operation.swarms, *filter(None, [operation.swarm])}

    def persisted(self, world: World, process: Running, record: Persist) -> None:
        if record.kind is RecordKind.TASK and (world.scenario.coders or world.scenario.owners):
            task = cbor.decode_as(record.body, Task)
            inherited = self._permitted.get(task.continues or task.parent, set())
            if task.asked:  # a question contains only text, and is sent to the project that the user specified
                inherited = self._askable.get(task.parent, set())
            self._askable.setdefault(task.id, {name.partition("/")[0] for name in task.ask})
            self._permitted.setdefault(task.id, self._named.get((process.host.name, task.key)) or inherited)

    def releasing(self, world: World, process: Running, effect: Effect) -> Iterator[str]:
        match effect:
            case Instruct(order=RunTask(run=run, task=task)) if process.host.honest and honest_borrower(world, run):
                permitted, swarm = self._permitted.get(task), process.host.home.owner or process.host.name
                if permitted and swarm not in permitted:
                    yield f"the node received task {task[:8]}, which is restricted to {', '.join(sorted(permitted))}"


class Budgeted(Checker):
    """Checks that a task's actual token usage, summed over all agents, stays within the task's budget.

    Each run of the task may overshoot the budget by the cost of one agent step.
    """

    name = "budgeted"

    def __init__(self) -> None:
        self._limits: dict[str, int] = {}  # by task
        self._queens: dict[str, set[str]] = {}  # by task: the hosts that have counted its tokens

    def persisted(self, world: World, process: Running, record: Persist) -> Iterator[str]:
        if record.kind is RecordKind.TASK and world.scenario.coders and process.host.honest:
            task = cbor.decode_as(record.body, Task)
            if task.max_tokens is not None and not task.copied and task.code != Code.QUEEN_REPLACED:
                self._queens.setdefault(task.id, set()).add(process.host.name)
                self._limits[task.id] = task.max_tokens
                yield from self._judge(world, task.id)

    def ended(self, world: World, core: Sequence[Host]) -> Iterator[str]:
        for task in self._limits:
            yield from self._judge(world, task)

    def _judge(self, world: World, task: str) -> Iterator[str]:
        if any(host.byzantine for host in world.hosts.values()):
            return  # a hostile lender can report less than its agent has spent
        queens = self._queens[task]
        if len(queens) > 1 and not all(is_sound(world, world.hosts[name]) for name in queens):
            return
        runs = [spent for host in world.hosts.values() for spent in host.workspaces.spent.get(task, ()) if spent]
        if sum(runs) >= (limit := self._limits[task]) + STEP_TOKENS * max(1, len(runs)):
            yield f"task {task[:8]} spent {' + '.join(map(str, runs))} tokens, which exceeds its limit of {limit}"
