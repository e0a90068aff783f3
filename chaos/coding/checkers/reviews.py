"""Properties A11, A12: the guarantees of dependent steps and of reviews.

A11: a step starts only after its dependencies, and has one result.

A12: only the project's owner decides on a change, and the borrower learns the decision. Each accepted change has one
branch, and later steps on the same project start from that change.

Hosts that are Byzantine, or have a lost or corrupted disk, are exempt. A review ends if the owner or the borrower
leaves the federation.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from chaos.checkers.base import Checker
from chaos.checkers.replication.convergence import forked
from chaos.checkers.tasks.journals import Journal, Journals
from chaos.checkers.tasks.lending import honest, is_sound
from chaos.coding.workloads.reviews import reviews_of
from chaos.simulator.host import Host, Running
from chaos.simulator.world import World
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.coding.lender.project.review import Review
from lending.protocol.commands.review_commands import AcceptReview, RejectReview, SendReviewBack
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.effects.archive_io import Search
from lending.protocol.messages.task_messages import ReviewState
from mesh.protocol.commands import Operation
from mesh.protocol.effects import Persist, RecordKind
from mesh.protocol.members.former_members import Handled
from wire import cbor
from wire.ids import PeerId

_TURNS = 100  # the most turns of one conversation that are searched
_COMMANDS = {
    ReviewState.ACCEPTING: AcceptReview,
    ReviewState.ACCEPTED: AcceptReview,
    ReviewState.REJECTED: RejectReview,
    ReviewState.SENT_BACK: SendReviewBack,
}


class Reviewed(Checker):
    """Checks that review records match the project owner's actual decisions and git branches.

    Both the owner's records and the borrower's records are checked.
    """

    name = "reviewed"

    def __init__(self) -> None:
        self._asked: dict[tuple[str, type], bytes | None] = {}  # by (review, command): the files the owner saw
        self._reviews: dict[tuple[PeerId, str], Review] = {}  # by owner and task, as last written
        self._parted: set[tuple[PeerId, PeerId]] = set()  # an owner has deleted the changes of this borrower
        self._revised: dict[bytes, bytes] = {}  # by review: the review of its revision
        self._ended = Journals()  # the first record in which each task had ended
        self._given: dict[str, list[str]] = {}  # the turns whose outcomes each task got

    def asking(self, world: World, process: Running, request: int, operation: Operation) -> None:
        if isinstance(operation, AcceptReview | RejectReview | SendReviewBack):
            for review in reviews_of(process.host):
                if review.id.hex() == operation.review:
                    self._asked[operation.review, type(operation)] = review.draft.changes

    def persisted(self, world: World, process: Running, record: Persist) -> Iterator[str]:
        if not (world.scenario.owners and honest(process.host)):
            return
        if record.kind is RecordKind.DEPARTED:
            swarm = cbor.decode_as(record.body, Handled).swarm
            self._parted |= {(process.host.peer, one.peer) for one in world.hosts.values() if one.home.swarm == swarm}
        elif record.kind is RecordKind.REVIEW:
            review = cbor.decode_as(record.body, Review)
            yield from (
                f"review {review.id.hex()[:8]} {what}" for what in self._of_owner(world, process.host, review)
            )
        elif record.kind is RecordKind.TASK and (task := cbor.decode_as(record.body, Task)).raw:
            if (ended := self._ended.of(process, task)) is None or not is_sound(world, process.host):
                return
            yield from (f"task {task.id[:8]} {what}" for what in self._of_borrower(world, process, task, ended))

    def _of_owner(self, world: World, host: Host, review: Review) -> Iterator[str]:
        before = self._reviews.get((host.peer, review.draft.task), review)
        self._reviews[host.peer, review.draft.task] = review
        if review.id in self._revised:  # a departure has erased a review that a revision replaced
            self._reviews[host.peer, review.draft.task] = before
            return
        # A record may survive a crash without having been reported as durable, so `before` may be out of date.
        if review.revises is not None and before.id != review.id:
            if self._is_unasked(review.revises, ReviewState.SENT_BACK):
                yield "is the revision of a change that was not sent back"
            if self._revised.setdefault(review.revises, review.id) != review.id:
                yield "is a second revision of the same change"
            before = review
        requesters = world.instances(review.draft.borrower)
        if before.id != review.id and not all(is_sound(world, one) for one in requesters):
            before = review  # a twin resubmitted a task whose result was already acknowledged
        if (first := world.host_of(before.draft.borrower)) and any(
            one.home.swarm == first.home.swarm for one in requesters
        ):  # a new queen inherits the review
            before = replace(before, draft=replace(before.draft, borrower=review.draft.borrower))
        erased = (host.peer, review.draft.borrower) in self._parted and review.draft.changes is None
        if before.id != review.id or (before.draft != review.draft and not erased):
            yield "is a second change for the same task"
        if not before.is_pending and before.state is not review.state:
            yield f"changed from {before.state} to {review.state}"
        if self._is_unasked(review.id, review.state):
            yield f"is {review.state} without a decision by its owner"
        yield from self._builds(host, review)
        yield from self._branches(host, review)

    def _builds(self, host: Host, review: Review) -> Iterator[str]:
        below = {bytes.fromhex(one.review) for one in review.draft.start.builds_on}
        if any(self._is_unasked(one, ReviewState.ACCEPTED) for one in below):
            yield "builds on a change that its owner never accepted"
        for id_ in self._given.get(review.draft.task, ()):
            if needed := self._reviews.get((host.peer, id_)):
                turns = (one.id for one in self._reviews.values() if one.draft.key == needed.draft.key)
                if below.isdisjoint(turns) and not review.draft.lacks:
                    yield f"is missing the change from task {id_[:8]} and does not report the omission"

    def _is_unasked(self, review: bytes, state: ReviewState) -> bool:
        return state in _COMMANDS and (review.hex(), _COMMANDS[state]) not in self._asked

    def _branches(self, host: Host, review: Review) -> Iterator[str]:
        id_ = review.id.hex()
        made = {name: order.files for name, order in host.workspaces.branches.items() if order.review == id_}
        if review.state is ReviewState.ACCEPTED and made != {review.branch: self._asked.get((id_, AcceptReview))}:
            yield "is accepted, but does not have exactly one branch with the content that its owner reviewed"
        elif made and review.state not in (ReviewState.ACCEPTING, ReviewState.ACCEPTED):
            yield f"is {review.state}, but has a branch"

    def _of_borrower(self, world: World, process: Running, task: Task, ended: Journal) -> Iterator[str]:
        if task.ended and task.id not in ended.tasks:
            ended.add(process, task)
        first = ended.tasks[task.id] if task.ended else task
        is_revised = task.review is not None and bool(task.review.comments)
        if first.state is not task.state or (_outcome(first) != _outcome(task) and not is_revised):
            yield "has a second result"
        if (
            task.review is not None
            and _is_honest(world, task)
            and self._is_unasked(task.review.id, task.review.state)
        ):
            yield f"records its change as {task.review.state} without a decision by the owner"
        if task.state is TaskState.RUNNING and task.after:
            given = [one.task for one in task.given.earlier] if task.given else []
            self._given[task.id] = given
            if len(given) != len(task.after):
                yield "started without the outcomes of its dependencies"
            for id_ in given:
                yield from self._needed(world, process.node.services.find(TaskStore), id_)

    def _needed(self, world: World, store: TaskStore, id_: str) -> Iterator[str]:
        turn = store.get(id_)
        if turn is None or turn.state is not TaskState.DONE:
            yield f"started before task {id_[:8]} was done"
        elif turn.works_on and _is_honest(world, turn):
            turns = store.search(Search(conversation=turn.conversation), _TURNS)
            own = (one for one in turns if one.change.request_id == turn.change.request_id)
            changed = any(one.review for one in own if one.number <= turn.number)
            if changed and (turn.review is None or self._is_unasked(turn.review.id, ReviewState.ACCEPTED)):
                yield f"started before the change from task {id_[:8]} was accepted"

    def ended(self, world: World, core: Sequence[Host]) -> Iterator[str]:
        yield from undecided(world, core)
        for host in filter(honest, core):
            held = {review.id: review for review in reviews_of(host)}
            for (owner, _), review in self._reviews.items():
                if owner == host.peer and host.process is not None and review.id not in held:
                    yield f"{host.name} lost review {review.id.hex()[:8]}"
            for review in held.values():
                yield from (f"review {review.id.hex()[:8]} {what}" for what in self._branches(host, review))


def undecided(world: World, core: Sequence[Host]) -> list[str]:
    """Return a message for each unfinished review among the hosts in `core`.

    A review is unfinished if it was accepted but has no branch yet, or if its decision has not reached the borrower.
    """
    hosts = {host.peer: host for host in core if world.scenario.owners and host.process and honest(host)}
    banned, found = forked(core) if hosts else set(), []
    for owner in hosts.values():
        revised = {review.revises for review in reviews_of(owner)}
        for review in reviews_of(owner):
            borrower, short = hosts.get(review.draft.borrower), review.id.hex()[:8]
            if review.state is ReviewState.ACCEPTING:
                found.append(f"{owner.name} never created the branch for review {short}")
            elif (
                borrower is not None
                and borrower.process is not None
                and not (review.is_pending or review.id in revised)
            ):
                task = borrower.process.node.services.find(TaskStore).get(review.draft.task)
                speak = all(world.speaks(one) and one.home.swarm not in banned for one in (owner, borrower))
                if (
                    speak
                    and is_sound(world, borrower)
                    and task
                    and task.review
                    and not (task.review.shown_state is review.state or _has_lapsed(task))
                ):
                    found.append(f"{borrower.name} was never notified that review {short} is {review.state}")
    return found


def _has_lapsed(task: Task) -> bool:
    """Return True if the borrower marked the task's review as expired because either party left the federation.

    The project's owner may not know about the departure, so the owner's record of the review may differ.
    """
    return task.review is not None and task.review.state is ReviewState.EXPIRED and bool(task.review.note)


def _outcome(task: Task) -> tuple[object, ...]:
    """Return a task's result and review ID, so that the caller can detect a task with two different results.

    The review ID is included only for a task in state DONE. A cancelled task may still receive a review that the
    project's owner created before the cancellation arrived.
    """
    return task.value, task.state is TaskState.DONE and task.review and task.review.id


def _is_honest(world: World, task: Task) -> bool:
    """Return True if the task's lender is honest."""
    return all(map(honest, world.instances(PeerId(task.lender))))
