"""Converts an agent's report that a run has ended into the TASK_RESULT for the borrower."""

from __future__ import annotations

import math
import re

from msgspec.structs import replace

from lending.protocol.coding.lender.unfinished import Turn
from lending.protocol.effects.agent_io import (
    RunEnded,
)
from lending.protocol.lender.backlog import Backlogs
from lending.protocol.lender.roster import Run
from lending.protocol.lender.state import LenderState
from lending.protocol.messages.task_messages import (
    MAX_REMARKS,
    MAX_VALUE,
    Checkpoint,
    TaskResult,
)
from mesh.protocol.core.context import Context
from mesh.protocol.core.sendable import Unsendable, fitted
from wire.time import Instant
from wire.types import MessageType
from zenmesh.codes import Code, Coded, code_in

UPSTREAM_PAUSE_S = 15  # unless the model server specifies a delay
MAX_RETRY_AFTER_S = 24 * 3600
NOT_ALLOWED = (
    "the task has spent the budget granted so far, and the lender could not reach your node to request more budget"
)

_REMARK_ID = re.compile(r"[\w.:-]{1,64}", re.ASCII)


class RunOutcomes:
    """Builds the results of runs, and pauses a pool whose run ended because of a quota or a lender-side error."""

    def __init__(self, context: Context, lender: LenderState, backlogs: Backlogs) -> None:
        self._context = context
        self._lender = lender
        self._roster = lender.roster
        self._backlogs = backlogs

    def result(self, run: Run, ended: RunEnded, now: Instant) -> TaskResult:
        availability = self._lender.availability
        wait_s = math.ceil(min(ended.retry_after_s, MAX_RETRY_AFTER_S)) if ended.retry_after_s > 0 else 0
        error, pause = ended.error, None
        if ended.out_of_tokens and run.allowed.reached_by(run.spent) and not run.limits.reached_by(run.spent):
            return TaskResult(
                run.order.run, None, NOT_ALLOWED, lost=True, trouble=True, log=ended.log, usage=run.usage
            )
        if ended.out_of_tokens:
            error, pause = _own_limit(run), self._lender.metering.ran_out(run, now)
        elif ended.never_passes:
            pause = availability.pause_until_fixed(run.payer, run.pool, error)
        elif ended.trouble:
            pause = availability.pause_after_error(run.payer, run.pool, error, wait_s or UPSTREAM_PAUSE_S, now)
        result = TaskResult(run.order.run, None, log=ended.log, usage=run.usage, retry_after_s=wait_s)
        if pause is not None:
            code = Code.QUOTA_USED_UP.value if ended.out_of_tokens else ""
            return replace(result, error=pause.reason, error_code=code, lost=True, trouble=True)
        if ended.suspended is not None and ended.lost and not ended.out_of_tokens:
            saved = run.saved[-1] if run.saved else None
            result = replace(result, suspended=ended.suspended, trouble=True, checkpoint=saved)
        return replace(
            result,
            value=ended.value,
            hints=ended.hints,
            error=str(error),
            error_code=code_in(error) or _error_code(run, ended),
            error_type=ended.error_type,
            failed_subtask=ended.failed_subtask,
            shows_error=ended.shows_error and error == ended.error,
            session_state=ended.session_state,
            lost=ended.lost and not ended.out_of_tokens,
            trouble=ended.interrupted and ended.lost,
            files=ended.files,
            others_wait=self._wanted_back(run, now),
            exit_status=ended.exit_status,
            warning="; ".join(filter(None, (run.warning, ended.warning)))[:512],
            output=ended.output,
            output_files=ended.output_files,
            check=ended.check,
            unfit=ended.lack is not None,
            ended_ms=self._context.wall_ms(now),
            heard=_heard(ended),
            room=self._backlogs.room_after(run, now),
            commit=ended.commit or self._roster.commit_of(run.pool),
        )

    def result_after_lease(self, turn: Turn, ended: RunEnded, now: Instant) -> TaskResult:
        """Return the result of a coding agent's run whose lease had already ended."""
        result = TaskResult(
            turn.conversation.run, None, turn.why, lost=True, log=ended.log, others_wait=True, usage=turn.usage
        )
        counted = turn.counted or self._lender.metering.has(turn.name)
        is_booked = turn.why_code == Code.AGENT_BOOKED
        result = replace(result, uncounted=not counted, trouble=is_booked)
        result = replace(result, ended_ms=self._context.wall_ms(now), written=ended.written)
        if ended.value is not None or (turn.expired and ended.error and not ended.lost):
            result = replace(result, value=ended.value, error=ended.error, lost=False, trouble=False)
            result = replace(result, check=ended.check)
            result = replace(result, files=ended.files, output_files=ended.output_files, heard=_heard(ended))
        return result

    def _wanted_back(self, run: Run, now: Instant) -> bool:
        """Return True if this node needs the agent back, so the borrower should not reuse the lease."""
        lender, lent, pool = self._lender, run.lent, run.lent.agent.pool
        return (
            lender.offers.is_wanted_back(lent, now)
            or lender.availability.draining
            or lender.availability.pause(lent.payer, pool, now, is_resumed=run.order.is_resumed) is not None
            or not lender.entitlement.may_keep(lent)
        )


def with_checkpoint(result: TaskResult, turn: Turn, ended: RunEnded) -> TaskResult:
    """Return the result. If the run saved any work, add a checkpoint of that work to the result."""
    if ended.files is None and ended.state is None:
        return result
    return replace(
        result, checkpoint=Checkpoint(turn.coding_agent, ended.files, None if turn.private else ended.state)
    )


def fit_result(result: TaskResult) -> TaskResult:
    """Return the result if it can be sent, or otherwise a failed result that explains the problem."""
    size = len(result.value or b"") + len(result.output or b"")
    why = f"it is {size:,} bytes as JSON, which exceeds the limit of {MAX_VALUE:,}; send large results as files"
    if size <= MAX_VALUE:
        try:
            return fitted(MessageType.TASK_RESULT, result)
        except Unsendable as error:
            why = str(error)
    failed = replace(
        result, value=None, hints="", output=None, exit_status=None, error=f"the result cannot be sent: {why}"
    )
    return fitted(MessageType.TASK_RESULT, failed)


def _error_code(run: Run, ended: RunEnded) -> str:
    if ended.is_permanent:
        return Code.FAILED_PERMANENTLY.value
    if ended.invalid_input:
        return Code.INVALID_INPUT.value
    return Code.CANCELLED.value if ended.error and run.is_stopping else ""


def _own_limit(run: Run) -> str:
    if run.limits.micro_usd is not None and run.spent.micro_usd >= run.limits.micro_usd:
        return Coded(Code.OUT_OF_DOLLARS, "the task reached its limit in dollars (--max-usd)")
    return Coded(Code.OUT_OF_TOKENS, "the task reached its limit of tokens (--max-tokens)")


def _heard(ended: RunEnded) -> tuple[str, ...]:
    """Return the steering message IDs that an agent reported as delivered.

    Invalid IDs are dropped, because they would make the result impossible to send.
    """
    return tuple(id_ for id_ in ended.heard if _REMARK_ID.fullmatch(id_))[-MAX_REMARKS:]
