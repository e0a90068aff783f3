"""Formats the entries of a task's tree. Names, results and errors come from lenders, so they are escaped."""

from __future__ import annotations

import re
from contextlib import suppress

import msgspec

from lending.protocol.borrower.mailbox.records import Message, Receipt
from lending.protocol.borrower.questions.index import AskedQuestion
from lending.protocol.borrower.records.live import OpenStep
from lending.protocol.borrower.records.task import SUMMARY, Effect, Task
from lending.protocol.borrower.steps.step_errors import FailedTries
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.common.task_events import escaped
from lending.protocol.costs.spending import NO_USAGE, Usage
from lending.protocol.effects.agent_io import StepResult
from wire.text import shortened
from zenmesh.agent_contract import TIMER
from zenmesh.codes import Code
from zenmesh.results import EntryKind, EntryState, ModelCost, TreeEntry

MAX_TEXT = 1000  # characters of an error or a question

_STATES: dict[TaskState, EntryState] = {
    TaskState.QUEUED: "queued",
    TaskState.RUNNING: "running",
    TaskState.DONE: "done",
    TaskState.FAILED: "failed",
    TaskState.CANCELLED: "cancelled",
}
_GENERATED_SUFFIX = re.compile(r"(?<=.):[0-9a-f]{16}(:\d+)?$")  # of calls, and of the framework adapters' steps


def spending(usage: Usage) -> ModelCost | None:
    return usage.cost_shown() if usage.total else None


def step_name(task: Task, effect: Effect) -> str:
    """Return the name that the worker gave to a step. A failure's record has a suffix, which is dropped."""
    return effect.key.removeprefix(task.step_prefix).removesuffix(f"\x1e{task.id}")


def task_entry(task: Task, total: Usage) -> TreeEntry:
    state = "suspended" if task.is_suspended else "waiting" if task.is_delayed else _STATES[task.state]
    entry = _entry("task", task.id, task.type, state, task.submitted_ms, task.true_end_ms, total)
    if task.terms.session:
        entry["session"] = task.terms.session
    return {**entry, "swarm": task.at or None, "error": _text(task.error) or None}


def attempt_entry(task: Task, index: int) -> TreeEntry:
    attempt, state = task.attempts[index], _attempt_state(task, index)
    earlier = [one for one in task.attempts[:index] if one.run == attempt.run]  # the same run, before it moved
    before_move = earlier[-1].usage if earlier else NO_USAGE
    name = f"attempt {attempt.run.partition('.')[2].partition('-')[0] or index + 1}"
    name += " (continued)" if earlier else ""
    return {
        **_entry("attempt", task.id, name, state, attempt.started_ms, attempt.ended_ms, attempt.usage - before_move),
        "swarm": attempt.swarm,
        "agent": attempt.agent,
        "release": attempt.release or None,
        "error": _text(attempt.cause) if state in ("failed", "lost") else None,
    }


def _attempt_state(task: Task, index: int) -> EntryState:
    attempt = task.attempts[index]
    if not attempt.ended_ms:
        return "running"
    if attempt.was_suspended:
        return "suspended"
    if attempt.cause_code == Code.MOVED:
        return "moved"
    if attempt.failed or attempt.unfit:
        return "failed"
    if task.ended and attempt.cause == (task.error or task.state.lower())[:SUMMARY]:
        return _STATES[task.state]
    return "lost"


def question_entry(question: AskedQuestion) -> TreeEntry:
    kind: EntryKind = "message" if question.awaits_message else "step" if question.is_timer else "question"
    entry = _entry(kind, question.task, question.text, "waiting", question.asked_ms, None)
    return {**entry, "for_caller": True} if question.is_forwarded else entry


def message_entry(task: Task, message: Message, receipt: Receipt) -> TreeEntry:
    """Format a message, which lasts from when it was sent until it was received."""
    entry = _entry("message", task.id, message.name, receipt.state, message.sent_ms, receipt.at_ms or task.ended_ms)
    return {**entry, "result": _preview(StepResult(message.value)), "error": _text(receipt.error) or None}


def effect_entry(task: Task, effect: Effect, run: str) -> TreeEntry:
    """Format a step, an answer or a once-only action. `run` is the task's run that began it, or "" if none did."""
    kind: EntryKind = "step" if effect.key.startswith(task.step_prefix) else "once"
    name, holder = _GENERATED_SUFFIX.sub("", step_name(task, effect)), effect.holder
    if run and holder is not None and holder.run != run:  # a later task has taken over the action
        return _entry(kind, task.id, name, "unfinished", None, None)
    if effect.step is None:
        is_running = task.state is TaskState.RUNNING and task.run == run and not (holder and holder.released)
        state: EntryState = "done" if effect.done else "running" if is_running else "unfinished"
        return {**_entry(kind, task.id, name, state, None, None), "reused": not run}
    result, at_ms = effect.step.result, effect.step.at_ms
    state = "failed" if result.failed else "done"
    if result.kind == "ask" and name.startswith(TIMER):
        name = effect.question
    elif result.kind == "ask":
        kind, name, state = "question", effect.question or name, "timed_out" if result.failed else "done"
    entry = _entry(kind, task.id, name, state, max(0, at_ms - result.duration_ms), at_ms)
    if (by := effect.answerer) is not None:
        entry["answered_by"] = {"swarm": by.swarm, "user": escaped(by.user) or None, "is_caller": by.is_caller}
    return {**entry, "reused": not run, "result": None if result.failed else _preview(result)}


def failure_entry(task: Task, tries: FailedTries, kind: EntryKind) -> TreeEntry:
    """Format failed tries. The entry lasts from the first of these failures to the last."""
    entry = _entry(kind, task.id, _GENERATED_SUFFIX.sub("", tries.name), "failed", tries.first_ms, tries.last_ms)
    return {**entry, "error": _text(tries.error), "first_try": tries.first_try, "last_try": tries.last_try}


def running_entry(task: Task, step: OpenStep, kind: EntryKind) -> TreeEntry:
    return _entry(kind, task.id, _GENERATED_SUFFIX.sub("", step.name), "running", step.started_ms, None)


def _preview(result: StepResult) -> str:
    value = result.value
    if result.kind == "streamed":  # the pair of the result and the step's writes
        with suppress(msgspec.MsgspecError, RecursionError):
            value = bytes(msgspec.json.decode(value, type=tuple[msgspec.Raw, msgspec.Raw])[0])
    return escaped(shortened(value[: 4 * SUMMARY + 4].decode(errors="replace"), SUMMARY))


def _text(text: str) -> str:
    return escaped(text if len(text) <= MAX_TEXT else f"{text[: MAX_TEXT - 1]}…")


def _entry(
    kind: EntryKind,
    task: str,
    name: str,
    state: EntryState,
    started_ms: int | None,
    ended_ms: int | None,
    usage: Usage = NO_USAGE,
) -> TreeEntry:
    return {
        "kind": kind,
        "depth": 0,
        "task": task,
        "name": _text(name),
        "state": state,
        "started_ms": started_ms,
        "ended_ms": ended_ms or None,
        "swarm": None,
        "agent": None,
        "release": None,
        "tokens": usage.total,
        "cost": spending(usage),
        "result": None,
        "error": None,
        "reused": False,
        "detached": False,
    }
