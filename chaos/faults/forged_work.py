"""Simulates cheating members, which forge messages about tasks.

A cheating member may pose as a task's lender or borrower, or send the messages as an uninvolved member. It knows the
ID of every recent task, run and lease, because IDs are not secret. However, it has the borrower's permit for a task
only if it was sent that task.

The member's node runs the real code. The forged messages are sent in addition to the node's honest ones.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from chaos.coding.workloads.dialogue import question_of
from chaos.coding.workloads.output import CODER
from chaos.scenarios.actions import Cheat, Trick
from chaos.simulator.host import Host
from chaos.simulator.world import World
from chaos.workloads.workers import ONCE, POOL
from lending.protocol.costs.spending import Usage
from lending.protocol.effects.agent_io import Reply
from lending.protocol.messages import task_messages as work
from lending.protocol.messages.request_messages import ReportedReview, RequestCancel, RequestReport
from lending.protocol.migration.messages import MoveAbort, MoveRequest
from wire import cbor
from wire.frame import pack_message, unpack_message
from wire.ids import PeerId
from wire.rng import Rng
from wire.time import MILLISECOND
from wire.types import Channel, MessageType

FORGED = "forged"  # the ID of a task that was never submitted
_EVERY_MS = 400


class _Victim(NamedTuple):
    """The target of a forged message: a run, its borrower and lender, and a randomly chosen third node."""

    order: work.TaskOrder
    borrower: PeerId
    lender: PeerId
    third: PeerId


_Forged = Iterator[tuple[PeerId, MessageType, Struct]]


def false_result(swarm: str) -> bytes:
    """Return the result that a cheating swarm forges, as JSON."""
    return f'"made up by {swarm}"'.encode()


def cheat(world: World, action: Cheat, host: Host) -> None:
    """Keep forging messages about a recent task until `action` ends."""
    if host in world.core or world.now >= (action.at_ms + action.for_ms) * MILLISECOND:
        return
    host.byzantine = True
    world.later(_EVERY_MS * MILLISECOND, partial(cheat, world, action, host))
    if host.process is None or not world.recent_tasks:
        return
    rng = world.rng.split(f"cheat/{host.name}/{world.now}")
    borrower, sent = rng.choice(world.recent_tasks)
    order = cbor.decode_as(unpack_message(sent.message)[1], work.TaskOrder)
    known = order if sent.peer == host.peer else replace(order, permit=b"")
    victim = _Victim(known, borrower.peer, sent.peer, rng.choice(list(world.hosts.values())).peer)
    if borrower.peer != host.peer:
        for peer, kind, body in TRICKS[action.trick](host, victim, rng):
            world.links.send(host, peer, Channel.MESH, pack_message(kind, cbor.encode_struct(body)))


def _false_results(host: Host, victim: _Victim, rng: Rng) -> _Forged:
    run = victim.order.run
    yield victim.borrower, MessageType.TASK_PROGRESS, work.TaskProgress(run=run, permille=999)
    yield victim.borrower, MessageType.TASK_RESULT, work.TaskResult(run=run, value=false_result(host.name))
    if (order := victim.order).works_on:
        decision = work.ReviewDecision(bytes(16), order.task, work.ReviewState.ACCEPTED)
        review = ReportedReview(decision, work.Proposal(bytes(16), 0, 1, 1, 0, ""), usage=Usage(10**9))
        yield victim.borrower, MessageType.REQUEST_REPORT, RequestReport(order.conversation, 99, review=review)


def _stolen_effects(host: Host, victim: _Victim, rng: Rng) -> _Forged:
    yield victim.borrower, MessageType.EFFECT, work.EffectRequest(victim.order.run, ONCE, rng.randbelow(3))


def _foreign_leases(host: Host, victim: _Victim, rng: Rng) -> _Forged:
    """Impersonate the holder of the run's lease, by sending the lender messages that only the holder may send."""
    order = victim.order
    yield victim.lender, MessageType.EFFECT_ANSWER, work.EffectAnswer(order.run, ONCE, 1, granted=True)
    yield victim.lender, MessageType.TASK_CANCEL, work.TaskCancel(order.run)
    if order.works_on:
        yield victim.lender, MessageType.REQUEST_CANCEL, RequestCancel(order.conversation, (order.task,))
    yield victim.lender, MessageType.TASK_ACK, work.TaskAck(order.run)
    yield victim.lender, MessageType.TASK, replace(order, run=f"{FORGED}.{rng.bytes(4).hex()}", task=FORGED)
    yield victim.lender, MessageType.LEASE_RELEASE, work.LeaseRelease(order.lease)


def _false_moves(host: Host, victim: _Victim, rng: Rng) -> _Forged:
    """Falsely tell the borrower that its run has moved to another lender."""
    to = rng.choice([host.peer, victim.third])
    yield victim.borrower, MessageType.LEASE_STATE, work.LeaseState(victim.order.lease, alive=False, moved_to=to)
    yield victim.borrower, MessageType.TASK_MOVED, work.TaskMoved(victim.order.permit, 2, POOL.agents()[0])


def _pushed_agents(host: Host, victim: _Victim, rng: Rng) -> _Forged:
    """Impersonate the borrower, and ask a third node to take over the run despite the borrower's constraints."""
    move, lease = rng.bytes(16), work.Lease(victim.order.lease, POOL.agents()[0], 1, 1, 0, 3600)
    yield (
        victim.third,
        MessageType.MOVE_REQUEST,
        MoveRequest(move, POOL.type, "", victim.borrower, lease, victim.order),
    )
    yield victim.third, MessageType.MOVE_ABORT, MoveAbort(move, "")


def _false_checkpoints(host: Host, victim: _Victim, rng: Rng) -> _Forged:
    """Falsely report an old, missing or unreadable checkpoint as the run's latest checkpoint."""
    run, start = victim.order.run, victim.order.checkpoint or work.Checkpoint(CODER.coding_agent)
    lies = [start, replace(start, state=rng.bytes(32)), replace(start, coding_agent=FORGED)]
    false = replace(rng.choice(lies), number=1 << 40)
    yield victim.borrower, MessageType.TASK_PROGRESS, work.TaskProgress(run, 500, checkpoint=false)
    if rng.random() < 0.5:
        lost = work.TaskResult(run, None, "it ended", lost=True, conversation_s=rng.randbelow(2), checkpoint=false)
        yield victim.borrower, MessageType.TASK_RESULT, lost


def _false_words(host: Host, victim: _Victim, rng: Rng) -> _Forged:
    """Send a forged steering message and plan approval to the run's lender.

    The same messages go to a third node, in case the run has moved there.
    """
    id_ = question_of(victim.order.run)
    remarks = work.Remark(rng.bytes(4).hex(), FORGED), work.Remark(id_, FORGED, reply=Reply(id_, (), FORGED, True))
    for lender in (victim.lender, victim.third):
        yield lender, MessageType.TASK_STEER, work.TaskSteer(victim.order.run, remarks, 60)


TRICKS: dict[Trick, Callable[[Host, _Victim, Rng], _Forged]] = {
    Trick.FALSE_RESULTS: _false_results,
    Trick.STOLEN_EFFECTS: _stolen_effects,
    Trick.FOREIGN_LEASES: _foreign_leases,
    Trick.FALSE_MOVES: _false_moves,
    Trick.PUSHED_AGENTS: _pushed_agents,
    Trick.FALSE_CHECKPOINTS: _false_checkpoints,
    Trick.FALSE_WORDS: _false_words,
}
