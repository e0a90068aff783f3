"""A request to a hosted agent runs once, reveals nothing private, and ends with its owner's result.

The evidence is what the agents and users have recorded (`chaos.workloads.refunds`), and the bytes that nodes send.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

import msgspec

from chaos.checkers.base import Checker
from chaos.checkers.workers.hosted_records import ForgottenKeys, has_kept_records, is_honest
from chaos.checkers.workers.hosted_reports import TruthfulReports
from chaos.checkers.workers.hosted_sessions import ErasedOnRemoval
from chaos.faults.forged_work import FORGED
from chaos.simulator.host import Host, Running
from chaos.simulator.hosted_traffic import LONGEST_DELAY
from chaos.simulator.world import SECOND, World
from chaos.workloads.refund_users import answer_of, queen_of
from chaos.workloads.refunds import FLEET, MARKER, Story, Ticket, is_refund_agent
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.effects.agent_io import RunTask
from lending.protocol.messages.task_messages import LeaseGrant
from lending.protocol.migration.messages import MoveAnswer
from mesh.protocol.effects import Effect, Instruct, Publish, Send
from mesh.protocol.events import InEvent
from wire import cbor
from wire.frame import code_of, unpack_message
from wire.types import MessageType

QUIET = LONGEST_DELAY + 2 * SECOND  # longer than the interval at which either side repeats a message
_MARKER = re.compile(MARKER)


class RunsOnce(Checker):
    """Checks that a request has one owner, is paid once, and runs no more often than users have asked for."""

    name = "hosted-once"

    def __init__(self) -> None:
        self._executions = self._payments = 0  # the number that have been checked
        self._tasks: dict[Ticket, dict[str, str]] = {}  # the owner of each hosted task that has run
        self._keys = ForgottenKeys()

    def stepped(self, world: World, process: Running, event: InEvent) -> Iterator[str]:
        refunds = world.refunds
        self._keys.observe(world, process)
        for ticket, swarm, order in refunds.executions[self._executions :]:
            if order.hosted:
                tasks, allowed = self._tasks.setdefault(ticket, {}), refunds.story(ticket).allowed
                tasks[order.task] = swarm
                owners = list(dict.fromkeys(tasks.values()))
                if len(owners) > 1 and self._keys.is_remembered(world, ticket, *owners):
                    yield f"{ticket} has run at both {owners[0]} and {owners[1]}"
                if len(tasks) > allowed and has_kept_records(world, ticket.caller, *owners):
                    yield f"{ticket} has run as {len(tasks)} tasks, although users asked for {allowed}"
        for ticket in refunds.payments[self._payments :]:
            payers = refunds.story(ticket).payments
            if len(payers) > 1 and self._keys.is_remembered(world, ticket, *payers):
                yield f"{ticket} was paid by {payers[0]}, and again by {payers[1]}"
        self._executions, self._payments = len(refunds.executions), len(refunds.payments)


class KeptPrivate(Checker):
    """Checks that marked text reaches only the swarms that it names, and that callers cannot act as the owner."""

    name = "hosted-private"
    judges = (Send, Publish, Instruct)

    def __init__(self) -> None:
        self._answers = 0  # the number that have been checked

    def releasing(self, world: World, process: Running, effect: Effect) -> Iterator[str]:
        host = process.host
        is_owner = host.swarm_name in world.scenario.hosted
        match effect:
            case Publish(message=message) if marker := _MARKER.search(message):
                yield f"the node published text that is only for {marker[1].decode()}"
            case Send(peer=peer, message=message) if recipients := world.instances(peer):
                to = recipients[0].swarm_name
                for readers in _MARKER.findall(message):
                    if to not in readers.decode().split():
                        kind = MessageType(code_of(message)).name
                        yield f"{kind} to {to} contains text that is only for {readers.decode()}"
                if is_owner and to != host.swarm_name and (agents := list(filter(is_refund_agent, _lent(message)))):
                    yield f"the owner has lent {agents[0]} to {to}"
            case Instruct(order=RunTask(agent=agent) as order) if is_owner and is_refund_agent(agent):
                if order.task == FORGED or order.borrower != host.home.swarm.hex():
                    yield f"the owner ran another swarm's task on {agent}"

    def stepped(self, world: World, process: Running, event: InEvent) -> Iterator[str]:
        for ticket, swarm, to_caller, value in world.refunds.answers[self._answers :]:
            expected = answer_of("caller", ticket.caller) if to_caller else answer_of("staff", swarm)
            if value != expected:
                yield f"a question of {swarm} for {expected.decode()} was answered by {value.decode()}"
        self._answers = len(world.refunds.answers)


def _lent(message: bytes) -> list[str]:
    """Return the agents that a message gives to its recipient."""
    if code_of(message) == MessageType.LEASE_GRANT:
        return [lease.agent for lease in cbor.decode_as(unpack_message(message)[1], LeaseGrant).leases]
    if code_of(message) == MessageType.MOVE_ANSWER:
        return [cbor.decode_as(unpack_message(message)[1], MoveAnswer).agent]
    return []


class Concluded(Checker):
    """Checks that each request ends with its owner's outcome, and that both nodes then stop exchanging messages."""

    name = "hosted-outcome"

    def ended(self, world: World, core: Sequence[Host]) -> Iterator[str]:
        for ticket, story in world.refunds.stories.items():
            if story.outcome is not None and is_honest(world, ticket.caller):
                yield from (f"{ticket} {problem}" for problem in _wrong_outcome(world, story, story.outcome))
        yield from open_requests(world, core)


