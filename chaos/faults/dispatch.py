"""Performs the actions of a scenario, and heals hosts for the liveness phase.

`ACTION_HANDLERS` maps each type of action on one host to the function that performs it. An action with a duration is
undone when the duration ends. An action that does not apply, such as starting a running host, has no effect, and the
run's summary reports the reason.
"""

from __future__ import annotations

import errno
from collections.abc import Sequence
from copy import copy
from functools import partial

import msgspec

from chaos.coding.workloads.conversations import CONVERSING
from chaos.coding.workloads.reviews import REVIEWING
from chaos.faults.archive_damage import damage_archive, is_needed
from chaos.faults.forged_requests import forge
from chaos.faults.hostile import HOSTILITY
from chaos.faults.network import restore, sides, spoil
from chaos.faults.restores import restore_home
from chaos.scenarios.actions import (
    Action,
    AnyAction,
    Ask,
    Batch,
    Chat,
    Clock,
    Clog,
    Crash,
    Cut,
    Disk,
    DiskFault,
    Forge,
    Hangup,
    Lag,
    Link,
    Move,
    Pause,
    Pay,
    Refund,
    Remove,
    Restore,
    Roam,
    Send,
    Start,
    Stop,
    Task,
    Workflow,
    Write,
)
from chaos.scenarios.roles import LEADER, PATIENCE_MS, ROLES, Vacant, aim
from chaos.scenarios.scenario import hosts_of
from chaos.simulator.disk import SimulatedDisk
from chaos.simulator.host import Host
from chaos.simulator.observation import leader, lender, obstacle
from chaos.simulator.trace import Kind
from chaos.simulator.world import SECOND, Handlers, World
from chaos.workloads import mailboxes
from chaos.workloads.bookings import BOOKING
from chaos.workloads.governance import GOVERNANCE_ACTIONS
from chaos.workloads.messages import MESSAGING
from chaos.workloads.refund_users import REFUNDING
from chaos.workloads.workers import POOL
from lending.protocol.borrower.mailbox.operations import TaskSend
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.commands.task_commands import (
    MoveAgent,
    TaskAnswer,
    TaskItem,
    TaskStop,
    TaskSubmit,
    TaskSubmitMany,
)
from lending.protocol.migration.source import Moves
from lending.storage.shared_archive import MemorySharedArchive
from lending.storage.task_archive import MemoryArchive
from mesh.protocol.commands import MemoryPut, MemoryRemove
from mesh.protocol.parsing import Shared
from wire.time import MILLISECOND

_USER: tuple[type[Action], ...] = (
    Write,
    Remove,
    Task,
    Move,
    Refund,
    *CONVERSING,
    *REVIEWING,
    *BOOKING,
    *MESSAGING,
    *GOVERNANCE_ACTIONS,
)
_ANSWERS, _ANSWER_EVERY_MS = 4, 3_000
_LOOK_MS, _PATIENCE_MS = 50, 10_000  # the poll interval and timeout of waiting for an agent to start work


def perform(world: World, action: AnyAction) -> None:
    """Perform `action` now. Hosts that do not exist yet are skipped."""
    if any(word in ROLES for word in hosts_of(action)):
        _aim(world, action, min(world.now + PATIENCE_MS * MILLISECOND, world.scenario.faults_s * SECOND))
        return
    if why := obstacle(world, action):
        world.summary.skip(action, why)
    if not isinstance(action, _USER):
        world.performed.append(action)
        named = sides(action) or " ".join(hosts_of(action))
        world.trace.note(world.now, "", Kind.FAULT, type(action).__name__.lower(), named)
    if isinstance(action, Cut | Clog | Link):
        spoil(world, action)
    elif (host := world.hosts.get(action.host)) is not None:
        ACTION_HANDLERS[type(action)](world, action, host)


