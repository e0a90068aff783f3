"""Tasks that compare results: `task submit --best-of` and `task check`.

    it is ready ──► its attempts, as subtasks ──► MeasureResult ──► their checks ──► the winner's result

Such a task needs no agent, and is QUEUED until it ends. Plans and `--after` treat it like any other task. The
comparison's state is stored in the task's record, so it continues after a restart.

Attempts cost money, so none is started until the project's setup command has passed in this node's sandbox. An
attempt that changes tests is checked twice: with and without those changes.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from itertools import cycle, islice
from typing import Annotated

from msgspec import Meta, Struct
from msgspec.structs import replace

from lending.protocol.borrower.api.derivation import clear_settings, derive
from lending.protocol.borrower.api.replies import Refused, refusable
from lending.protocol.borrower.api.service import BorrowerState, TaskService
from lending.protocol.borrower.notices import TaskCompares, TaskEnded
from lending.protocol.borrower.records.comparison import Candidate, Comparison, Verdict
from lending.protocol.borrower.records.task import SUMMARY, Task
from lending.protocol.borrower.scheduling.queue import requirements_of
from lending.protocol.commands.task_commands import MAX_BEST_OF, Id, Key, TaskState
from lending.protocol.effects.agent_io import Command, Project
from lending.protocol.effects.check_io import MeasureResult, ResultMeasured
from lending.protocol.plans.checks import NO_SANDBOX, Checks
from mesh.protocol.commands import FailureKind, ServiceOperation, operation
from mesh.protocol.core.service import OnCommand, OnNotice
from mesh.protocol.effects import Instruct
from mesh.protocol.outbox import Outbox
from wire.errors import StoreError
from wire.time import Instant, seconds
from zenmesh.codes import Code, Coded
from zenmesh.common.checker import CHECKER
from zenmesh.common.settings import Derived

MEASURING = 4  # concurrent measurements, each for a different comparison, so that a slow result delays only its own
LOOK_AGAIN = seconds(5)  # the retry interval while the archive is unreadable
NOT_FOUND = (126, 127)  # the exit statuses of a shell that cannot start a program
EQUIP = f"`zenmesh lend {CHECKER} --tool NAME --allow-host HOST`"

_RESULT = (
    "result_hints",
    *("type", "at", "agent", "files", "result_files", "first_turn", "checkpoint"),
    *("value", "output", "output_files", "exact", "exit_status", "log", "combination"),
)


@operation("task/check")
class TaskCheck(ServiceOperation):
    """Check the results of tasks in this node's closed sandbox. Checking starts after the tasks have ended.

    Returns a new task. Its result will be the smallest change that passes the check. If `tasks` is a single best-of
    task, its candidates are checked again.
    """

    tasks: Annotated[tuple[Id, ...], Meta(min_length=1, max_length=MAX_BEST_OF)]
    """The IDs of the tasks whose results to check."""
    setup: Command | None = None
    """The setup command. If null, use the first task's."""
    check: Command | None = None
    """The check command. If null, use the first task's."""
    key: Key | None = None
    """An idempotency key. Repeating it returns the same task."""


