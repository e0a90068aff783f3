"""Simulates a lying caller of hosted agents.

It knows what no real caller could: other callers' requests, the owner's current token, and the IDs of the owner's
private questions. Its node runs the real code, and the forged messages are sent in addition.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from chaos.faults.forged_work import FORGED, false_result
from chaos.scenarios.actions import Forge
from chaos.simulator.host import Host, Running
from chaos.simulator.world import World
from chaos.workloads.refund_users import answer_of
from chaos.workloads.refunds import FRAUD, REFUND
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.hosted.messages import (
    DEADLOCKED,
    Blockage,
    HostedAnswer,
    HostedReport,
    HostedRequest,
    HostedTurn,
    Status,
    StreamPosition,
)
from lending.protocol.messages import task_messages as work
from lending.protocol.migration.messages import MoveRequest
from wire import cbor
from wire.frame import pack_message
from wire.ids import PeerId
from wire.rng import Rng
from wire.time import MILLISECOND
from wire.types import Channel, MessageType
from zenmesh.agent_contract import MAX_WAITS

_EVERY_MS = 200


class _Target(NamedTuple):
    """A recent request, with the owner's current token."""

    request: HostedRequest
    caller: Host
    owner: Running


_Forged = Iterator[tuple[PeerId, MessageType, Struct]]


def forge(world: World, action: Forge, host: Host) -> None:
    """Keep forging messages about a recent request until `action` ends."""
    traffic = world.hosted_traffic
    if world.core or world.now >= (action.at_ms + action.for_ms) * MILLISECOND:
        return
    host.byzantine = True
    world.later(_EVERY_MS * MILLISECOND, partial(forge, world, action, host))
    if host.process is None or not traffic.requests:
        return
    rng = world.rng.split(f"forge/{host.name}/{world.now}")
    caller, peer, request = rng.choice(traffic.requests)
    if (owner := world.instances(peer)[0].process) is not None and peer != host.peer:
        target = _Target(replace(request, token=traffic.tokens.get(peer, b"")), caller, owner)
        for to, kind, body in rng.choice(_LIES)(host, target, rng):
            world.links.send(host, to, Channel.MESH, pack_message(kind, cbor.encode_struct(body)))


def _to_owner(target: _Target, **changes: object) -> tuple[PeerId, MessageType, Struct]:
    return target.owner.host.peer, MessageType.HOSTED_REQUEST, replace(target.request, **changes)


def _stolen_key(host: Host, target: _Target, rng: Rng) -> _Forged:
    """Run, watch, acknowledge or cancel another caller's request, under its key or that of the owner's task."""
    tasks = target.owner.node.services.find(TaskStore).all_active()
    key = rng.choice(tasks).key if tasks and rng.randbelow(2) else target.request.key
    lies: list[dict[str, object]] = [
        {},
        {"work": None},
        {"work": None, "cancel": True},
        {"number": 0, "seen": 1 << 40},
    ]
    yield _to_owner(target, key=key, **rng.choice(lies))


def _odd_fields(host: Host, target: _Target, rng: Rng) -> _Forged:
    assert target.request.work is not None, "only requests with work are overheard"
    lies = {"type": FRAUD.type, "input": b"{", "raw": True, "user": "staff", "schema": rng.bytes(8), "priority": 255}
    lies |= {"deadline_s": 1, "max_tokens": 0, "max_micro_usd": 0, "traceparent": "\x00", "hops": 1 << 40}
    yield _to_owner(
        target,
        id=rng.choice((target.request.id, rng.bytes(16))),
        key=rng.choice((target.request.key, "/", "\x00", "\x1ehosted", "é" * 128)),
        work=replace(target.request.work, **dict(rng.sample(list(lies.items()), rng.randbelow(3)))),
        was_accepted=not rng.randbelow(5),
        may_leave=not rng.randbelow(2),
        cancel=not rng.randbelow(5),
        stream=StreamPosition(rng.randbelow(1 << 48), rng.randbelow(1 << 20)),
    )


def _false_answers(host: Host, target: _Target, rng: Rng) -> _Forged:
    """Answer all of the owner's open questions, for each of its requests."""
    services, value = target.owner.node.services, answer_of("caller", host.swarm_name)
    answers = tuple(HostedAnswer(one.id, value) for one in services.find(Tasks).questions)[:MAX_WAITS]
    for task in services.find(TaskStore).all_active():
        if (origin := task.terms.request) is not None:
            yield _to_owner(target, id=origin.id, key=origin.key, work=None, answers=answers)


def _stolen_turn(host: Host, target: _Target, rng: Rng) -> _Forged:
    """Remove another caller's session, cancel its running tasks as lost, and ask for their costs."""
    assert target.request.work is not None, "only requests with work are overheard"
    removal = replace(target.request.work, resets_session=True, removals=(rng.randbelow(1 << 48),))
    for task in target.owner.node.services.find(TaskStore).all_active():
        if (origin := task.terms.request) is not None:
            session = replace(removal, session=task.terms.session)
            yield _to_owner(target, work=session, lost=origin.id, is_awaited=True, cancel=not rng.randbelow(2))
            yield _to_owner(target, cost_of=task.id)


def _false_reports(host: Host, target: _Target, rng: Rng) -> _Forged:
    """Pose as the owner, to end another caller's request or to send it elsewhere."""
    request, status = target.request, rng.choice((Status.DONE, Status.BUSY, Status.CANCELLED))
    report = HostedReport(id=request.id, number=request.number, token=request.token, version=1 << 40, status=status)
    report = replace(report, removals=(1 << 48,), blocker=HostedTurn(request.id, FORGED))
    report = replace(report, may_spend=True, ignored_fields=FORGED, blockage=Blockage(DEADLOCKED, b"", 0))
    yield target.caller.peer, MessageType.HOSTED_REPORT, replace(report, value=false_result(host.name))


def _ordinary_borrowing(host: Host, target: _Target, rng: Rng) -> _Forged:
    """Try to lease the owner's agents, to send them a task, or to move a run to them."""
    owner, pool = target.owner.host, rng.choice((REFUND, FRAUD))
    on_behalf = rng.choice((b"", target.caller.home.swarm, owner.home.swarm))
    yield owner.peer, MessageType.LEASE_REQUEST, work.LeaseRequest(rng.bytes(16), pool.type, 1, 60, caller=on_behalf)
    tasks = [one for one in target.owner.node.services.find(TaskStore).all_active() if one.on is not None]
    task = rng.choice(tasks) if tasks else None
    lease = work.Lease(task.on if task and task.on else rng.bytes(16), pool.agents()[0], 1, 1, 0, 3600)
    run = f"{FORGED}.{rng.bytes(4).hex()}"
    order = work.TaskOrder(lease.id, run, FORGED, target.request.key, b"1", 60, request_key=target.request.key)
    yield owner.peer, MessageType.TASK, order
    for borrower in (host, owner):
        yield (
            owner.peer,
            MessageType.MOVE_REQUEST,
            MoveRequest(rng.bytes(16), pool.type, "", borrower.peer, lease, order),
        )
    if task is not None:
        yield owner.peer, MessageType.TASK_RESULT, work.TaskResult(run=task.run, value=false_result(host.name))
        yield owner.peer, MessageType.TASK_CANCEL, work.TaskCancel(task.run)


_LIES: tuple[Callable[[Host, _Target, Rng], _Forged], ...] = (
    _stolen_key,
    _odd_fields,
    _false_answers,
    _false_reports,
    _ordinary_borrowing,
    _stolen_turn,
)
