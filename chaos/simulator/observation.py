"""Read-only queries on a simulated world, used to resolve roles and to summarize a run."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from chaos.scenarios.actions import (
    Amend,
    AnyAction,
    Cancel,
    Clog,
    Crash,
    Cut,
    Deceive,
    Disk,
    DiskFault,
    Hangup,
    Link,
    Move,
    Pause,
    Propose,
    Say,
    Start,
    Stop,
    Task,
    Twin,
    Unbook,
    Vote,
)
from chaos.scenarios.roles import SINGLE, agreed_leader
from chaos.scenarios.summary import NO_AGENT, NO_LINK
from chaos.simulator.world import World
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.effects.archive_io import Search
from mesh.protocol.commands import Failure, Success
from mesh.protocol.governance.replica_driver import ReplicaDriver
from mesh.protocol.node.node import Node
from mesh.protocol.shared_log.service import SharedLog

_TASKS = 1_000  # the most running tasks that are searched on one host


def leader(world: World) -> str | None:
    """Return the leader that most swarms report, or None. There is no leader while the creator governs alone.

    In a scenario with shared tasks, return the host that leads their log instead.
    """
    if world.scenario.shared_per_minute:
        logs = {node.context.me.peer: node.services.find(SharedLog) for node in _nodes(world)}
        terms = {log.storage.header.promised: peer for peer, log in logs.items() if log.is_leading}
        return world.instances(terms[max(terms)])[0].name if terms else None
    named = (
        node.context.name_of(node.services.find(ReplicaDriver).replica.leader().swarm)
        for node in _nodes(world)
        if node.context.chain.governed
    )
    return agreed_leader(named, world.scenario.swarms)


def lender(world: World) -> str | None:
    """Return the name of the host that is running the oldest task, or None if no task is running.

    Tasks that run for another swarm take precedence over tasks that a host runs for itself.
    """
    running = [
        (task.at == node.context.me.name, task.submitted_ms, task.at)
        for node in _nodes(world)
        for task in node.services.find(TaskStore).search(Search(state="RUNNING"), _TASKS)
        if task.at in world.hosts and world.hosts[task.at].process is not None
    ]
    return min(running)[2] if running else None


def _nodes(world: World) -> Iterator[Node]:
    """Yield the responsive nodes, excluding fleet hosts that have not joined a federation yet."""
    for process in (host.process for host in world.hosts.values()):
        if process is not None and not process.paused and isinstance(process.node, Node):
            yield process.node


def obstacle(world: World, action: AnyAction) -> str:
    """Return the reason why an action cannot be performed in its hosts' current state, or "" if it can."""
    if isinstance(action, Cut | Clog | Link):
        ends = [{host for host in side if host in world.hosts} for side in (action.sources, action.targets)]
        return "" if all(ends) and len(ends[0] | ends[1]) > 1 else NO_LINK
    for name in (getattr(action, field, None) for field in SINGLE):
        if name is not None and name not in world.hosts:
            return f"{name} does not exist yet"
    host = world.hosts[action.host]
    match action:
        case Crash() | Stop() | Pause() | Vote() | Say() | Cancel() | Amend() | Unbook() if host.process is None:
            return f"{host.name} is down"
        case Pause() if host.process is not None and host.process.paused:
            return f"{host.name} is paused"
        case Start() | Disk(fault=DiskFault.LOST | DiskFault.ROLLBACK) if host.process is not None:
            return f"{host.name} is running"
        case Start() if not world.admitted(host):
            return f"{host.name} is not admitted yet"
        case Hangup() if world.hosts[action.other].peer not in world.links.of(host):
            return f"{host.name} has no connection to {action.other}"
        case Twin() if f"{host.name}'" in world.hosts:
            return f"{host.name} already has a twin"
        case Deceive() if not world.scenario.govern:
            return "voting requires govern to be true"
    return ""


def refusals(world: World) -> Iterator[tuple[AnyAction, str]]:
    """Yield (action, reason) for each action that was refused or never ran.

    This covers actions whose requests were all refused, and tasks that were never assigned an agent.
    """
    answers = [(action, host.replies.get(request)) for action, host, request in world.requests]
    accepted = {id(action) for action, answer in answers if isinstance(answer, Success)}
    for action, answer in answers:
        match answer:
            case Failure(message=message) if id(action) not in accepted:
                yield action, message
            case Success(result=result) if isinstance(action, Task) and world.summary.never_ran(_task_in(result)):
                yield action, NO_AGENT


def started(world: World) -> Iterator[tuple[AnyAction, str]]:
    """Yield each requested move and proposal with its ID. The ID is "" if the node did not accept the request."""
    for action, host, request in world.requests:
        if isinstance(action, Move | Propose):
            answer = host.replies.get(request)
            result = answer.result if isinstance(answer, Success) else {}
            yield action, str(result.get("id" if isinstance(action, Move) else "proposal", ""))


def _task_in(result: Mapping[str, Any]) -> str:
    """Return the ID of a submitted task, or of the first task of a batch."""
    return str(result.get("tasks", [result])[0]["id"])
