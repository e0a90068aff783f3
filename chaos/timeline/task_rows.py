"""Computes the task section of the timeline: one row per attempt, and notes that explain each retry."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Any

from chaos.timeline.events import NodeEvent
from chaos.timeline.task_history import LOST, MOVED, Attempt, TaskHistory
from mesh.protocol.trace import TraceKind

MAX_TASKS = 100  # tasks on one page
MAX_ATTEMPTS = 25  # per task, the last ones
MAX_STEPS = 200  # checkpoints and once-only actions per attempt, the last ones

_EFFECT_STEPS = {
    "granted": "started",
    "completed": "completed",
    "released": "stopped with an unknown outcome",
    "done": "skipped: already completed",
    "unknown": "an earlier attempt's outcome is unknown",
    "running": "waiting for an earlier attempt",
    "unconfirmed": "an earlier attempt may still be running",
}


def task_rows(tasks: Sequence[TaskHistory], labels: Mapping[str, str], end: int) -> dict[str, Any]:
    """Return the data of the task section. `labels` contains optional descriptions of tasks, by task ID.

    Tasks that were retried or did not succeed come first, followed by tasks that a fault disturbed.
    """
    shown = sorted(tasks, key=_rank)[:MAX_TASKS]
    return {
        "tasks_left_out": len(tasks) - len(shown),
        "tasks": [
            {
                "id": task.id,
                "type": task.type,
                "borrower": task.borrower,
                "label": labels.get(task.id, ""),
                "state": task.state,
                "notes": list(_notes(task)),
                "attempts": [_row(attempt, end) for attempt in task.attempts[-MAX_ATTEMPTS:]],
            }
            for task in shown
        ],
    }


def _rank(task: TaskHistory) -> tuple[bool, bool]:
    is_routine = task.state == "DONE" and all(attempt.outcome != LOST for attempt in task.attempts)
    return is_routine, not any(attempt.faults for attempt in task.attempts)


def _row(attempt: Attempt, end: int) -> dict[str, Any]:
    ended = end if attempt.ended is None else attempt.ended
    return {
        "number": attempt.number,
        "lender": attempt.lender,
        "record": attempt.record,
        "queued": attempt.queued,
        "began": attempt.began,
        "ended": ended,
        "stopped": ended if attempt.stopped is None else attempt.stopped,
        "finished": attempt.finished,
        "outcome": attempt.outcome,
        "why": attempt.why,
        "steps": [[step.record, step.kind, _step_text(step)] for step in attempt.steps[-MAX_STEPS:]],
        "faults": [[fault.begin, fault.end, fault.text] for fault in attempt.faults],
    }


def _step_text(event: NodeEvent) -> str:
    step = event.fields.get("step", "")
    if event.kind == TraceKind.EFFECT:
        return f"once {event.fields.get('key')!r}: {_EFFECT_STEPS.get(step, step)}"
    return "resumed from a checkpoint" if step == "restored" else f"checkpoint {event.fields.get('number')} {step}"


def _notes(task: TaskHistory) -> Iterator[str]:
    """Yield sentences that explain why a task ran more than once, and which work may have been repeated."""
    retries = [pair for pair in pairwise(task.attempts[-MAX_ATTEMPTS:]) if pair[0].outcome != MOVED]
    for lost, retry in retries:
        faults = "; ".join(dict.fromkeys(fault.text for fault in lost.faults))
        cause = f"after a fault ({faults})" if faults else f"({lost.why})"
        yield f"Attempt {lost.number} on {lost.lender} was abandoned {cause}."
        if lost.stopped is not None and lost.stopped > retry.began:
            yield f"That attempt's agent was still running when attempt {retry.number} started."
        elif lost.finished:
            yield "That attempt's agent had finished, but the result did not reach the borrower in time."
        yield f"Attempt {retry.number} on {retry.lender} {_start_of(task, retry)}."
        for key in _keys(retry, "unknown"):
            yield (
                f"An earlier attempt had started the once-only action {key!r} without reporting its outcome, so the"
                " agent had to decide whether to repeat it."
            )
        for key in _keys(retry, "done"):
            yield f"The once-only action {key!r} had been completed, and was skipped."
    if retries and not any(step.kind == TraceKind.EFFECT for one in task.attempts for step in one.steps):
        yield "No once-only action (task.once) was recorded, so a retry may have repeated side effects."


def _start_of(task: TaskHistory, retry: Attempt) -> str:
    """Describe the state that a retry started from."""
    if any(step.fields.get("step") == "restored" for step in retry.steps):
        return "resumed from a checkpoint, and repeated any work done after that checkpoint"
    if not retry.lender_traced:
        return "replaced it"
    if any(one.lender == retry.lender and one.number < retry.number for one in task.attempts):
        return "started without a checkpoint, using only whatever state this lender had kept from an earlier attempt"
    return "started from the beginning, without a checkpoint"


def _keys(attempt: Attempt, step: str) -> list[str]:
    """Return the keys of the attempt's once-only actions that the trace shows reaching the stage `step`."""
    effects = (one.fields for one in attempt.steps if one.kind == TraceKind.EFFECT)
    return list(dict.fromkeys(fields.get("key", "") for fields in effects if fields.get("step") == step))
