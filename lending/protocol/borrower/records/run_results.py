"""Copies the result of a task's last run into the task record."""

from __future__ import annotations

from msgspec.structs import replace

from lending.protocol.borrower.records.task import Task
from lending.protocol.common.error_types import with_type
from lending.protocol.messages.task_messages import TaskResult
from zenmesh.codes import Code, Coded

OF_LENDERS = (Code.OUT_OF_TOKENS, Code.OUT_OF_DOLLARS)  # the error codes that a lender may set on a task
OF_AGENTS = (Code.INVALID_INPUT, Code.FAILED_PERMANENTLY)


def keep_result(task: Task, result: TaskResult) -> None:
    task.value, task.result_hints = result.value, result.hints
    task.exit_status = result.exit_status
    task.check = result.check
    task.heard = result.heard
    task.commit = result.commit
    task.output = result.output
    task.output_files = result.output_files
    task.exact = result.output is None and result.output_files is None
    if result.files or not (task.checkpoint or task.given):  # otherwise its saved or inherited changes remain
        task.result_files = result.files
    if result.shows_error:
        task.terms = replace(task.terms, shows_error=True)
    if result.warning:
        task.warn(Code.LENDER_WARNING, f"the lender reports: {result.warning}")
    task.turn.keep_state(result)


def error_of(task: Task, result: TaskResult) -> str:
    """Return a result's error message with an error code attached.

    The borrower determines the final code. For example, if a run reached a cost limit, only the borrower knows
    whether that was the task's limit or the conversation's.
    """
    if not result.error:
        return ""
    code = result.error_code
    if code == Code.OUT_OF_DOLLARS and task.budget.is_bound_by_conversation:
        return Coded(Code.CONVERSATION_LIMIT, "the conversation reached its limit in dollars (--conversation-usd)")
    if code in OF_LENDERS:
        return Coded(code, result.error)
    if result.unfit:
        return Coded(Code.POOL_UNFIT, result.error)
    if result.check is not None and result.check.exit_status:
        return Coded(Code.CHECK_FAILED, result.error)
    code = code if code in OF_AGENTS else Code.RUN_FAILED
    return with_type(code, result.error, result.error_type, result.failed_subtask)
