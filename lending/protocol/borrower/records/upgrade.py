"""Converts stored tasks of earlier releases to today's form. No other module reads their obsolete fields.

Every decoded task passes through here, whether it comes from the journal, the archive, a backup's copy or the shared
log. A conversion is idempotent and writes nothing, and 0.11 reads the converted task. Grants, sessions and the
archive's index cannot be converted in this way, so their readers call the functions here.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping

from lending.protocol.borrower.records.task import Effect, Holder, Task, TaskWarning
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.messages.fixed_texts import BOOKED, is_about_check
from mesh.protocol.core.context import Context
from mesh.protocol.core.names import swarm_named
from wire import cbor
from zenmesh.codes import Code

# What releases before 0.7 stored without a code. Each pattern must match the whole text.
_ERRORS = {
    Code.QUEEN_REPLACED: r"another node took over as queen, and goes on with this task if she has a copy: ask there",
    Code.PARENT_ENDED: r"its parent has ended",
    Code.BATCH_CANCELLED: r"its batch was cancelled",
    Code.OUT_OF_DOLLARS: r"the task reached its limit in dollars \(--max-usd\)",
    Code.OUT_OF_TOKENS: r"the task reached its limit of tokens \(--max-tokens\)",
    Code.CONVERSATION_LIMIT: r"the conversation reached its limit in dollars \(--conversation-usd\)",
    Code.NO_SANDBOX: r"this machine has no closed sandbox: .*",
    Code.DEPENDENCY_FAILED: r"it needs .*",
}
_CAUSES = {Code.MOVED: r"moved to .*", Code.AGENT_BOOKED: re.escape(BOOKED)}
_WARNINGS = {
    Code.NO_HISTORY: r"the agent of task .* left no history of the conversation: it will not remember that turn",
    Code.WORDS_LOST: r"your words .* did not reach the agent: the task ended first",
}
_INEXACT = "the output may differ from what was printed, because its lender ran a version before 0.3"


def decode_task(body: bytes) -> Task:
    """Decode the body of a TASK record. Raises RemoteError."""
    return upgrade_task(cbor.decode_as(body, Task, len(body)))


def upgrade_task(task: Task) -> Task:
    """Convert a decoded task, or the head of an archived one, in place. Return it."""
    if task.error and not task.error_code:
        task.error_code = _find_code(_ERRORS, task.error)
    for attempt in task.attempts:
        if attempt.cause and not attempt.cause_code:
            attempt.cause_code = _find_code(_CAUSES, attempt.cause)
    if task.warning:
        task.noted, task.warning = (TaskWarning(warning_code(task.warning), task.warning), *task.noted), ""
    if task.value_only:
        task.value_only = False
        if not task.kept_input:  # from 0.9 on, the flag all but always meant that the lender had just disconnected
            task.warn(Code.LENDER_TOO_OLD, _INEXACT)
    return task


def upgrade_journal_task(task: Task, context: Context) -> None:
    """Complete a task from before 0.3, which had no archive or backups. This needs the chain, to resolve a name."""
    if task.digest:
        return
    task.describe()
    if task.swarm is not None:
        task.swarms = (swarm_named(context.chain, task.swarm),)
    if task.run:
        task.arrive(task.lender, task.at, task.agent, task.submitted_ms)
    if task.state is not TaskState.RUNNING:
        cause = (task.error or task.state.lower()) if task.ended else "no result"
        task.leave(cause, task.ended_ms or task.submitted_ms)
    if task.ended:
        task.input, task.files_known = b"", False


def with_first_turn(conversation: str, turns: list[Task], get: Callable[[str], Task | None]) -> list[Task]:
    """Complete the turns that a search has found: a first turn may have been archived without its conversation ID."""
    first = get(conversation) if turns and turns[0].id != conversation else None
    return turns if first is None else [first, *turns]


def implied_holder(effect: Effect, task: Task | None) -> Holder:
    """Return the holder of a grant that was stored without one: the run of `task` that began the action."""
    attempt = None if task is None else task.attempt_of(effect.run)
    return Holder(effect.run, effect.number, "" if attempt is None else attempt.lender)


def confirms_removal_without_id(task: Task, *, is_new: bool, is_done: bool) -> bool:
    """Return True if a report on a hosted task shows that its owner has applied a session's removal that 0.10 stored.

    Such a removal applies whenever a request starts a task. `is_new`: the owner has just accepted the task's key.
    """
    return not task.ended and (is_new or is_done)


def warning_code(text: str) -> str:
    """Return the code of a task's warning that was stored without one."""
    return _find_code(_WARNINGS, text) or (Code.UNCHECKED if is_about_check(text) else Code.OTHER).value


def _find_code(patterns: Mapping[Code, str], text: str) -> str:
    return next((code.value for code, pattern in patterns.items() if re.fullmatch(pattern, text, re.DOTALL)), "")
