"""Plans: named sets of interdependent tasks with one budget (`budgets.py`).

The tasks themselves wait for their dependencies (`dependencies.py`). A PLAN record maps each step to its task. It is
written when the plan is run and when it ends; after a restart in between, step states are read from their tasks.

A step that changes a lender's project is RUNNING until the owner decides, and fails unless the change is accepted.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import cast

from msgspec import Struct

from lending.protocol.borrower.api.plan_step_inputs import changed_inputs
from lending.protocol.borrower.api.replies import Refused, refusable
from lending.protocol.borrower.api.service import BorrowerState, TaskService
from lending.protocol.borrower.api.submission import Submission
from lending.protocol.borrower.notices import (
    PlanEnded,
    StepsDropped,
    TaskCharged,
    TaskEnded,
    TaskReviewed,
    TasksRemoved,
)
from lending.protocol.borrower.records.task import ENDED, SUMMARY, Task
from lending.protocol.commands.plan_commands import CancelPlan, ListPlans, RunPlan, ShowPlan
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.costs.spending import USD, dollars, micro_usd
from lending.protocol.messages.task_messages import ReviewState
from lending.protocol.plans.coverage import unchecked_branches
from lending.protocol.plans.dependencies import Dependencies
from lending.protocol.plans.records import Plan, Step
from mesh.protocol.commands import FailureKind
from mesh.protocol.core.service import OnCommand, OnNotice
from mesh.protocol.effects import RecordKind
from mesh.protocol.outbox import Outbox
from wire import cbor
from wire.errors import StoreError
from wire.time import SECOND, Instant
from zenmesh import results
from zenmesh.codes import Code, Coded, code_in
from zenmesh.common.coded_rows import warning_fields

KEPT = 100  # the most ended plans that are kept
MAX_SHARING = 1000  # the most steps under one budget, since the start of each step scans all others
MAX_WARNINGS = 20  # per step; its task keeps all of them
REMOVED = Coded(Code.UNKNOWN_TASK, "its task was removed")


class Plans(TaskService):
    """Handles the `plan/…` operations, and tracks each plan's steps."""

    name = "plans"

    def __init__(self, borrower: BorrowerState, submission: Submission, dependencies: Dependencies) -> None:
        super().__init__(borrower)
        self._submission = submission
        self._budgets = dependencies.budgets
        self._plans = self._budgets.plans
        self._open: dict[str, dict[str, Step]] = {}  # by plan and task
        self._unaccepted = dependencies.unaccepted

    def commands(self) -> Mapping[type, OnCommand]:
        table: dict[type, OnCommand] = {
            RunPlan: self._run,
            ShowPlan: self._show,
            ListPlans: self._list,
            CancelPlan: self._cancel,
        }
        return {kind: refusable(handle) for kind, handle in table.items()}

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {
            TaskEnded: self._on_ended,
            TaskReviewed: self._on_reviewed,
            TaskCharged: self._on_charged,
            TasksRemoved: self._on_removed,
        }

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.PLAN:
            self._keep(cbor.decode_as(body, Plan, len(body)))
        return kind is RecordKind.PLAN

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.PLAN, cbor.encode_struct(plan)) for plan in self._plans.values()]

    def begin(self, now: Instant, out: Outbox) -> None:
        for plan in self._plans.values():
            for step in plan.open:
                if self._store.active(step.task) is None:
                    self._read_end(step)
            self._open[plan.name] = {step.task: step for step in plan.open}

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """Recheck the steps that wait for a review, since the project's owner may have left the federation."""
        self._look_at(lambda step: step.review is ReviewState.WAITING, now, out)

    def has_dropped(self, task: Task) -> bool:
        """Return True if `task` belongs to a plan that no longer needs the task's change."""
        turns = [turn.id for turn in self._store.with_next_turns(task)]
        steps = self._open.get(task.in_plan, {}).values()
        return bool(task.in_plan) and not any(step.change in turns for step in steps)

    def _keep(self, plan: Plan) -> None:
        self._plans[plan.name] = plan
        ended = sorted((one for one in self._plans.values() if not one.open), key=lambda one: one.started_ms)
        for old in ended[:-KEPT]:
            del self._plans[old.name]
            self._open.pop(old.name, None)

    def _save(self, plan: Plan, now: Instant, out: Outbox) -> None:
        self._keep(plan)
        self._store.commit(now, out)
        out.persist(RecordKind.PLAN, cbor.encode_struct(plan))

    # running

    def _run(self, request_id: int, operation: RunPlan, now: Instant, out: Outbox) -> None:
        before = self._plans.get(operation.name)
        is_same = before is not None and self._is_same(before, operation)
        plan, tasks, new = self._draft(operation, now)
        again: dict[str, str] = {}
        dropped: list[Step] = []
        if before is not None:
            again = self._why_again(before, plan, new, now)
            kept = {task.id for task in tasks} | {step.task for step in plan.steps}
            dropped = [step for step in before.steps if step.task not in kept]
            if is_same and not before.is_done:
                self._carry_costs(before, plan, kept)
        if not operation.dry_run:
            self._start(plan, new, dropped, now, out)
        row = self._row(plan)
        row["new"] = [task.name for task in new]
        row["again"] = again
        self._answers.reply(request_id, row, now, out)

    def _is_same(self, before: Plan, operation: RunPlan) -> bool:
        """Return True if `operation` is a rerun of the existing plan `before`, rather than a new plan with the same
        name.

        Raises Refused if it is a new plan and `before` is still running.
        """
        if before.source == (operation.source or "") or self._has_moved(before, operation):
            return True
        if before.open:
            message = f"a plan named {operation.name} from another file is already running: use a different name"
            raise Refused(FailureKind.REJECTED, message)
        return False

    def _draft(self, operation: RunPlan, now: Instant) -> tuple[Plan, list[Task], list[Task]]:
        """Build a plan without queueing its tasks. Return the plan, each step's task, and the newly created tasks."""
        most = None if operation.max_usd is None else micro_usd(operation.max_usd)
        if most is not None and len(operation.steps) > MAX_SHARING:
            raise Refused(
                FailureKind.USAGE, f"at most {MAX_SHARING} steps can share max_usd: set a limit on each step instead"
            )
        tasks, new = self._submission.plan_tasks(operation.name, operation.steps, most, now)
        plan = Plan(
            name=operation.name,
            source=operation.source or "",
            started_ms=self._context.wall_ms(now),
            steps=[],
            max_micro_usd=most,
            node=self._context.me.peer,
        )
        for given, task in zip(operation.steps, tasks, strict=True):
            step = Step(name=given.name, task=task.id, type=task.type, needs=given.needs, merge=given.merge)
            step.repository = task.origin if task.repo else ""
            plan.steps.append(step)
            self._note_end(step, task)
        plan.warnings = tuple(unchecked_branches(tasks))
        return plan, tasks, new

    def _carry_costs(self, before: Plan, plan: Plan, kept: set[str]) -> None:
        """When a plan is rerun, carry over the spending and reservations of the old steps that are not reused."""
        earlier = [step for step in (*before.steps, *before.unsettled) if step.task not in kept]
        plan.unsettled = tuple(step for step in earlier if self._budgets.reserved_by(step))
        settled = (step for step in earlier if not self._budgets.reserved_by(step))
        plan.earlier_micro_usd = before.earlier_micro_usd + sum(map(self._budgets.spent_by, settled))

    def _start(self, plan: Plan, new: list[Task], dropped: list[Step], now: Instant, out: Outbox) -> None:
        self._open[plan.name] = {step.task: step for step in plan.open}
        for task in new:
            self._tasks.add(task, now, out)
        self._stop(dropped, "its plan was run again without this task", now, out)
        self._save(plan, now, out)
        self._tasks.may_begin(now, out)

    def _has_moved(self, before: Plan, operation: RunPlan) -> bool:
        """Return True if `operation` is a rerun of a plan that this node inherited in a failover.

        The plan file may have a different path on this node, so the plans are compared by their step names and
        repositories.
        """
        steps = [(step.name, step.options.origin or "") for step in operation.steps]
        me = self._context.me.peer
        has_inherited = before.node != me and len(self._context.speaks_for(me)) > 1
        return has_inherited and steps == [(step.name, step.repository) for step in before.steps]

    def _why_again(self, before: Plan, plan: Plan, new: list[Task], now: Instant) -> dict[str, str]:
        """Return, by step name, why each step must run again instead of reusing its earlier task."""
        old, steps = {step.name: step for step in before.steps}, {step.name: step for step in plan.steps}
        renewed = {task.name for task in new}

        def why(last: Step, task: Task) -> str:
            first = turn = self._store.get(last.task)
            while first is not None and first.continues:
                first = self._store.get(first.continues)
            if first is None or turn is None:
                return "its task was removed"
            needs = steps[task.name].needs
            if changed := changed_inputs(first, task) + ["needs"] * (last.needs != needs):
                return f"its inputs changed: {', '.join(changed)}"
            if earlier := [need for need in needs if need in renewed]:
                return f"it depends on {earlier[0]}, which will run again"
            if last.state in (TaskState.FAILED, TaskState.CANCELLED):
                return "it failed" if last.state is TaskState.FAILED else "it was cancelled"
            return (
                "the step's last result is no longer valid"
                if self._store.has_files(turn, now)
                else "its result is more than 7 days old"
            )

        return {task.name: why(old[task.name], task) for task in new if task.name in old}

    def _cancel(self, request_id: int, operation: CancelPlan, now: Instant, out: Outbox) -> None:
        plan = self._find(operation.name)
        if not plan.open:
            raise Refused(FailureKind.REJECTED, f"the plan {plan.name} has already ended")
        why = "its plan was cancelled"
        in_review = [step for step in plan.open if step.review is ReviewState.WAITING]
        self._stop(plan.open, why, now, out)
        for step in in_review:  # cancel only the step; its review stays open at the owner
            step.enter(TaskState.CANCELLED, Coded(Code.PLAN_CANCELLED, why))
            step.review = None
            self._open[plan.name].pop(step.task, None)
        if in_review:
            self._save(plan, now, out)
        self._answers.reply(request_id, self._row(plan), now, out)

    def _stop(self, steps: list[Step], why: str, now: Instant, out: Outbox) -> None:
        """Cancel the tasks of these plan steps.

        Queued tasks are cancelled first, so that they cannot start on an agent that is freed by cancelling a running
        task.
        """
        out.notify(StepsDropped(tuple(step.change for step in steps if step.review is ReviewState.WAITING)))
        tasks = [(task, step) for step in steps if (task := self._store.active(step.task)) is not None]
        for task, step in sorted(tasks, key=lambda pair: pair[0].state is TaskState.RUNNING):
            if task.cleans_up:  # the step was cancelled in an earlier run, and ends with its cleanup
                continue
            self._tasks.cancel(task, Coded(Code.PLAN_CANCELLED, why), now, out)
            self._note_end(step, task)

    def _on_ended(self, notice: TaskEnded, now: Instant, out: Outbox) -> None:
        task = notice.task
        if (step := self._open.get(task.in_plan, {}).get(task.id)) is not None:
            self._note_end(step, task)
            self._file(task.in_plan, task.id, now, out)
        elif task.works_on:  # the borrower's own later turn may have replaced the change of a step
            self._look_at(lambda step: step.task == task.id, now, out)

    def _on_reviewed(self, notice: TaskReviewed, now: Instant, out: Outbox) -> None:
        self._look_at(lambda step: step.change == notice.task, now, out)

    def _on_charged(self, notice: TaskCharged, now: Instant, out: Outbox) -> None:
        plan = self._plans.get(notice.task.in_plan)
        if plan and (step := next((one for one in plan.steps if one.task == notice.task.id), None)):
            step.micro_usd = notice.task.budget.micro_usd_spent
            self._save(plan, now, out)

    def _on_removed(self, notice: TasksRemoved, now: Instant, out: Outbox) -> None:
        for plan in list(self._plans.values()):
            steps = (step for step in (*plan.steps, *plan.unsettled) if step.task in notice.tasks)
            if quoting := [step for step in steps if step.error or step.warnings]:
                for step in quoting:
                    step.error = step.error and str(REMOVED)  # its code is kept
                    step.warn(())
                self._save(plan, now, out)

    def _look_at(self, is_meant: Callable[[Step], bool], now: Instant, out: Outbox) -> None:
        found = [(name, *row) for name, steps in self._open.items() for row in steps.items() if is_meant(row[1])]
        for name, task, step in found:
            self._read_end(step)
            self._file(name, task, now, out)

    def _file(self, name: str, task: str, now: Instant, out: Outbox) -> None:
        """Update the index of a plan's open steps after a step has changed. `task` is the step's key in the index.

        An open step is re-indexed under its current task ID, and an ended step is removed. When the last open step is
        removed, the plan ends.
        """
        steps = self._open[name]
        if (step := steps.pop(task)).state not in ENDED:
            steps[step.task] = step
        elif not steps:
            self._save(plan := self._plans[name], now, out)
            out.notify(PlanEnded(self._summary(plan)))

    def _read_end(self, step: Step) -> None:
        with suppress(StoreError):
            if (task := self._store.get(step.task)) is not None:
                self._note_end(step, task)
                return
        step.enter(TaskState.FAILED, REMOVED)
        step.review = None

    def _note_end(self, step: Step, task: Task) -> None:
        if step.task == task.id:
            *before, last = turns = self._store.with_next_turns(task)
            step.change = next((turn.id for turn in reversed(turns) if turn.review), step.change)
            step.review = None
            step.task = last.id
            step.earlier_micro_usd += sum(turn.budget.micro_usd_spent for turn in before)
            step.earlier_reserved_micro_usd += sum(turn.budget.micro_usd_reserved for turn in before)
            if last.ended:
                step.enter(last.state, _reason(last))
                step.swarm = last.at
                step.warn(_warnings(last))
                step.micro_usd, step.reserved_micro_usd = last.budget.micro_usd_spent, last.budget.micro_usd_reserved
            if last.state is TaskState.DONE and step.change:
                self._note_review(step, last if last.review else self._store.get(step.change))

    def _note_review(self, step: Step, turn: Task | None) -> None:
        if turn is None or turn.review is None:
            step.enter(TaskState.FAILED, REMOVED)
        elif why := self._unaccepted(turn.at, turn.review):
            step.enter(TaskState.FAILED, Coded(Code.NOT_ACCEPTED, f"it made a change, which {why}"))
            step.review = None if turn.is_open else turn.review.state
        else:
            step.review = turn.review.state
            if turn.is_open:
                why = (
                    f"its change is {'being revised for' if turn.review.revising else 'awaiting review by'} {turn.at}"
                )
                step.enter(TaskState.RUNNING, Coded(Code.WAITS_FOR_REVIEW, why))

    # answers

    def _find(self, name: str) -> Plan:
        if name not in self._plans:
            raise Refused(FailureKind.USAGE, f"plan {name} not found on this node: see `zenmesh plan list`")
        return self._plans[name]

    def _show(self, request_id: int, operation: ShowPlan, now: Instant, out: Outbox) -> None:
        open_ = self._find(operation.name).open
        last = [task for step in open_[-1:] if (task := self._store.active(step.task))]

        def row(_: Instant) -> results.PlanInfo:
            plan = self._find(operation.name)
            for task in last:  # record its end now, because TaskEnded is delivered after this answer
                if (step := self._open.get(plan.name, {}).get(task.id)) is not None:
                    self._note_end(step, task)
            return self._row(plan)

        answer = self._answers.later(request_id, row)
        if operation.wait_s and open_ and not last:  # it waits for a review
            self._context.timers.set(("plan", request_id), now + SECOND, answer)
        else:
            self._tasks.waiters.add(request_id, last, now + operation.wait_s * SECOND, answer, now, out)

    def _list(self, request_id: int, _: ListPlans, now: Instant, out: Outbox) -> None:
        plans = sorted(self._plans.values(), key=lambda plan: -plan.started_ms)
        self._answers.reply(request_id, results.PlanList(plans=list(map(self._summary, plans))), now, out)

    def _state_of(self, step: Step) -> TaskState:
        task = self._store.active(step.task)
        if task is not None and task.comparison and not task.blocked:  # its attempts run
            return TaskState.RUNNING
        return step.state if task is None else task.state

    def _summary(self, plan: Plan) -> results.PlanSummary:
        counts = Counter(map(self._state_of, plan.steps))
        worst = next((state for state in (TaskState.FAILED, TaskState.CANCELLED) if counts[state]), TaskState.DONE)
        return {
            "name": plan.name,
            "state": (TaskState.RUNNING if plan.open else worst).value,
            "started_ms": plan.started_ms,
            "counts": {state.value: counts[state] for state in TaskState if counts[state]},
            "usd": (plan.earlier_micro_usd + sum(map(self._budgets.spent_by, (*plan.steps, *plan.unsettled)))) / USD,
            "max_usd": None if plan.max_micro_usd is None else plan.max_micro_usd / USD,
        }

    def _row(self, plan: Plan) -> results.PlanInfo:
        row = cast(results.PlanInfo, self._summary(plan))
        row["steps"] = [self._step_row(step) for step in plan.steps]
        warnings = [Coded(Code.UNCHECKED, text) for text in plan.warnings]
        if held := sum(map(self._budgets.reserved_by, plan.unsettled)):
            text = (
                f"earlier runs may have spent up to {dollars(held)} more than they reported, so that amount remains"
                " reserved"
            )
            warnings.append(Coded(Code.LIMIT_RESERVED, text))
        fields = warning_fields(warnings)
        row["warnings"] = fields["warnings"]
        row["warning_codes"] = fields["warning_codes"]
        return row

    def _step_row(self, step: Step) -> results.PlanStepInfo:
        task = self._store.active(step.task)
        reason = Coded(step.error_code, step.error) if task is None else self._answers.reason(task)
        return {
            "name": step.name,
            "task": step.task,
            "type": step.type,
            "needs": list(step.needs),
            "merge": step.merge,
            "origin": step.repository or None,
            "state": self._state_of(step).value,
            "swarm": (step.swarm if task is None else task.at) or None,
            "reason": str(reason) if reason else None,
            "reason_code": code_in(reason) or None,
            "usd": self._budgets.spent_by(step) / USD,
            "review": None if step.review is None else step.review.value,
            **warning_fields(step.coded_warnings if task is None else _warnings(task)),
        }


def _reason(ended: Task) -> Coded:
    """Return the explanation to display for a step whose task has ended.

    This is normally the task's error. If a merge or best-of task has no error, its warnings are used instead.
    """
    text = ended.error
    if not text and (ended.comparison or ended.merges):
        text = "; ".join(ended.own_warnings)
    return Coded(ended.code, text[: 3 * SUMMARY])


def _warnings(task: Task) -> list[str]:
    warnings = task.warnings
    if (more := len(warnings) - MAX_WARNINGS) > 0:
        return [*warnings[:MAX_WARNINGS], f"{more:,} more warnings: see `zenmesh task show {task.id[:8]}`"]
    return warnings