class BestOf(TaskService):
    """Creates the attempts, runs the check on each result, and chooses the winner."""

    def __init__(self, borrower: BorrowerState, checks: Checks) -> None:
        super().__init__(borrower)
        self._checks = checks
        self._waiting: dict[str, dict[str, Task]] = {}  # the comparing tasks, by the attempt or check that they await
        self._to_measure: dict[tuple[str, str], MeasureResult] = {}  # by comparing task and attempt, oldest first
        self._measuring: set[str] = set()  # the comparing tasks with a measurement in progress

    def commands(self) -> Mapping[type, OnCommand]:
        return {TaskCheck: refusable(self._submit_check)}

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {
            TaskCompares: lambda notice, now, out: self._advance(notice.task, now, out),
            TaskEnded: self._on_ended,
            ResultMeasured: self._on_measured,
        }

    def begin(self, now: Instant, out: Outbox) -> None:
        for task in self._store.all_active():
            if task.comparison is not None and not task.blocked:
                out.notify(TaskCompares(task))

    # `task check`

    def _submit_check(self, request_id: int, operation: TaskCheck, now: Instant, out: Outbox) -> None:
        task = None if operation.key is None else self._store.with_key(operation.key)
        if task is None:
            self._tasks.add(task := self._check_task(operation, now), now, out)
        self._answers.reply(request_id, self._answers.row(self._answers.whole(task), now), now, out)

    def _check_task(self, operation: TaskCheck, now: Instant) -> Task:
        first, *others = named = list(map(self._answers.find, operation.tasks))
        for one in named:
            if not (one.repo and one.files):
                raise Refused(
                    FailureKind.USAGE, f"cannot check {one.label}: it was not submitted with one of your repositories"
                )
            if one.origin != first.origin:
                raise Refused(FailureKind.USAGE, f"{one.label} and {first.label} belong to different repositories")
        given = {name: value for name in ("setup", "check") if (value := getattr(operation, name)) is not None}
        project = replace(first.project or Project(), **given)
        if not project.check.strip():
            raise Refused(FailureKind.USAGE, f"{first.label} has no check: specify one with --check COMMAND")
        if first.comparison and first.comparison.candidates and not others:
            comparison = replace(first.comparison.again(), best_of=0)
        else:
            candidates = {one.id: Candidate(task=one.id, type=one.type) for one in named}
            comparison = Comparison(candidates=tuple(candidates.values()))
        id_ = self._context.rng.bytes(16).hex()
        task = Task(id=id_, number=0, key=operation.key or id_, type=first.type, input=b"", submitted_ms=0, raw=True)
        task.submitted_ms, task.input = self._context.wall_ms(now), first.summary.encode()
        task.files, task.repo, task.want_files, task.project = first.files, True, True, project
        task.origin, task.repository, task.comparison = first.origin, first.repository, comparison
        derive(Derived.CHECK, task, first)
        task.describe()
        return task

    # the attempts

    def _can_check(self, task: Task, now: Instant, out: Outbox) -> bool:
        """Return True once the project's setup has passed in this node's sandbox.

        If the setup fails, fail the task.
        """
        project = task.project or Project()
        if not (project.setup or project.image or project.hosts or project.tools):
            return True
        trial = self._checks.of(task, "the set-up", task, task.step.changes, now, out, only_setup=True)
        if not trial.ended:
            self._waiting.setdefault(trial.id, {})[task.id] = task
        elif trial.state is not TaskState.DONE and trial.code != Code.NO_SANDBOX:
            why = (
                "no attempt was started, because the setup did not pass in your local sandbox:"
                f" {trial.error or 'cancelled'}"
            )
            self._tasks.terminate(task, TaskState.FAILED, Coded(Code.NO_WINNER, why), now, out)
        return trial.ended and not task.ended

    def _make_attempts(self, task: Task, comparison: Comparison, now: Instant, out: Outbox) -> None:
        """Create a best-of task's attempts, dividing its limits evenly among them."""
        count, attempts = comparison.best_of, []
        lenders = {type_: cycle(self._lenders(task, type_)) for type_ in comparison.types}
        for number, type_ in enumerate(islice(cycle(comparison.types), count), 1):
            id_ = self._context.rng.bytes(16).hex()
            attempt = replace(task, id=id_, key=id_, type=type_, reuses_key=False, remarks=())
            clear_settings(attempt)
            attempt.best_of.become_attempt(task, number, next(lenders[type_]))
            derive(Derived.ATTEMPT, attempt, task, count)
            attempts.append(attempt)
        for attempt in attempts:
            self._tasks.add(attempt, now, out)
        task.best_of.begin(attempts)
        self._context.timers.cancel(("deadline", task.id))
        self._store.save(task, now)
        self._tasks.may_begin(now, out)

    def _lenders(self, task: Task, type_: str) -> list[str]:
        """Return the lenders that offer this agent type.

        Lenders with a free agent come first, and ties go to the cheapest.
        """
        found = self._offers.candidates(requirements_of(replace(task, type=type_)))
        return [*sorted(found, key=lambda peer: (not found[peer].free, self._offers.terms(peer, type_)))] or [""]

    # the verdicts

    def _on_ended(self, notice: TaskEnded, now: Instant, out: Outbox) -> None:
        for task in self._waiting.pop(notice.task.id, {}).values():
            self._advance(task, now, out)

    def _advance(self, task: Task, now: Instant, out: Outbox) -> None:
        """Advance a comparison as far as possible now. It is safe to call this at any time."""
        if (comparison := task.comparison) is None or task.ended:
            return
        try:
            if not comparison.candidates:
                if not self._can_check(task, now, out):
                    return
                self._make_attempts(task, comparison, now, out)
            for candidate in comparison.open:
                self._look_at(task, comparison, candidate, now, out)
            if not comparison.open:
                self._choose(task, comparison, now, out)
                return
        except StoreError:
            self._context.timers.set(("best of", task.id), now + LOOK_AGAIN, lambda *at: self._advance(task, *at))
        self._store.save(task, now)
        self._tasks.changed(task, now, out)

    def _look_at(self, task: Task, comparison: Comparison, one: Candidate, now: Instant, out: Outbox) -> None:
        found = list(map(self._store.get, one.checks or (one.task,)))
        tasks = [other for other in found if other is not None]
        if running := [other for other in tasks if not other.ended]:
            self._waiting.setdefault(running[0].id, {})[task.id] = task
        elif len(tasks) < len(found):
            one.verdict, one.why = Verdict.NO_RESULT, "its task was removed"
        elif one.checks:
            _judge(comparison, one, tasks)
        else:
            self._take_result(task, comparison, one, tasks[0], now, out)

    def _take_result(
        self, task: Task, comparison: Comparison, one: Candidate, attempt: Task, now: Instant, out: Outbox
    ) -> None:
        """Request a measurement of an ended attempt's changes.

        An attempt that did not finish is disqualified instead, because its incomplete change could win by being the
        smallest.
        """
        assert task.project is not None, "a best-of task must have a check"
        one.swarm, one.usage, one.verdict = attempt.at, attempt.usage, Verdict.CHECKING
        if attempt.check is not None and attempt.project == task.project:
            one.claimed = not attempt.check.exit_status
        has_answered = attempt.state is TaskState.DONE or attempt.check is not None
        if not (has_answered or (attempt.result_files and len(comparison.candidates) == 1)):
            one.verdict, one.why = Verdict.NO_RESULT, attempt.error[:SUMMARY] or attempt.state.lower()
        elif attempt.files is None or not self._store.has_files(attempt, now):
            one.verdict, one.why = Verdict.NO_RESULT, "its changes are older than 7 days"
        elif (name := (task.id, attempt.id)) not in self._to_measure:
            self._to_measure[name] = MeasureResult(
                task=task.id,
                attempt=attempt.id,
                sent=attempt.files,
                start=comparison.start,
                result=attempt.result_files,
                check=task.project.check,
            )
            self._measure_next(out)

    def _measure_next(self, out: Outbox) -> None:
        for order in self._to_measure.values():
            if len(self._measuring) < MEASURING and order.task not in self._measuring:
                self._measuring.add(order.task)
                out.add(Instruct(order=order))

    def _on_measured(self, measured: ResultMeasured, now: Instant, out: Outbox) -> None:
        del self._to_measure[measured.task, measured.attempt]
        self._measuring.discard(measured.task)
        self._measure_next(out)
        if (task := self._store.active(measured.task)) is None or task.comparison is None:
            return
        candidates = task.comparison.candidates
        one = next(one for one in candidates if one.task == measured.attempt)
        one.size = measured.size
        if measured.error:
            one.verdict, one.why = Verdict.NO_RESULT, f"failed to read its changes: {measured.error}"[:SUMMARY]
        elif not measured.size.files and len(candidates) > 1:
            one.verdict = Verdict.UNCHANGED
        else:
            with suppress(StoreError):  # after an error, the result is measured again later
                if (attempt := self._store.get(one.task)) is not None:
                    names = one.task[:8], f"{one.task[:8]} without its changes to the tests"
                    pairs = zip(names, measured.changes, strict=False)
                    one.checks = tuple(
                        self._checks.of(task, name, attempt, root, now, out).id for name, root in pairs
                    )
        self._advance(task, now, out)

    # the choice

    def _choose(self, task: Task, comparison: Comparison, now: Instant, out: Outbox) -> None:
        while (winner := comparison.winner) is not None:
            found = self._store.get(winner.task)
            if (attempt := found and self._store.whole(found)) is not None:
                if task.best_of.is_check:
                    self._follow(task, attempt)
                for name in _RESULT:
                    setattr(task, name, getattr(attempt, name))
                task.check, task.value = winner.check or attempt.check, task.value or b"null"
                task.warn(Code.UNCHECKED, _doubt(comparison, winner))
                break
            winner.verdict, winner.why = Verdict.NO_RESULT, "its task was removed"
        task.best_of.take_usage()
        if winner is not None:
            self._tasks.terminate(task, TaskState.DONE, "", now, out)
        else:
            task.result_files, task.check = (
                None,
                None if comparison.candidates[1:] else comparison.candidates[0].check,
            )
            self._tasks.terminate(
                task, TaskState.FAILED, Coded(Code.NO_WINNER, _why_none(task, comparison)), now, out
            )

    def _follow(self, check: Task, winner: Task) -> None:
        """Copy the settings of the winning task to `check`, the task that the `task check` command created.

        If the user continues the conversation from `check`, the next turn starts from the winner's files, so it needs
        the winner's settings too.
        """
        project = check.project
        clear_settings(check)
        check.project = project
        derive(Derived.CHECK, check, (self._store.get(winner.parent) if winner.is_attempt else None) or winner)


