"""Each message to a task is received once and in order, or else the task ends with a warning.

A borrower is exempt if its swarm is Byzantine, or has a lost or corrupted disk.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from chaos.checkers.base import Checker, PerProcess, current_queen
from chaos.checkers.tasks.demands import honest_borrower
from chaos.checkers.tasks.lending import is_sound
from chaos.simulator.host import Host, Running
from chaos.simulator.world import World
from chaos.workloads.mailboxes import position_in
from lending.protocol.borrower.mailbox.operations import TaskSend
from lending.protocol.borrower.mailbox.service import Mailboxes
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.effects.agent_io import AnswerStep, StepResult
from lending.protocol.lender.roster import task_in
from mesh.protocol.commands import Operation, Success
from mesh.protocol.effects import Effect, Instruct, Reply
from zenmesh.codes import Code


@dataclass(slots=True)
class _Mailbox:
    """What was observed about one task. Its messages have distinct values."""

    borrower: Host
    acknowledged: list[bytes] = field(default_factory=list)
    after: dict[bytes, list[bytes]] = field(default_factory=dict)  # those acknowledged before it was first sent
    received: dict[int, bytes] = field(default_factory=dict)  # by position
    delivered: set[bytes] = field(default_factory=set)  # also by dishonest lenders, whose order proves nothing


class ReceivedOnce(Checker):
    """Compares the messages that clients were told are stored with those that agents receive."""

    name = "received-once"
    judges = (Instruct, Reply)

    def __init__(self) -> None:
        self._sent: PerProcess[dict[int, TaskSend]] = PerProcess(dict)  # by request
        self._mailboxes: dict[str, _Mailbox] = {}  # by task

    def asking(self, world: World, process: Running, request: int, operation: Operation) -> None:
        if isinstance(operation, TaskSend) and not world.scenario.hosted:  # see `hosted_reports.py`
            self._sent.of(process)[request] = operation
            mailbox = self._mailboxes.setdefault(operation.task, _Mailbox(process.host))
            mailbox.after.setdefault(operation.value, list(mailbox.acknowledged))

    def releasing(self, world: World, process: Running, effect: Effect) -> Iterator[str]:
        match effect:
            case Reply(request_id=request, outcome=Success()) if request in self._sent.of(process):
                sent = self._sent.of(process).pop(request)
                self._mailboxes[sent.task].acknowledged.append(sent.value)
            case Instruct(order=AnswerStep(run=run, result=StepResult(value=value)) as answer):
                position, borrower = position_in(answer), honest_borrower(world, run)
                if position is not None and borrower is not None and is_sound(world, borrower):
                    mailbox = self._mailboxes.setdefault(task_in(run), _Mailbox(borrower))
                    mailbox.delivered.add(value)
                    if process.host.honest and (problem := _note_received(mailbox, position, value)):
                        yield f"task {run[:8]} received {value.decode()} at position {position}, {problem}"

    def ended(self, world: World, core: Sequence[Host]) -> Iterator[str]:
        for id_, mailbox in self._mailboxes.items():
            borrower = current_queen(world, mailbox.borrower)
            if borrower not in core or borrower.process is None or not is_sound(world, borrower):
                continue
            services = borrower.process.node.services
            task = services.find(TaskStore).get(id_)
            stored = [] if task is None else [one.value for one in services.find(Mailboxes).read(task)]
            is_silent = task and task.ended and all(one.code != Code.MESSAGES_UNRECEIVED for one in task.own_warnings)
            for value in dict.fromkeys(mailbox.acknowledged):
                if (count := stored.count(value)) != 1:
                    yield f"{borrower.name} has {count} copies of the message {value.decode()} to task {id_[:8]}"
                elif is_silent and value not in mailbox.delivered:
                    yield f"task {id_[:8]} has ended without the message {value.decode()}, and without a warning"


def _note_received(mailbox: _Mailbox, position: int, value: bytes) -> str:
    """Record that an agent has received a message. Return what is wrong with that, or ""."""
    if (first := mailbox.received.setdefault(position, value)) != value:
        return f"where an earlier attempt received {first.decode()}"
    before = [one for place, one in mailbox.received.items() if place < position]
    if value in before:
        return "which it had already received"
    if value not in mailbox.after:
        return "which nobody has sent"
    skipped = [one.decode() for one in mailbox.after[value] if one not in before]
    return f"before the earlier message {skipped[0]}" if skipped else ""
