"""The people in the `hosted` scenario: the caller's user, who follows a request to its end, and the owner's staff.

Each answers a question with the name of their role and swarm, so an agent can tell who has answered.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

import msgspec

from chaos.scenarios.actions import Action, Refund, Refusal, Refuse, Shuffle
from chaos.simulator.customers import row_in
from chaos.simulator.host import Host
from chaos.simulator.world import World
from chaos.workloads.refunds import FLEET, FRAUD, REFUND, Ticket
from lending.protocol.borrower.api.reruns import TaskRetry
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.commands.task_commands import Drain, TaskAnswer, TaskStop, TaskSubmit
from lending.protocol.config import config_of
from lending.protocol.effects.agent_io import PoolsChanged
from mesh.protocol.commands import Operation, Success
from mesh.protocol.events import Notice
from mesh.protocol.node.node import Node
from mesh.protocol.parsing import Shared
from wire.time import MILLISECOND, SECOND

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
        self._request: tuple[Host, int, int] | None = None  # with its time
        self._cancel_at = None if action.cancel_ms is None else world.now + action.cancel_ms * MILLISECOND
        self._reruns = action.reruns
        self._is_owner_done = action.owner_ms is None

    def poll(self) -> None:
        world = self._world
        if self._request is not None:
            host, request, sent = self._request
            if isinstance(reply := host.replies.get(request), Success):
                self._react(host, row_in(reply))
            if reply is not None or world.now > sent + _TIMEOUT:
                self._request = None
        elif (target := self._choose_host()) is not None:
            action = self._action
            given = msgspec.json.encode(action)
            submit = TaskSubmit(
                type=REFUND.type,
                input=given,
                key=action.key,
                swarms=action.targets,
                retries=action.retries,
                rerun=False,
            )
            self._request = target, self._ask(target, submit), world.now
        self._watch_owner()
        if self._story.outcome is None:
            world.later(1 + self._rng.randbelow(_POLL), self.poll)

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


def _refund(world: World, action: Refund) -> None:
    if action.host in world.hosts:
        _User(world, action).poll()


def _refuse(world: World, action: Refuse) -> None:
    if (host := world.hosts.get(action.host)) is None or host.process is None or host not in _running(world):
        return
    process = host.process
    if action.reason is Refusal.DRAIN:
        world.ask(host, Drain())
        world.later(action.for_ms * MILLISECOND, partial(_end_drain, world, host, 0))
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


def _shuffle(world: World, action: Shuffle) -> None:
    until = min(world.now + action.for_ms * MILLISECOND, world.scenario.faults_s * SECOND)
    world.hosted_traffic.shuffled[action.host] = action.rate, until


REFUNDING: dict[type[Action], Callable[[World, Any], None]] = {Refund: _refund, Refuse: _refuse, Shuffle: _shuffle}
