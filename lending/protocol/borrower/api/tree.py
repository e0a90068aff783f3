"""Answers `task/tree`: a task's attempts, steps, questions and subtasks, and where its failure began.

    task ─┬─ the steps that it reuses from an earlier task with the same key
          └─ attempt ─── the steps, questions and subtasks that began in this attempt, oldest first

The tree is derived from the task and step records on each request, so it is available as long as they are.
"""

from __future__ import annotations

from contextlib import suppress
from typing import NamedTuple

import msgspec

from lending.protocol.borrower.api.replies import Answers
from lending.protocol.borrower.api.step_tries import StepTries
from lending.protocol.borrower.api.submission import subtask_key
from lending.protocol.borrower.api.tree_entries import (
    attempt_entry,
    effect_entry,
    message_entry,
    spending,
    step_name,
    task_entry,
)
from lending.protocol.borrower.mailbox.records import message_in, read_receipt
from lending.protocol.borrower.monitoring.waits import Waits
from lending.protocol.borrower.questions.index import OpenQuestions
from lending.protocol.borrower.records.attempt import task_of
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import HOSTED_CHOICE, Effect, Task
from lending.protocol.borrower.steps.step_errors import FailureReader
from lending.protocol.borrower.steps.subtask_steps import call_key
from lending.protocol.commands.task_commands import TaskOperation, TaskState
from lending.protocol.costs.spending import Usage
from lending.protocol.effects.archive_io import STEP_PREFIX, Search
from lending.protocol.messages.large_steps import is_part
from mesh.protocol.commands import operation
from mesh.protocol.core.context import Context
from mesh.protocol.outbox import Outbox
from wire.time import Instant
from wire.types import MIB
from zenmesh import results
from zenmesh.agent_contract import HISTORY, MESSAGE
from zenmesh.results import TreeEntry

# The node handles nothing else while it builds a tree.
MAX_SUBTASKS = 200
MAX_STEPS = 1000
MAX_STEP_BYTES = 16 * MIB

_TRACEBACK = "Traceback (most recent call last):\n"


@operation("task/tree")
class ShowTree(TaskOperation):
    """Return a task's tree of attempts, steps, questions and subtasks, with its total cost."""


class _Branch(NamedTuple):
    """An entry followed by the entries below it, and the run in which it began, if that is known."""

    entries: list[TreeEntry]
    run: str = ""


def show_tree(
    context: Context,
    store: TaskStore,
    questions: OpenQuestions,
    answers: Answers,
    request_id: int,
    operation: ShowTree,
    now: Instant,
    out: Outbox,
) -> None:
    task, builder = answers.find(operation.task), _Builder(store, questions, answers.waits, context.wall_ms(now))
    entries, total = builder.build(task)
    origin = builder.origin_of_failure(task) if task.state is TaskState.FAILED else None
    tree: results.TaskTree = {
        "id": task.id,
        "entries": entries,
        "truncated": builder.is_truncated or builder.failures.is_truncated,
        "tokens": total.total,
        "cost": spending(total),
        "failed_in": origin.id if origin else None,
        "traceback": _traceback(store.whole(origin) or origin) if origin else None,
    }
    answers.reply(request_id, tree, now, out)