def _judge(comparison: Comparison, one: Candidate, checks: list[Task]) -> None:
    """Set a candidate's verdict from its check tasks.

    The first of `checks` ran with all of the candidate's changes. The second, if present, ran without its changes to
    tests.
    """
    whole, one.check = checks[0], checks[0].check
    if whole.code == Code.NO_SANDBOX:
        comparison.no_sandbox = whole.error.removeprefix(NO_SANDBOX)
        one.verdict = {True: Verdict.PASSED, False: Verdict.FAILED, None: Verdict.NOT_RUN}[one.claimed]
        one.why = "the lender did not run this check" if one.claimed is None else ""
    elif whole.state is TaskState.DONE:
        one.verdict = Verdict.PASSED if checks[-1].state is TaskState.DONE else Verdict.OWN_TESTS
    elif whole.check is None:
        one.verdict, one.why = Verdict.NOT_RUN, whole.error[: 2 * SUMMARY] or "its check was cancelled"
    else:
        one.verdict = Verdict.NOT_RUN if whole.check.exit_status in NOT_FOUND else Verdict.FAILED
        one.why = whole.check.output.strip().rpartition("\n")[2][:SUMMARY]


def _doubt(comparison: Comparison, winner: Candidate) -> str:
    doubts = []
    if comparison.no_sandbox:
        doubts.append(f"the lender's check result was not verified locally, because {comparison.no_sandbox}")
    elif winner.verdict is Verdict.OWN_TESTS:
        doubts.append(f"task {winner.task[:8]} passes only with its own changes to the tests: review those changes")
    if winner.size and winner.size.unreadable:
        doubts.append(f"in the change from task {winner.task[:8]}, {winner.size.unreadable[0]}")
    return "; ".join(doubts)


def _why_none(task: Task, comparison: Comparison) -> str:
    first, check_again = comparison.candidates[0], f"`zenmesh task check {task.id[:8]}`"
    if comparison.could_not_check:
        why = next(one.why for one in comparison.candidates if one.verdict is Verdict.NOT_RUN)
        if comparison.no_sandbox:
            return f"{why}, and the check cannot run locally: {comparison.no_sandbox}"
        again = "the plan again" if task.in_plan else check_again
        return (
            f"the check cannot run in your sandbox: {why}. Add the missing tool or host with {EQUIP}, then run"
            f" {again}"
        )
    if all(one.verdict is Verdict.NO_RESULT for one in comparison.candidates):
        return f"there is no result to check: {first.why}"
    why = (
        "no attempt produced a change that passes the check"
        if comparison.candidates[1:]
        else "the result fails the check"
    )
    claims = {one.claimed for one in comparison.candidates if one.verdict is Verdict.FAILED}
    if claims == {True}:
        why += f". If your sandbox is missing a tool or an allowed host, run {EQUIP}, then {check_again}"
    return why