def _wrong_outcome(world: World, story: Story, row: dict[str, object]) -> Iterator[str]:
    if row["state"] == "CANCELLED" and not story.may_be_cancelled:
        yield f"was cancelled, although no user asked for that: {row['error']}"
    if row["state"] != "DONE":
        return
    if (result := msgspec.json.encode(row["result"])) not in story.results:
        yield f"has the result {result.decode()}, which none of its runs has returned"
        return
    swarm, id_, *_ = msgspec.json.decode(result)
    owner = queen_of(world, swarm)
    if swarm in world.scenario.hosted and owner and owner.process and has_kept_records(world, swarm):
        store = owner.process.node.services.find(TaskStore)
        task = (found := store.get(id_)) and store.whole(found)
        if task is None or task.value != result:
            yield f"has the result {result.decode()}, but {swarm} has stored {task and task.value!r}"


def _is_abandoned(world: World, task: Task) -> bool:
    """Return True if a task may wait forever for a message, because no caller is following it."""
    if task.terms.request is None or not (task.is_suspended or task.awaits_session):
        return False
    if any(host.byzantine and host.home.swarm == task.terms.caller for host in world.hosts.values()):
        return True
    key = task.terms.request.key
    if any(story.has_owners_retry for ticket, story in world.refunds.stories.items() if ticket.key == key):
        return True
    return not world.scenario.expect and not has_kept_records(world, world.owner(task.terms.caller).name)


def open_requests(world: World, core: Sequence[Host]) -> Iterator[str]:
    """Yield what is still unfinished between the hosts in `core`. Yields nothing unless all owners are among them."""
    healed = [host.swarm_name for host in core if queen_of(world, host.swarm_name) is host]
    if not world.scenario.hosted or not all(swarm in healed for swarm in world.scenario.hosted):
        return
    for ticket, story in world.refunds.stories.items():
        is_served = ticket.caller in (*healed, FLEET) and is_honest(world, ticket.caller)
        if is_served and story.action and story.outcome is None and not story.is_abandoned:
            yield f"{ticket} has not ended"
    for host in core:
        if host.swarm_name in world.scenario.hosted and host.process and host is queen_of(world, host.swarm_name):
            for task in host.process.node.services.find(TaskStore).all_active():
                if task.terms.caller and not _is_abandoned(world, task):
                    yield f"{host.name} has not finished task {task.id[:8]}, which serves a request"
    peers = {host.peer: host for host in core}
    for (sender, peer), at in world.hosted_traffic.last_sent.items():
        if sender in core and peer in peers and world.now < at + QUIET:
            yield f"{sender.name} keeps sending messages about requests to {peers[peer].name}"


HOSTED_CHECKERS: tuple[type[Checker], ...] = (RunsOnce, KeptPrivate, Concluded, TruthfulReports, ErasedOnRemoval)
