"""The people in the `hosted` scenario: the caller's user, who follows a request to its end, and the owner's staff.

Each answers a question with the name of their role and swarm, so an agent can tell who has answered.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

import msgspec

from chaos.scenarios.actions import Refund, Refusal, Refuse, Shuffle
from chaos.simulator.customers import row_in
from chaos.simulator.host import Host
from chaos.simulator.world import Handlers, World
from chaos.workloads.refunds import FLEET, FRAUD, NOTE, REFUND, Removal, Ticket
from lending.protocol.borrower.api.reruns import TaskFind, TaskRetry
from lending.protocol.borrower.mailbox.operations import TaskSend
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.borrower.sessions.service import RemoveSession
from lending.protocol.commands.task_commands import Drain, TaskAnswer, TaskStop, TaskSubmit
from lending.protocol.config import config_of
from lending.protocol.effects.agent_io import PoolsChanged
from mesh.protocol.commands import Operation, Outcome, Success
from mesh.protocol.events import Notice
from mesh.protocol.node.node import Node
from mesh.protocol.parsing import Shared
from wire.time import MILLISECOND, SECOND
from zenmesh.codes import Code, code_in

_POLL = SECOND // 2
_TIMEOUT = 10 * SECOND


def answer_of(role: str, swarm: str) -> bytes:
    return msgspec.json.encode(f"{role} {swarm}")


def queen_of(world: World, swarm: str) -> Host | None:
    """Return the host of the swarm's current queen, or None if it is down."""
    queens = [host for host in _running(world) if host.swarm_name == swarm]
    return next((host for host in queens if world.scenario.expect or world.speaks(host)), None)


def _running(world: World) -> list[Host]:
    return [host for host in world.hosts.values() if host.process and isinstance(host.process.node, Node)]


class _User:
    """Repeats a submission until its task has ended, as a client does that may have missed any reply."""

    def __init__(self, world: World, action: Refund) -> None:
        self._world, self._action = world, action
        self._ticket = Ticket(FLEET if action.shared else world.hosts[action.host].swarm_name, action.key)
        self._story = world.refunds.story(self._ticket)
        self._story.action, self._story.allowed = action, 1 + action.retries
        self._rng = world.rng.split(f"refund/{self._ticket}")
        self._request: tuple[Host, int, int, Callable[[Host, Outcome], None]] | None = None  # with its time
        self._cancel_at = None if action.cancel_ms is None else world.now + action.cancel_ms * MILLISECOND
        self._reruns = action.reruns
        self._is_owner_done = action.owner_ms is None
        self._must_remove = action.removes and bool(action.session)
        self._must_find = False  # before the next submission, which would replace a lost task
        self._messages = 0  # that the node has acknowledged

    def poll(self) -> None:
        world = self._world
        if self._request is not None:
            host, request, sent, on_reply = self._request
            if (reply := host.replies.get(request)) is not None or world.now > sent + _TIMEOUT:
                self._request = None
            if reply is not None:
                on_reply(host, reply)
        elif (target := self._choose_host()) is not None:
            self._begin_request(target)
        self._watch_owner()
        if self._story.outcome is None and not self._story.is_abandoned:
            world.later(1 + self._rng.randbelow(_POLL), self.poll)

    def _begin_request(self, host: Host) -> None:
        action, now = self._action, self._world.now
        if self._must_remove:
            self._must_remove = False
            removals = self._world.refunds.removals.setdefault((self._ticket.caller, action.session), [])
            removals.append(removal := Removal(now))
            self._send(host, RemoveSession(type=REFUND.type, name=action.session), partial(self._on_removed, removal))
        elif self._must_find:
            self._send(host, TaskFind(key=action.key), self._on_found)
        else:
            self._story.submitted = self._story.submitted or now
            submit = TaskSubmit(
                type=REFUND.type,
                input=msgspec.json.encode(action),
                key=action.key,
                swarms=action.targets,
                retries=action.retries,
                rerun=False,
                session=action.session or None,
            )
            self._send(host, submit, self._on_task)

    def _send(self, host: Host, operation: Operation, on_reply: Callable[[Host, Outcome], None]) -> None:
        self._request = host, self._ask(host, operation), self._world.now, on_reply

    def _on_removed(self, removal: Removal, host: Host, reply: Outcome) -> None:
        if isinstance(reply, Success):
            removal.confirmed = self._world.now
        elif code_in(reply.message) == Code.SESSION_BUSY and not self._action.shared:  # that may be a repetition
            self._world.refunds.removals[self._ticket.caller, self._action.session].remove(removal)

    def _on_task(self, host: Host, reply: Outcome) -> None:
        if isinstance(reply, Success):
            self._must_find = not self._action.resubmits
            self._react(host, row_in(reply))

    def _on_found(self, host: Host, reply: Outcome) -> None:
        if isinstance(reply, Success):
            self._must_find = False
        elif code_in(reply.message) == Code.UNKNOWN_TASK:
            self._story.is_abandoned = True

    def _on_message_sent(self, host: Host, reply: Outcome) -> None:
        self._messages += isinstance(reply, Success)

    def _choose_host(self) -> Host | None:
        if not self._action.shared:
            return queen_of(self._world, self._ticket.caller)
        return self._rng.choice(hosts) if (hosts := _running(self._world)) else None

    def _ask(self, host: Host, operation: Operation) -> int:
        return self._world.ask(host, Shared(operation=operation) if self._action.shared else operation)

    def _react(self, host: Host, row: dict[str, Any]) -> None:
        if row["ended_ms"] and (row["state"] == "DONE" or not self._reruns):
            self._story.outcome = row
        elif row["ended_ms"]:
            self._reruns -= 1
            self._story.allowed += 1 + self._action.retries
            self._ask(host, TaskRetry(tasks=(row["id"],)))
        elif self._cancel_at is not None and self._world.now >= self._cancel_at:
            self._cancel_at, self._story.may_be_cancelled = None, True
            self._ask(host, TaskStop(task=row["id"]))
        elif (question := row["question"]) and not self._rng.randbelow(3):
            value = answer_of("caller", self._ticket.caller)
            self._ask(host, TaskAnswer(task=row["id"], id=question["id"], value=value))
        elif self._action.messages and (self._messages <= self._action.messages or not self._rng.randbelow(5)):
            number = b"%d" % self._messages  # the extra ones replace those that a takeover or a restore loses
            self._send(
                host, TaskSend(task=row["id"], name=NOTE, value=number, key=number.decode()), self._on_message_sent
            )

    def _watch_owner(self) -> None:
        runs = () if self._is_owner_done else self._world.refunds.executions
        if first := next((one for one in runs if one.ticket == self._ticket and one.order.hosted), None):
            self._is_owner_done = True
            delay = (self._action.owner_ms or 0) * MILLISECOND
            self._world.later(delay, partial(self._intervene, first.swarm, first.order.task))

    def _intervene(self, swarm: str, id_: str) -> None:
        """Let the owner's staff cancel the request's first task, or retry it if it has ended."""
        if (host := queen_of(self._world, swarm)) is None or host.process is None:
            return
        if host.process.node.services.find(TaskStore).active(id_):
            self._story.may_be_cancelled = True
            self._world.ask(host, TaskStop(task=id_))
        else:
            self._story.allowed += 1
            self._story.has_owners_retry = True
            self._world.ask(host, TaskRetry(tasks=(id_,)))


