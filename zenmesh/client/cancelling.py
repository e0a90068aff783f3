"""Waits for a cancellation that depends on a hosted agent's owner or a once-only action."""

from __future__ import annotations

from typing import Any

from zenmesh.client.session import Session
from zenmesh.codes import Code, Coded
from zenmesh.common.coded_rows import warnings_in
from zenmesh.common.waiting import Deadline, pause
from zenmesh.errors import Rejected, WaitTimeout

CONFIRM_S = 10.0
_POLL_S = 0.05


def await_confirmation(session: Session, row: dict[str, Any], timeout: float | None = CONFIRM_S) -> dict[str, Any]:
    """Return a cancelled task's row once its outcome is known.

    Raises WaitTimeout, or Rejected if the owner cannot undo a failed request or an action's outcome stays unknown.
    """
    deadline, short = Deadline(timeout), row["id"][:8]
    while Code.CANCEL_UNCONFIRMED in row.get("warning_codes", ()):
        if not deadline.left_s:
            why = f"{row['swarm']} has not confirmed the cancellation of task {short} yet, and may still complete it"
            advice = f": wait for the task's outcome, or give up with `zenmesh task cancel {short} --abandon`"
            raise WaitTimeout(why + ("" if row["ended_ms"] else advice))
        pause(_POLL_S)
        row = session.retry("task/show", {"task": row["id"], "peek": True})
    if row["state"] == "FAILED" and (why := too_late(row)):
        raise Rejected(f"task {short} was not cancelled: {why}")
    if why := next((one for one in warnings_in(row) if one.code == Code.UNKNOWN_OUTCOME), ""):
        raise Rejected(Coded(Code.UNKNOWN_OUTCOME, f"task {short} was cancelled, but {why}"))
    return row


def too_late(row: dict[str, Any]) -> str:
    """Return why a cancellation has not been applied, or ""."""
    return next((one for one in warnings_in(row) if one.code == Code.CANCEL_TOO_LATE), "")
