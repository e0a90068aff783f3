"""Tasks that depend on other tasks (`task submit --after`).

    blocked ──all earlier tasks are DONE──► ready ──CombineResults, if they changed files──► in the queue
       └──one has failed or was cancelled──► ends the same way, with the reason

An earlier task that changed its lender's project counts as done once the owner has accepted its change, or a revised
change from a later turn of the same conversation. If the owner does not accept the change, the task counts as failed.

A client sees all these states as QUEUED. Only `Task.blocked` is stored: the rest is recomputed after a restart.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct

from lending.protocol.borrower.api.replies import output_of
from lending.protocol.borrower.api.service import BorrowerState, TaskService
from lending.protocol.borrower.api.submission import MAX_BYTES
from lending.protocol.borrower.notices import TaskBlocked, TaskEnded, TaskReviewed
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.records.views.review import Review, judged_turn
from lending.protocol.coding.borrower.resolutions import some_paths
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.effects.agent_io import MAX_AFTER, MAX_CONFLICTS, MAX_TEXTS, After, Earlier
from lending.protocol.effects.chunk_io import CombineResults, EarlierFiles, ResultsCombined
from lending.protocol.messages.task_messages import MAX_VALUE, ReviewState
from lending.protocol.plans.budgets import Budgets
from lending.protocol.plans.checks import Checks
from mesh.protocol.core.service import OnNotice
from mesh.protocol.effects import Instruct
from mesh.protocol.outbox import Outbox
from wire.errors import StoreError
from wire.ids import PeerId
from wire.time import Instant, seconds
from zenmesh.codes import Code, Coded, code_in

COMBINING = 4  # the maximum number of tasks whose inputs are combined concurrently
LOOK_AGAIN = seconds(1)  # the retry interval while there is not enough memory for the ready tasks' inputs
MERGED = b'"The results were merged without a conflict."'
_ROW = 512  # bytes of an `Earlier` without its texts, at most


class Stopped(Exception):
    """Raised when a task can never start."""

    def __init__(self, why: str, state: TaskState = TaskState.FAILED, code: str = Code.DEPENDENCY_FAILED) -> None:
        super().__init__(why)
        self.error = Coded(code, why)
        self.state = state


class Dependencies(TaskService):
    """Blocks each task until its dependencies are done, then passes their outcomes to it."""

    def __init__(self, borrower: BorrowerState, checks: Checks) -> None:
        super().__init__(borrower)
        self._checks = checks
        self.budgets = Budgets(self._store)
        self._waiting: dict[str, dict[str, Task]] = {}  # the blocked tasks, by each earlier task that they await
        self._open: dict[str, set[str]] = {}  # the earlier tasks that each blocked task awaits
        self._ready: dict[str, Task] = {}
        self._combining: dict[str, tuple[Task, list[Task]]] = {}

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {
            TaskBlocked: self._on_blocked,
            TaskEnded: self._on_ended,
            TaskReviewed: lambda notice, now, out: self._look_again([notice.task], now, out),
            ResultsCombined: self._on_combined,
        }

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """Recheck the tasks that wait for a review, since the project's owner may have left the federation."""
        self._look_again([id_ for id_ in self._waiting if self._store.active(id_) is None], now, out)

    def begin(self, now: Instant, out: Outbox) -> None:
        for task in self._store.all_active():
            if task.blocked:
                out.notify(TaskBlocked(task))

    def _on_blocked(self, notice: TaskBlocked, now: Instant, out: Outbox) -> None:
        self._look(notice.task, now, out)
        self._release(now, out)

    def _look_again(self, reviewed: list[str], now: Instant, out: Outbox) -> None:
        if waiting := [task for id_ in reviewed for task in self._waiting.pop(id_, {}).values()]:
            for task in waiting:
                self._look(task, now, out)
            self._release(now, out)

    def _on_ended(self, notice: TaskEnded, now: Instant, out: Outbox) -> None:
        ended = notice.task
        for id_ in self._open.pop(ended.id, ()):
            self._waiting.get(id_, {}).pop(ended.id, None)
        if waiting := self._waiting.pop(ended.id, None):
            for task in waiting.values():
                (open_ := self._open.get(task.id, set())).discard(ended.id)
                if not open_ or ended.state is not TaskState.DONE or ended.next_turn or ended.works_on:
                    self._look(task, now, out)
            self._release(now, out)

    def _look(self, task: Task, now: Instant, out: Outbox) -> None:
        """Make a blocked task wait for its open dependencies, or mark it as ready if there are none."""
        if not task.blocked or task.ended:
            return
        try:
            open_ = [turn for turn in self._outcomes(task) if _holds_back(turn, task)]
        except Stopped as stopped:
            self._tasks.terminate(task, stopped.state, stopped.error, now, out)
            return
        self._open[task.id] = {turn.id for turn in open_}
        if (awaits := next(map(_awaited, open_), "")) != task.awaits:
            task.awaits = str(awaits)
            task.awaits_code = code_in(awaits)
            self._tasks.changed(task, now, out)
        for turn in open_:
            self._waiting.setdefault(turn.id, {})[task.id] = task
        if not open_ and task.id not in self._combining:
            self._ready[task.id] = task

    def _outcomes(self, task: Task) -> list[Task]:
        """Return the turn that determines the outcome of each of a task's dependencies.

        Raises Stopped if a dependency failed, or if its change will never be accepted.
        """
        turns = [self._outcome(id_) for id_ in task.after]
        for turn in () if task.before_acceptance else turns:
            if turn.review is not None and (why := self.unaccepted(turn.at, turn.review)):
                raise Stopped(f"it needs the change of {turn.label}, which {why}")
        return turns

    def unaccepted(self, owner: str, review: Review) -> str:
        """Return why a change will never be accepted, as a clause that follows "which" in a message.

        Return an empty string if the change has been accepted or still may be.
        """
        lender = PeerId(review.lender)
        is_gone = self._context.swarm_of(lender) is None and lender not in self._context.may_follow
        if review.state is ReviewState.WAITING and is_gone:
            return f"was awaiting review when {owner} left the federation"
        if review.withdrawn:
            return "was cancelled"
        why = {
            ReviewState.REJECTED: f"{owner} has rejected" + (f": {review.comment[:300]}" if review.comment else ""),
            ReviewState.EXPIRED: f"{owner} has not reviewed" + (f": {review.note}" if review.note else " in time"),
            ReviewState.SENT_BACK: f"{owner} has sent back; {review.note or 'the next turn left no change'}",
            ReviewState.REPLACED: "a later turn has withdrawn",
        }
        return why.get(review.state, "")

    def _outcome(self, id_: str) -> Task:
        """Return the turn that determines the outcome of the dependency `id_`.

        Raises Stopped if that turn failed or was cancelled.
        """
        try:
            task = self._store.get(id_)
            turns = [] if task is None else self._store.with_next_turns(task)
        except StoreError as error:
            raise Stopped(f"it needs task {id_[:8]}, which cannot be read: {error}") from error
        if not turns or turns[-1].next_turn:
            raise Stopped(f"it needs task {id_[:8]}, which was removed")
        task = judged_turn(turns)
        if task.state is TaskState.CANCELLED:
            raise Stopped(f"it needs {task.label}, which was cancelled", TaskState.CANCELLED)
        if task.state is TaskState.FAILED:
            cause = "an earlier task failed" if task.code == Code.DEPENDENCY_FAILED else task.error
            raise Stopped(f"it needs {task.label}, which failed: {cause[:300]}")
        return task

    def _release(self, now: Instant, out: Outbox) -> None:
        """Start preparing the tasks whose dependencies are done, pausing if the queue is using too much memory."""
        while len(self._combining) < COMBINING and (task := self._next_ready()) is not None:
            if self._store.load_in_memory()[1] >= MAX_BYTES and self._tasks.queue:
                self._context.timers.set("dependencies", now + LOOK_AGAIN, self._release)
                break
            del self._ready[task.id]
            try:
                if not task.ended:
                    self._prepare(task, now, out)
            except Stopped as stopped:
                self._tasks.terminate(task, stopped.state, stopped.error, now, out)
        self._tasks.may_begin(now, out)

    def _next_ready(self) -> Task | None:
        """Return the next task whose dependencies are done, or None.

        A task is skipped if it shares a dependency with a task whose inputs are being merged. At most `COMBINING`
        merges run concurrently, and this rule prevents one slow dependency from occupying all of those slots.
        """
        busy = {id_ for task, _ in self._combining.values() for id_ in task.after}
        return next((task for task in self._ready.values() if busy.isdisjoint(task.after)), None)

    def _prepare(self, task: Task, now: Instant, out: Outbox) -> None:
        turns = self._outcomes(task)
        if any(_holds_back(turn, task) for turn in turns):  # an earlier task has started another turn meanwhile
            self._look(task, now, out)
            return
        results = tuple(filter(None, (self._files_of(turn, now) for turn in turns)))
        if not results:
            self._unblock(task, turns, ResultsCombined(task=task.id), now, out)
            return
        self._combining[task.id] = task, turns
        files, most = task.files if task.repo else None, _room(task) // len(turns) + 1
        out.add(Instruct(order=CombineResults(task=task.id, files=files, results=results, diff_bytes=most)))

    def _files_of(self, turn: Task, now: Instant) -> EarlierFiles | None:
        if not (turn.repo and turn.files and turn.result_files):
            return None
        if not self._store.has_files(turn, now):
            raise Stopped(f"it needs the changes from {turn.label}, which are older than 7 days")
        subject = turn.summary.strip().partition("\n")[0]
        checked = turn.check.passed_on if turn.check else ""
        return EarlierFiles(turn.id, subject or turn.label, turn.files, turn.result_files, checked)

    def _on_combined(self, combined: ResultsCombined, now: Instant, out: Outbox) -> None:
        task, turns = self._combining.pop(combined.task)
        try:
            if combined.error:
                raise Stopped(
                    f"failed to combine the changes of the earlier tasks: {combined.error}",
                    code=Code.CANNOT_COMBINE,
                )
            if not task.ended:
                self._unblock(task, turns, combined, now, out)
        except Stopped as stopped:
            self._tasks.terminate(task, stopped.state, stopped.error, now, out)
        self._release(now, out)

    def _unblock(self, task: Task, turns: list[Task], combined: ResultsCombined, now: Instant, out: Outbox) -> None:
        room = _room(task) // max(1, len(turns) + task.merges)
        earlier = tuple(self._earlier(turn, combined.diffs.get(turn.id, b""), room) for turn in turns)
        conflicts = tuple(one[:128] for one in combined.conflicts[:MAX_CONFLICTS])
        needs_agent = bool(conflicts) or not task.merges
        warnings = combined.left_out
        if task.merges and conflicts:
            warnings += (f"the merge was assigned to an agent because of a conflict in {some_paths(combined.paths)}",)
        if not needs_agent and (check := self._check_of_merge(task, combined, now, out)) is not None:
            if not check.ended:  # wait; the task is prepared again when the check ends
                self._open[task.id], self._waiting[check.id] = {check.id}, {task.id: task}
                return
            if check.code == Code.NO_SANDBOX:
                task.warn(Code.UNCHECKED, f"the merge was not checked: {check.error}")
            elif needs_agent := check.state is not TaskState.DONE:
                failure = f"{check.error}\n{check.check.output if check.check else ''}".encode()[-room:]
                failed_check = Earlier(check.id, "the check of the merge", check.at, _beginning(failure, room))
                earlier = (*earlier[: MAX_AFTER - 1], failed_check)
                warnings += (
                    "the merge was assigned to an agent because its check failed: see `zenmesh task logs"
                    f" {check.id[:8]}`",
                )
            else:
                task.check = check.check
        if needs_agent:
            self.on_release(task)
        task.step.unblock(After(earlier, combined.changes, conflicts), combined.conflicts, warnings)
        task.change.build_on(turns)
        if needs_agent:
            self._tasks.unblock(task, now, out)
        else:
            task.value = MERGED
            self._tasks.terminate(task, TaskState.DONE, "", now, out)

    def on_release(self, task: Task) -> None:
        """Limit a task that is about to be queued to its share of the plan's budget.

        Raises Stopped if none is left.
        """
        if why := self.budgets.assign(task):
            raise Stopped(why, code=Code.OUT_OF_DOLLARS)

    def _check_of_merge(self, task: Task, combined: ResultsCombined, now: Instant, out: Outbox) -> Task | None:
        """Return the task that checks a merge, or None if there is nothing to check.

        A merge is checked even if it had no conflicts, because it may still break the code.
        """
        if combined.changes is None or task.project is None or not task.project.check:
            return None
        try:
            return self._checks.of(task, "the merge", task, combined.changes, now, out)
        except StoreError as error:
            raise Stopped(f"failed to read the merge's check: {error}", code=Code.CANNOT_COMBINE) from error

    def _earlier(self, turn: Task, diff: bytes, room: int) -> Earlier:
        """Return an earlier task's answer and diff, truncated to `room` bytes in total.

        The answer and the diff each get half of the space, plus whatever the other does not use.
        """
        try:
            whole = self._store.whole(turn)
        except StoreError as error:
            raise Stopped(f"it needs {turn.label}, which cannot be read: {error}") from error
        if whole is None:
            raise Stopped(f"it needs {turn.label}, which was removed")
        answer, diff = output_of(whole), diff or whole.diff.encode()
        shown = _beginning(answer, max(room // 2, room - len(diff)))
        rest = room - len(shown.encode())
        cut = len(answer) > len(shown.encode()) or len(diff) > rest or turn.output_files is not None
        cut |= turn.change.is_cut
        return Earlier(turn.id, turn.name, turn.at, shown, _beginning(diff, rest), cut)


def _holds_back(turn: Task, task: Task) -> bool:
    return not turn.ended if task.before_acceptance else turn.is_open


def _awaited(turn: Task) -> str:
    if turn.ended:
        return Coded(Code.WAITS_FOR_REVIEW, f"{turn.at} to accept the change of {turn.label}")
    return Coded(Code.WAITS_FOR_TASK, turn.label)


def _room(task: Task) -> int:
    """Return how many bytes a TASK message has left for answers and diffs."""
    used = len(task.input) + len(task.input_hints or "")
    return max(0, min(MAX_TEXTS, MAX_VALUE - used - _ROW * (len(task.after) + MAX_CONFLICTS)))


def _beginning(data: bytes, size: int) -> str:
    """Decode `data` and truncate it to at most `size` bytes of UTF-8."""
    return data[:size].decode(errors="replace").encode()[:size].decode(errors="ignore")