class _Builder:
    """Reads the records of one tree, up to the limits."""

    def __init__(self, store: TaskStore, questions: OpenQuestions, waits: Waits, wall_ms: int) -> None:
        self.is_truncated = False
        self.failures = FailureReader(store)
        self._store = store
        self._questions = questions
        self._waits = waits
        self._wall_ms = wall_ms
        self._subtasks: dict[str, list[Task]] = {}  # by parent
        self._tasks_left, self._steps_left, self._bytes_left = MAX_SUBTASKS, MAX_STEPS, MAX_STEP_BYTES

    def build(self, task: Task) -> tuple[list[TreeEntry], Usage]:
        """Return the entries of a task's tree, and the usage of the whole tree."""
        subtasks = self._subtasks[task.id] = self._read_subtasks(task)
        started: list[Task] = []
        branches = self._steps(task, {subtask.key for subtask in subtasks}, started)
        below = Usage()
        for subtask in (*subtasks, *started):
            entries, usage = self.build(subtask)
            entries[0]["detached"] = bool(subtask.started_by)
            branches.append(_Branch(entries))
            is_in_own_usage = subtask.charged_to == task.id or (subtask.is_attempt and task.ended)
            below += Usage() if is_in_own_usage else usage
        total = task.usage + below + unlisted_usage(task, below)
        return [task_entry(task, total), *_indented(_by_attempt(task, branches))], total

    def origin_of_failure(self, task: Task) -> Task:
        """Return the deepest subtask whose error caused the failure of `task`, or else `task` itself."""
        for subtask in self._subtasks[task.id]:
            # An agent that reports no failed subtask may name it in its error.
            is_named = f"task {subtask.id[:8]}" in task.error
            is_cause = subtask.id == task.failed_subtask if task.failed_subtask else is_named
            if is_cause and subtask.state is TaskState.FAILED:
                return self.origin_of_failure(subtask)
        return task

    def _read_subtasks(self, task: Task) -> list[Task]:
        """Return a task's subtasks, oldest first. If there are too many, the failed ones are kept."""
        if not (task.subtasks or task.comparison):
            return []
        found = self._store.search(Search(parent=task.id), self._tasks_left + 1)
        if len(found) > self._tasks_left:
            self.is_truncated = True
            failed = self._store.search(Search(parent=task.id, state=TaskState.FAILED), self._tasks_left)
            found = list({one.id: one for one in (*failed, *found)}.values())[: self._tasks_left]
        self._tasks_left -= len(found)
        return sorted(found, key=lambda subtask: subtask.number)

    def _read_effects(self, task: Task) -> list[Effect]:
        effects, prefix = [], task.step_prefix
        for key, size in self._store.effect_sizes(task.key).items() if task.may_have_steps else ():
            if key.startswith(STEP_PREFIX) and not key.startswith((prefix, task.step_key(MESSAGE))):
                continue  # it belongs to a task with other input
            if key.startswith(prefix + HISTORY):
                continue
            if is_part(key, prefix):
                continue
            if not self._steps_left or size > self._bytes_left:
                self.is_truncated = True
            elif key != HOSTED_CHOICE and (effect := self._store.effect(task.key, key)) is not None:
                self._steps_left -= 1
                self._bytes_left -= size
                effects.append(effect)
        return sorted(effects, key=lambda effect: effect.step.index if effect.step else 0)

    def _steps(self, task: Task, subtask_keys: set[str], started: list[Task]) -> list[_Branch]:
        """Return the task's steps and questions. A call is represented by its subtask, if that is known.

        So is a start, whose task is appended to `started`.
        """
        branches, tries = [], StepTries(task, self.failures.read(task))
        for effect in self._read_effects(task):
            if (message := message_in(task, effect)) is not None:
                if not task.ended or message.sent_ms <= task.ended_ms:  # otherwise, it was sent to a retry
                    receipt = read_receipt(self._store, task, message.name, message.position)
                    branches.append(_Branch([message_entry(task, message, receipt)]))
                continue
            runs = (effect.holder or effect).run, effect.run
            run = next((run for run in runs if task_of(run) == task.id), "")
            if not (run or _is_inherited(task, effect)):
                continue
            entry = effect_entry(task, effect, run)
            if tries.absorb(effect, entry):
                continue
            if run and (other := self._read_started(task, effect)) is not None:
                started.append(other)
                continue
            if effect.step is not None and (result := effect.step.result).kind == "call":
                key = subtask_key(task, call_key(self._store, task, step_name(task, effect), result.arguments))
                if key in subtask_keys:
                    continue
                if not result.failed and (earlier := self._store.with_key(key)) is not None:
                    entry = {**task_entry(earlier, Usage()), "reused": True, "result": entry["result"]}
            branches.append(_Branch([entry], run))
        others = tries.entries(self._waits.open_steps(task), self._questions.of(task.id), self._wall_ms)
        return branches + [_Branch([entry], run) for entry, run in others]

    def _read_started(self, task: Task, effect: Effect) -> Task | None:
        """Return the task that a step has started, if it is still known and fits into the tree."""
        if effect.step is None or effect.step.result.kind != "start" or not self._tasks_left:
            return None
        with suppress(msgspec.MsgspecError, UnicodeError):  # a lender can store any step
            started = self._store.get(msgspec.json.decode(effect.step.result.value, type=str))
            if started is not None and started.started_by == task.id:
                self._tasks_left -= 1
                return started
        return None


def _is_inherited(task: Task, effect: Effect) -> bool:
    """Return True if `task` can reuse a record that another task with the same key has stored."""
    if effect.step is None:
        return task.reuses_key and effect.done
    return task.reuses_key and effect.step.at_ms <= task.submitted_ms and not effect.step.result.failed


def unlisted_usage(task: Task, listed: Usage) -> Usage:
    """Return the usage of the subtasks that were omitted or have been removed."""
    tokens, micro_usd = max(0, task.subtask_tokens - listed.total), max(0, task.subtask_micro_usd - listed.micro_usd)
    return Usage(input_tokens=tokens, priced_tokens=tokens if micro_usd else 0, micro_usd=micro_usd)


def _by_attempt(task: Task, branches: list[_Branch]) -> list[TreeEntry]:
    """Sort branches by time, and place each below its attempt. Those without an attempt come first."""
    groups: dict[int, list[TreeEntry]] = {}
    for entries, run in sorted(branches, key=lambda branch: _start(branch.entries[0])):
        candidates = (
            index
            for index, attempt in enumerate(task.attempts)
            if (attempt.run == run if run else attempt.started_ms <= _start(entries[0]))
        )
        # A run that has moved has several attempts.
        indexes = [] if entries[0]["reused"] else list(candidates)
        started = [index for index in indexes if task.attempts[index].started_ms <= _start(entries[0])]
        groups.setdefault(max(started or indexes[:1], default=-1), []).extend(entries)
    ordered = groups.get(-1, [])
    for index in range(len(task.attempts)):
        ordered += attempt_entry(task, index), *_indented(groups.get(index, []))
    return ordered


def _start(entry: TreeEntry) -> float:
    return float("inf") if entry["started_ms"] is None else entry["started_ms"]


def _indented(entries: list[TreeEntry]) -> list[TreeEntry]:
    for entry in entries:
        entry["depth"] += 1
    return entries


def _traceback(task: Task) -> str | None:
    """Return the last Python traceback in a failed task's log, unless it belongs to a different error."""
    _, found, rest = f"\n{task.log}".rpartition(f"\n{_TRACEBACK}")
    is_of_error = task.error_type in rest if task.error_type else task.exit_status
    return _TRACEBACK + rest.rstrip() if found and is_of_error else None
