"""Property A10: acknowledged steering messages and answers reach the model exactly once, and only from the borrower.

Each steering message of a completed turn appears in that turn's history or in the next turn. There is no guarantee
for a turn that failed or was cancelled.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import msgspec

from chaos.coding.checkers.conversations import Continued
from chaos.coding.workloads.conversations import sayings_in
from chaos.coding.workloads.dialogue import heard_in
from chaos.faults.forged_work import FORGED
from chaos.simulator.host import Running
from chaos.simulator.world import World
from lending.protocol.borrower.records.task import Task
from lending.protocol.commands.task_commands import TaskAnswer, TaskSay, TaskState
from lending.protocol.effects.agent_io import RunTask, TellRun
from mesh.protocol.commands import Operation, Success
from mesh.protocol.effects import Effect, Instruct, Persist, RecordKind, Reply
from wire import cbor


class Heard(Continued):
    """Tracks each steering message from the user's request until it appears in the conversation's history."""

    name = "heard"
    judges = (Reply, Instruct)

    def __init__(self) -> None:
        super().__init__()
        self._asked: dict[tuple[str, int], str] = {}  # by host and request
        self._durable: set[str] = set()
        self._prompts: dict[str, list[str]] = {}  # by task: the steering messages in its prompt

    def asking(self, world: World, process: Running, request: int, operation: Operation) -> None:
        self._asked.pop((process.host.name, request), None)
        if isinstance(operation, TaskSay | TaskAnswer) and operation.text:
            self._asked[process.host.name, request] = operation.text

    def persisted(self, world: World, process: Running, record: Persist) -> Iterator[str]:
        if (world.scenario.coders or world.scenario.owners) and record.kind is RecordKind.TASK:
            task = cbor.decode_as(record.body, Task)
            prompt = self._prompts.setdefault(task.id, sayings_in(task.input.decode()))
            self._durable.update(prompt, *(sayings_in(remark.text) for remark in task.remarks))
        return super().persisted(world, process, record)

    def releasing(self, world: World, process: Running, effect: Effect) -> Iterator[str]:
        match effect:
            case Reply(request_id=request, outcome=Success()):
                text = self._asked.pop((process.host.name, request), None)
                if text is not None and text not in self._durable:
                    yield f"the node acknowledged {text} before it was durable"
            case Instruct(order=TellRun() | RunTask() as order) if process.host.honest:
                prompts = order.words if isinstance(order, RunTask) else (order.words, order.reply)
                if any(one is not None and one.text == FORGED for one in prompts):
                    yield f"the node let a third party steer or answer run {order.run[:8]}"

    def _judge(self, world: World, task: Task, known: Mapping[str, Task]) -> Iterator[str]:
        if task.state is not TaskState.DONE:
            return
        history = heard_in(msgspec.json.decode(task.value or b"[]"))
        heard = [saying for _, text in history for saying in sayings_in(text)]
        if twice := [saying for saying in heard if heard.count(saying) > 1]:
            yield f"received {twice[0]} twice"
        later = [remark for remark in task.remarks if task.next_turn and remark.id not in task.heard]
        own = (saying for remark in task.remarks if remark not in later for saying in sayings_in(remark.text))
        if lost := [saying for saying in (*self._prompts[task.id], *own) if saying not in heard]:
            yield f"finished without receiving {lost[0]} or passing it to the next turn"
