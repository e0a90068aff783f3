"""Tells the owner of a stopped task what helps that task: a retry, accepting the warning, or a new task."""

from __future__ import annotations

from typing import NamedTuple

from zenmesh.codes import Code


class Remedy(NamedTuple):
    """How a task can continue after a warning has stopped it."""

    accepting: str  # completes "check what it has done, and ... to"
    retry_after: str = ""  # the edit after which a retry works. Without one, the task's own data is lost


_RESTORE = "If an edit has caused this, undo the edit"
_CORRECT = "Correct the code"
_DEFAULT = Remedy("continue with what it has stored")
_BY_CODE = {
    Code.ACTION_SKIPPED: Remedy("continue on the new path, which may repeat the action under another name", _RESTORE),
    Code.CALL_REPLACED: Remedy("make the new call, in addition to the recorded one", _RESTORE),
    Code.STALE_ANSWER: Remedy("apply the answer to the new data", _CORRECT),
    Code.CHANGE_LOST: Remedy("continue without the step's change", f"{_CORRECT}, and give that step a new name"),
    Code.ORDER_CHANGED: Remedy("continue in the new order, which may give a race another winner", _CORRECT),
    Code.FAILURE_RETRIED: Remedy("run the failed step again, without repeating any step that was undone"),
    Code.OUTCOME_CHANGED: Remedy(
        "continue with the stored outcome, which may belong to other data",
        f"The original value was not stored, so moving it into a step helps only new tasks. {_RESTORE}, or add"
        " strict=False to an ordinary step whose data does not matter",
    ),
    Code.MESSAGE_IGNORED: Remedy("continue without that message", _CORRECT),
}


def describe_remedy(code: str, task_id: str, remedy: Remedy | None, *, is_lasting: bool) -> str:
    """Return the last sentences of a stopped task's error. No retry gets past a warning that `is_lasting`."""
    accepting, retry_after = remedy or _BY_CODE.get(code, _DEFAULT)  # type: ignore[call-overload]
    command = f"zenmesh task retry {task_id}"
    accept = f"check what it has done, and run `{command} --accept-warnings` to {accepting}"
    if retry_after and not is_lasting:
        return f"The task was stopped. {retry_after}, then run `{command}`. Otherwise, {accept}"
    return (
        "The task was stopped, and a correction helps only new tasks. Submit it with a new key, which repeats even"
        f" its once-only actions, or {accept}"
    )