def _aim(world: World, action: AnyAction, until: int) -> None:
    """Resolve the roles in an action, such as "leader", to hosts, and then perform the action.

    If no host has one of the roles yet, keep retrying until the time `until`, and then skip the action.
    """
    try:
        aimed = aim(action, list(world.hosts), lambda role: leader(world) if role == LEADER else lender(world))
    except Vacant as vacant:
        if world.now + _LOOK_MS * MILLISECOND < until:
            world.later(_LOOK_MS * MILLISECOND, partial(_aim, world, action, until))
        else:
            world.summary.skip(action, str(vacant))
    else:
        aimed = msgspec.structs.replace(aimed, at_ms=world.now // MILLISECOND)
        world.summary.aimed(action, aimed)
        perform(world, aimed)


def heal(world: World, core: Sequence[Host]) -> None:
    """Permanently remove all faults from these hosts, their clocks and disks, and the links between them."""
    for host in core:
        host.lag = 0
        world.rules.lies.pop(host.name, None)
        world.rules.deceivers.pop(host.name, None)
        host.clocks.correct(world.now)
        host.disk.failing.clear()
        host.disk.capacity = host.disk.crash_at = None
        if host.process is not None:
            host.process.fuse = None
            if host.intact_archive is not None:  # instead of waiting an hour for the node's own check
                host.shared_archive.check()
        for other in core:
            if other is not host:
                restore(world, host, other)
    for host in core:
        if host.process is None:
            world.start(host)
        # Drain the inbox, or new events would overtake the delayed ones.
        elif host.process.paused or host.process.inbox:
            host.process.resume()


# processes


def _crash(world: World, action: Crash, host: Host) -> None:
    if host.process is None:
        return
    if action.for_ms is not msgspec.UNSET:
        world.later(action.for_ms * MILLISECOND, partial(world.start, host))
    if action.steps:
        host.disk.crash_at = host.disk.calls + action.steps
        host.process.fuse = action.steps
        host.leaves = action.leaves
        return
    world.crashed(host, f"crashed ({action.leaves})", leaves=action.leaves)


def _pause(world: World, action: Pause, host: Host) -> None:
    process = host.process
    if process is None or process.paused:
        return
    process.paused = True
    world.trace.note(world.now, action.host, Kind.STATE, "paused", None)

    def resume() -> None:
        if process.alive and process.paused:
            world.trace.note(world.now, action.host, Kind.STATE, "resumed", None)
            process.resume()

    world.later(action.for_ms * MILLISECOND, resume)


def _lag(world: World, action: Lag, host: Host) -> None:
    host.lag = action.ms * MILLISECOND

    def catch_up() -> None:
        host.lag = 0
        if host.process is not None and not host.process.paused:
            host.process.resume()

    world.later(action.for_ms * MILLISECOND, catch_up)


def _hangup(world: World, action: Hangup, host: Host) -> None:
    if (other := world.hosts.get(action.other)) is not None:
        world.links.hang_up(host, other)


# disks and clocks


def _disk(world: World, action: Disk, host: Host) -> None:
    match action.fault:
        case DiskFault.FULL:
            host.disk.capacity = host.disk.used()
            world.later(action.for_ms * MILLISECOND, partial(_end_disk_fault, world, host, action.fault))
        case DiskFault.FSYNC_ERROR:
            host.disk.failing["sync"] = errno.EIO
            world.later(action.for_ms * MILLISECOND, partial(_end_disk_fault, world, host, action.fault))
        case DiskFault.BIT_ROT:
            rng = world.rng.split(f"rot/{action.host}/{action.at_ms}")
            host.rotten = host.disk.rot(rng) is not None or host.rotten
        case DiskFault.SHARED_ARCHIVE if is_needed(world, host):
            world.summary.skip(action, "too few other voters have an intact archive")
        case DiskFault.SHARED_ARCHIVE:
            damage_archive(world, host, world.rng.split(f"archive/{action.host}/{action.at_ms}"))
        case DiskFault.LOST if host.process is None:
            host.disk, host.robbed = SimulatedDisk(rng=host.disk.rng), True
            host.archive, host.shared_archive = MemoryArchive(), MemorySharedArchive()
        case DiskFault.ROLLBACK if host.process is None:
            host.disk, host.robbed = SimulatedDisk.from_files(host.image, host.disk.rng), True
            host.archive = copy(host.archive_image or MemoryArchive())
            host.shared_archive = copy(host.shared_archive_image or MemorySharedArchive())
        case _:
            pass


def _end_disk_fault(world: World, host: Host, fault: DiskFault) -> None:
    """End a "disk full" or "fsync error" fault on `host`.

    The disk is looked up when the fault ends, because a crash during the fault replaces the host's disk object.
    """
    if fault is DiskFault.FULL:
        host.disk.capacity = None
    else:
        host.disk.failing.pop("sync", None)
    world.trace.note(world.now, host.name, Kind.DISK, "mended", fault)


def _clock(world: World, action: Clock, host: Host) -> None:
    host.clocks.drift(world.now, action.drift_ppm)
    host.clocks.wall_offset_ms = action.skew_ms
    host.clocks.frozen_ms = None
    if action.frozen:
        host.clocks.freeze(world.now)
    if host.process is not None:
        host.process.reschedule()
    if action.for_ms is not None:
        world.later(action.for_ms * MILLISECOND, partial(_set_clock, world, host, action))


def _set_clock(world: World, host: Host, action: Clock) -> None:
    """Correct the host's clock when the clock fault `action` ends, unless a later action has changed the clock
    again.
    """
    if (host.clocks.wall_offset_ms, host.clocks.drift_ppm) == (action.skew_ms, action.drift_ppm):
        host.clocks.correct(world.now)
        if host.process is not None:
            host.process.reschedule()
        world.trace.note(world.now, host.name, Kind.FAULT, "clock set", "")


# users


def _write(world: World, action: Write, host: Host) -> None:
    text = world.rng.split(f"value/{action.key}/{action.at_ms}").bytes(max(1, action.size // 2)).hex()
    world.ask_for(action, host, MemoryPut(key=action.key, value=f'"{text}"'.encode()))


def _task(world: World, action: Task, host: Host, key: str | None = None) -> None:
    given = msgspec.json.encode(action)
    submit = TaskSubmit(
        type=POOL.type,
        input=given,
        priority=action.priority,
        swarms=action.targets,
        budget=action.budget,
        key=key,
    )
    world.ask_for(action, host, submit)


def _pay(world: World, action: Pay, host: Host) -> None:
    def cancel() -> None:
        if host.process is not None:
            for task in host.process.node.services.find(TaskStore).all_active():
                if task.key == action.order:
                    world.ask(host, TaskStop(task=task.id))

    _task(world, action, host, action.order or None)
    if action.cancel_ms is not msgspec.UNSET:
        world.later(action.cancel_ms * MILLISECOND, cancel)


def _send(world: World, action: Send, host: Host) -> None:
    given, seen = msgspec.json.encode(action), set[str]()

    def send(number: int) -> None:
        """Send a new message and repeat the one before it, even if the task has ended."""
        if host.process is None:
            return
        seen.update(one.id for one in host.process.node.services.find(TaskStore).all_active() if one.input == given)
        for id_ in sorted(seen):
            for one in range(max(0, number - 1), min(number + 1, action.count)):
                world.ask(host, TaskSend(task=id_, name=mailboxes.NAME, value=b"%d" % one, key=f"event-{one}"))

    _task(world, action, host)
    for number in range(action.count + 1):
        world.later((1 + number * action.every_ms) * MILLISECOND, partial(send, number))


def _chat(world: World, action: Chat, host: Host) -> None:
    given, rng = msgspec.json.encode(action), world.rng.split(f"chat/{action.host}/{action.at_ms}")
    session = f"chat-{rng.bytes(4).hex()}"

    def send(number: int) -> None:
        """Repeat the previous message, and send a new one. Shared tasks are submitted through any machine."""
        for one in range(max(0, number - 1), min(number + 1, action.count)):
            submit = TaskSubmit(
                type=POOL.type,
                input=given,
                swarms=action.targets,
                budget=action.budget,
                key=f"{session}/{one}",
                rerun=False,
                session=session,
                if_busy="cancel" if action.interrupts and one % 2 else None,
            )
            if not world.scenario.shared_per_minute:
                if host.process is not None:
                    world.ask(host, submit)
            elif hosts := [host for host in world.hosts.values() if host.process is not None]:
                world.ask(rng.choice(hosts), Shared(operation=submit))

    world.summary.did(action)
    for number in range(action.count + 1):
        world.later(number * action.every_ms * MILLISECOND, partial(send, number))


def _ask(world: World, action: Ask, host: Host) -> None:
    given, seen = msgspec.json.encode(action), set[tuple[str, str]]()

    def answer(number: int) -> None:
        """Answer every question that the task has ever had, whether or not it is still open."""
        if host.process is None:
            return
        services = host.process.node.services
        for question in services.find(Tasks).questions:
            if (task := services.find(TaskStore).active(question.task)) and task.input == given:
                seen.add((task.id, question.id))
        for id_, question_id in sorted(seen):
            world.ask(host, TaskAnswer(task=id_, id=question_id, value=b"%d" % number))

    _task(world, action, host)
    for number in range(_ANSWERS):
        world.later((action.after_ms + number * _ANSWER_EVERY_MS) * MILLISECOND, partial(answer, number))


def _batch(world: World, action: Batch, host: Host) -> None:
    items = (TaskItem(input=msgspec.Raw(msgspec.json.encode(action))),) * action.count
    submit = TaskSubmitMany(
        type=POOL.type, items=items, priority=action.priority, swarms=action.targets, budget=action.budget
    )
    world.ask_for(action, host, submit)


def _move(world: World, action: Move, host: Host) -> None:
    other = world.hosts.get(action.other or "")
    if other is None and action.other is not None:
        return
    working = [] if host.process is None else host.process.node.services.find(Moves).movable()
    if working:
        swarm = None if other is None else other.home.owner or other.name
        world.ask_for(action, host, MoveAgent(agent=working[0], swarm=swarm))
        return
    retry = partial(_move, world, action, host)
    world.postpone(action, f"no agent is working on {host.name}", retry, _LOOK_MS, _PATIENCE_MS)


def _remove(world: World, action: Remove, host: Host) -> None:
    world.ask_for(action, host, MemoryRemove(key=action.key))


ACTION_HANDLERS: Handlers = {
    Crash: _crash,
    Start: lambda world, action, host: world.start(host),
    Stop: lambda world, action, host: world.stop(host),
    Pause: _pause,
    Lag: _lag,
    Hangup: _hangup,
    Roam: lambda world, action, host: world.roam(host),
    Disk: _disk,
    Restore: restore_home,
    Clock: _clock,
    **HOSTILITY,
    Write: _write,
    Remove: _remove,
    Task: _task,
    Batch: _batch,
    Pay: _pay,
    Ask: _ask,
    Send: _send,
    Chat: _chat,
    Workflow: _task,
    Move: _move,
    Forge: forge,
    **REFUNDING,
    **CONVERSING,
    **REVIEWING,
    **BOOKING,
    **MESSAGING,
    **GOVERNANCE_ACTIONS,
}
