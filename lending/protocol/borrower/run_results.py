"""Copies the result of a task's last run into the task record."""

from __future__ import annotations

import re

from lending.protocol.borrower.task import Task
from lending.protocol.error_types import with_type
from lending.protocol.messages import TaskResult
from zenmesh.codes import Code, Coded
from zenmesh.common.old_sentences import recognise

OF_LENDERS = (Code.OUT_OF_TOKENS, Code.OUT_OF_DOLLARS)  # the error codes that a lender may set on a task

_LACKS_STEPS = re.compile(
    r"AttributeError: 'Task' object has no attribute '(step|step_async|ask|ask_async|call|call_sync|write|caller)'"
    r"|the lender's node is too old to (store steps|forward a stream)"
)


def keep_result(task: Task, result: TaskResult) -> None:
    task.value = result.value
    task.exit_status = result.exit_status
    task.check = result.check
    task.heard = result.heard
    task.commit = result.commit
    task.output = result.output
    task.output_files = result.output_files
    task.exact = result.output is None and result.output_files is None
    if result.files or not (task.checkpoint or task.given):  # otherwise its saved or inherited changes remain
        task.result_files = result.files
    if result.warning:
        task.warn(Code.LENDER_WARNING, f"the lender reports: {result.warning}")
    task.turn.keep_state(result)


def lacks_steps(result: TaskResult) -> bool:
    """Return True if a Python worker reports that its lender is too old for a part of `Task`.

    Only the worker knows what it uses, and an older lender has no error code for this.
    """
    return not result.lost and _LACKS_STEPS.match(result.error) is not None


def error_of(task: Task, result: TaskResult) -> str:
    """Return a result's error message with an error code attached.

    The borrower determines the final code. For example, if a run reached a cost limit, only the borrower knows
    whether that was the task's limit or the conversation's.
    """
    if not result.error:
        return ""
    code = result.error_code or recognise("error", result.error)
    if code == Code.OUT_OF_DOLLARS and task.budget.is_bound_by_conversation:
        return Coded(Code.CONVERSATION_LIMIT, "the conversation reached its limit in dollars (--conversation-usd)")
    if code in OF_LENDERS:
        return Coded(code, result.error)
    if result.unfit:
        return Coded(Code.POOL_UNFIT, result.error)
    if result.check is not None and result.check.exit_status:
        return Coded(Code.CHECK_FAILED, result.error)
    return with_type(code if code == Code.INVALID_INPUT else Code.RUN_FAILED, result.error, result.error_type)
