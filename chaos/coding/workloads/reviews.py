"""Simulated users who submit dependent steps across projects, and project owners who review the changes."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from msgspec.structs import replace

from chaos.coding.workloads.output import MAINTAINER
from chaos.scenarios.actions import Amend, AnyAction, Judge, Step, Verdict
from chaos.simulator.host import Host
from chaos.simulator.world import Handlers, World
from chaos.workloads.workers import POOL
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.coding.lender.project.review import Review
from lending.protocol.coding.lender.project.reviews import Reviews
from lending.protocol.commands.review_commands import AcceptReview, RejectReview, SendReviewBack
from lending.protocol.commands.task_commands import TaskSay, TaskStop, TaskSubmit
from lending.protocol.messages.task_messages import ReviewState
from mesh.protocol.commands import Operation
from wire.rng import Rng
from wire.time import MILLISECOND

MOST_STEPS = 6
CHANGES = 0.6  # the share of steps that change an owner's project
AMENDED = 0.2  # the share of those changing steps that the user amends
CANCELLED = 0.25  # the share of verdicts that a cancellation crosses
CROSSING_MS = (-50, -1, 0, 0, 300, 1_500)  # the possible times from such a verdict to the cancellation
MAX_TOKENS = 1_000_000  # high enough that several lost attempts do not exhaust it
BEFORE_FAULT_MS = 600  # the longest time by which a verdict precedes a fault; git needs 500 ms
_LOOK_MS, _PATIENCE_MS = 200, 5_000  # the poll interval and timeout of an owner who waits for a change


def steps(rng: Rng, hosts: Sequence[str], owners: Sequence[str], faults: Sequence[int], end: int) -> list[AnyAction]:
    """Generate one user's dependent steps, and the project owners' decisions on the resulting reviews.

    About half of the decisions are scheduled just before a fault.
    """
    host, at = rng.choice(hosts), rng.randbelow(end // 3 + 1)
    actions: list[AnyAction] = []
    names: list[str] = []
    for number in range(2 + rng.randbelow(MOST_STEPS - 1)):
        at, name = at + 1 + rng.randbelow(1_500), f"step{number}"
        owner = rng.choice(owners) if not names or rng.random() < CHANGES else None
        after = tuple(rng.sample(names, min(len(names), rng.randbelow(3))))
        actions.append(
            Step(at_ms=at, host=host, name=name, other=owner, after=after, max_tokens=MAX_TOKENS if owner else None)
        )
        names.append(name)
        if owner is None:
            continue
        if rng.random() < AMENDED:
            actions.append(Amend(at_ms=at + rng.randbelow(8_000), host=host, name=name))
        for _ in range(3):
            near = rng.choice(faults) - rng.randbelow(BEFORE_FAULT_MS) if faults and rng.random() < 0.5 else 0
            verdict = rng.choice([*Verdict, Verdict.ACCEPT, Verdict.ACCEPT])
            actions.append(Judge(at_ms=near if near > at else at + rng.randbelow(end), host=owner, verdict=verdict))
    return [_crossed(rng, action) for action in actions if action.at_ms < end]


def _crossed(rng: Rng, action: AnyAction) -> AnyAction:
    if isinstance(action, Judge) and rng.random() < CANCELLED:
        return replace(action, cancel_ms=rng.choice(CROSSING_MS))
    return action


def reviews_of(host: Host) -> list[Review]:
    """Return the reviews of a host's node, or [] if the node is down."""
    return [] if host.process is None else list(host.process.node.services.find(Reviews)._reviews.values())


def _task_of(host: Host, step: str) -> Task | None:
    return None if host.process is None else host.process.node.services.find(TaskStore).with_key(f"step/{step}")


def _step(world: World, action: Step, host: Host) -> None:
    submit = TaskSubmit(
        type=POOL.type if action.other is None else MAINTAINER.type,
        swarm=action.other,
        data=action.name.encode(),
        key=f"step/{action.name}",
        max_tokens=action.max_tokens,
        after=tuple(task.id for name in action.after if (task := _task_of(host, name))),
    )
    world.ask_for(action, host, submit)


def _amend(world: World, action: Amend, host: Host) -> None:
    if host.process is None:
        return
    if (task := _task_of(host, action.name)) is None:
        world.summary.skip(action, f"{host.name} has no step {action.name}")
    else:
        text = f"<said {action.host}/{action.name}/{action.at_ms}>"
        world.ask_for(action, host, TaskSay(task=task.id, text=text, key=text))


def _judge(world: World, action: Judge, host: Host) -> None:
    review = next((review for review in reviews_of(host) if review.state is ReviewState.WAITING), None)
    if review is not None:
        ask = {Verdict.ACCEPT: AcceptReview, Verdict.REJECT: RejectReview, Verdict.SEND_BACK: SendReviewBack}
        verdict = ask[action.verdict](review=review.id.hex(), comment=f"{action.verdict} at {action.at_ms}")
        _decide(world, action, host, verdict, review)
        return
    retry = partial(_judge, world, action, host)
    world.postpone(action, f"no change is waiting for review on {host.name}", retry, _LOOK_MS, _PATIENCE_MS)


def _decide(world: World, action: Judge, owner: Host, verdict: Operation, review: Review) -> None:
    """Send a review decision to the node of the project's owner.

    If `action.cancel_ms` is set, the requester also cancels the change request. The value is the delay in
    milliseconds from the decision to the cancellation. A negative value makes the cancellation come first.
    """

    def ask(host: Host | None, operation: Operation) -> None:
        if host is not None and host.process is not None:
            world.ask_for(action, host, operation)

    if action.cancel_ms is None:
        ask(owner, verdict)
        return
    cancel = partial(ask, world.host_of(review.draft.borrower), TaskStop(task=review.draft.conversation))
    world.later(max(0, action.cancel_ms) * MILLISECOND, cancel)
    world.later(max(0, -action.cancel_ms) * MILLISECOND, partial(ask, owner, verdict))


REVIEWING: Handlers = {Step: _step, Amend: _amend, Judge: _judge}