def serve_questions(world: World) -> None:
    """From now on, let each owner's staff answer the questions that are not for callers."""
    world.later(SECOND, partial(serve_questions, world))
    rng = world.rng.split(f"staff/{world.now}")
    for swarm in world.scenario.hosted:
        if (host := queen_of(world, swarm)) is None or host.process is None or host.process.paused:
            continue
        services = host.process.node.services
        for question in list(services.find(Tasks).questions):
            task = services.find(TaskStore).active(question.task)
            is_private = task is not None and (task.type == FRAUD.type or not question.to_caller)
            if is_private and not question.is_timer and not rng.randbelow(3):
                world.ask(host, TaskAnswer(task=question.task, id=question.id, value=answer_of("staff", swarm)))


def _refund(world: World, action: Refund, host: Host) -> None:
    _User(world, action).poll()


def _refuse(world: World, action: Refuse, host: Host) -> None:
    if host.process is None or host not in _running(world):
        return
    process = host.process
    if action.reason is Refusal.DRAIN:
        world.ask(host, Drain())
        for delay in action.for_ms * MILLISECOND, world.scenario.faults_s * SECOND - world.now:  # after any restore
            world.later(delay, partial(_end_drain, world, host, 0))
        return

    def configure(requests_per_day: int) -> None:
        if process.alive:
            pools = (
                replace(one, requests_per_day=requests_per_day) for one in config_of(process.node.context).agents
            )
            process.feed(Notice(body=PoolsChanged(pools=tuple(pools))))

    configure(1)
    world.later(action.for_ms * MILLISECOND, partial(configure, REFUND.requests_per_day))


def _end_drain(world: World, host: Host, request: int) -> None:
    if not isinstance(host.replies.get(request), Success):
        world.later(SECOND, partial(_end_drain, world, host, world.ask(host, Drain(undo=True))))


def _shuffle(world: World, action: Shuffle, host: Host) -> None:
    until = min(world.now + action.for_ms * MILLISECOND, world.scenario.faults_s * SECOND)
    world.hosted_traffic.shuffled[action.host] = action.rate, until


REFUNDING: Handlers = {Refund: _refund, Refuse: _refuse, Shuffle: _shuffle}
