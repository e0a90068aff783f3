"""The caller of a hosted agent learns which of its messages the agent has received, and what its request has cost."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import msgspec

from chaos.checkers.base import Checker
from chaos.checkers.workers.hosted_records import ALL_TASKS, has_kept_records, is_honest
from chaos.checkers.workers.sessions import store_of
from chaos.simulator.host import Host, Running
from chaos.simulator.observation import leader
from chaos.simulator.world import World
from chaos.workloads.refund_users import queen_of
from chaos.workloads.refunds import FLEET, FRAUD, NOTE, Story, Ticket
from lending.protocol.borrower.mailbox.records import list_places, message_in, read_receipt
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.effects.archive_io import Search
from mesh.protocol.effects import Persist, RecordKind
from wire import cbor
from zenmesh.agent_contract import message_step
from zenmesh.codes import Code


class TruthfulReports(Checker):
    """Compares the caller's tasks with what the agents have recorded."""

    name = "hosted-reports"

    def __init__(self) -> None:
        self._finished: set[str] = set()  # the tasks whose started task has succeeded
        self._had_finished: dict[str, bool] = {}  # by succeeded task: whether its started task had, by then

    def persisted(self, world: World, process: Running, record: Persist) -> None:
        if record.kind is RecordKind.TASK and (task := cbor.decode_as(record.body, Task)).state is TaskState.DONE:
            if task.type == FRAUD.type:
                self._finished.add(task.started_by)
            else:
                self._had_finished.setdefault(task.id, task.id in self._finished)

    def ended(self, world: World, core: Sequence[Host]) -> Iterator[str]:
        for ticket, story in world.refunds.stories.items():
            is_shared = ticket.caller == FLEET
            host = world.hosts.get(leader(world) or "") if is_shared else queen_of(world, ticket.caller)
            store = store_of(host.process, is_shared) if host and host.process else None
            if store is None or story.outcome is None or not is_honest(world, ticket.caller):
                continue
            if (task := store.get(story.outcome["id"])) is not None and task.terms.owner:
                # The caller does not follow a task that the owner's staff retries.
                is_exact = has_kept_records(world, ticket.caller, task.at) and not story.has_owners_retry
                problems = *_messages(store, task, story, is_exact), *self._costs(world, store, task, ticket)
                yield from (f"{ticket} {problem}" for problem in problems)

    def _costs(self, world: World, store: TaskStore, task: Task, ticket: Ticket) -> Iterator[str]:
        story, tasks = world.refunds.story(ticket), store.search(Search(key=ticket.key), ALL_TASKS)
        reported = sum(one.usage.total for one in tasks)
        # A lost task and its resubmission both report the cost of the owner's task.
        charged = reported if has_kept_records(world, ticket.caller) else task.usage.total
        if charged > story.tokens:
            yield f"reports {charged} tokens, but its agents have used {story.tokens}"
        if story.action and story.outcome and task.state is TaskState.DONE and not story.has_owners_retry:
            owner, id_, *_ = msgspec.convert(story.outcome["result"], tuple[str, str, int, str])
            runs = 1 + self._had_finished.get(id_, False) + (story.action.calls and len(tasks) == task.attempt == 1)
            if reported < (least := runs * story.action.tokens) and has_kept_records(world, owner):
                yield f"reports {reported} tokens, but the runs that completed it have used {least}"


def _messages(store: TaskStore, task: Task, story: Story, is_exact: bool) -> Iterator[str]:
    is_confirmed = all(one.code != Code.CANCEL_UNCONFIRMED for one in task.own_warnings)
    for _, position in list_places(store, task):
        message = message_in(task, store.effect(task.key, task.step_key(message_step(NOTE, position))))
        if message is None:
            yield f"has lost message {position}"
            continue
        number = int(message.value)
        is_reported = read_receipt(store, task, NOTE, position).state == "received"
        if is_reported and number not in {number for _, number in story.read}:
            yield f"reports that the agent has received message {number}, which it has not"
        if not is_reported and number in story.received and is_exact and is_confirmed:
            yield f"reports that the agent has not received message {number}, which it has"
    for position, number in sorted(story.read) if is_exact else ():
        if position != number:
            yield f"has delivered message {number} at position {position}"
