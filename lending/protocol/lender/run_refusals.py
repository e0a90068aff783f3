"""Decides whether a borrower's order may run on this node, and builds the result that refuses it."""

from __future__ import annotations

import re
from collections.abc import Callable

from lending.protocol.coding.lender.conversations import ANOTHER_TURN
from lending.protocol.effects.agent_io import (
    Pool,
)
from lending.protocol.lender.offers import unmet_by
from lending.protocol.lender.roster import LentLease
from lending.protocol.lender.run_instructions import (
    coding_checkpoint,
)
from lending.protocol.lender.run_outcomes import UPSTREAM_PAUSE_S, fit_result
from lending.protocol.lender.run_stops import StoppedTasks
from lending.protocol.lender.state import LenderState
from lending.protocol.messages.task_messages import (
    TaskOrder,
    TaskResult,
)
from wire.ids import PeerId
from wire.time import Instant

_TASK_ID = re.compile(r"\w[\w.-]*", re.ASCII)  # the lender must be able to type it, to stop the task

QuotaCheck = Callable[[PeerId, TaskOrder, Pool], TaskResult | None]  # see `DiskQuota.refusal`


class Refusals:
    """Checks orders before their runs are opened."""

    def __init__(self, lender: LenderState, stopped: StoppedTasks, over_quota: QuotaCheck) -> None:
        self._lender = lender
        self._roster = lender.roster
        self._stopped = stopped
        self._over_quota = over_quota

    def refusal(self, lent: LentLease, order: TaskOrder, now: Instant) -> TaskResult | None:
        """Return a result that refuses the order, or None if the order may run.

        The checks made when the lease was granted are repeated, because that may have been hours ago.
        """
        peer, pool = lent.borrower, lent.agent.pool
        if not _TASK_ID.fullmatch(order.task):
            return TaskResult(order.run, None, "a task ID may contain only letters, digits, '_', '.' and '-'")
        if stopped := self._stopped.why_stopped(peer, order.task):
            return TaskResult(order.run, None, stopped)
        if not self._lender.entitlement.may_keep(lent):
            return _for_later(order, "the lender no longer offers this agent to your swarm")
        if (instead := self._lender.reviews.refusal_or_stored_result(peer, order, pool)) is not None:
            return fit_result(instead)
        if refusal := self._turn_refusal(peer, order, pool) or _unfit_refusal(order, pool):
            return refusal
        if (full := self._over_quota(peer, order, pool)) is not None:
            return full
        if (pause := self._lender.availability.pause(lent.payer, pool, now, is_resumed=order.is_resumed)) is not None:
            return _for_later(order, pause.reason, UPSTREAM_PAUSE_S)
        return None

    def revision_refusal(self, peer: PeerId, order: TaskOrder, pool: Pool, now: Instant) -> TaskResult | None:
        """Return a result that explains why a revision cannot start now, or None if it can start.

        If the result's `lost` flag is set, the refusal is temporary.
        """
        if refusal := self._turn_refusal(peer, order, pool) or _unfit_refusal(order, pool):
            return refusal
        pause = self._lender.availability.pause(peer, pool, now)
        return pause and _for_later(order, pause.reason)

    def _turn_refusal(self, peer: PeerId, order: TaskOrder, pool: Pool) -> TaskResult | None:
        """Return a refusal if the order's conversation cannot continue here now."""
        one_at_a_time = pool.coding_agent or pool.works_on
        if one_at_a_time and order.conversation and self._roster.has_turn(peer, order.conversation):
            # Otherwise the running turn could end last and overwrite the newer history.
            return _for_later(order, ANOTHER_TURN)
        start = coding_checkpoint(order)
        brings_state = start is not None and start.state is not None
        if brings_state or not order.resumes:
            return None
        if (absent := self._lender.conversations.absent(peer, order.conversation, pool.type)) is None:
            return None
        if absent.gone:
            return TaskResult(order.run, None, absent.reason)
        return _for_later(order, absent.reason)


def _for_later(order: TaskOrder, why: str, retry_after_s: int = 0) -> TaskResult:
    """Return a result that refuses the order temporarily, without counting as a failure of the task."""
    return TaskResult(order.run, None, why, lost=True, trouble=True, retry_after_s=retry_after_s)


def _unfit_refusal(order: TaskOrder, pool: Pool) -> TaskResult | None:
    """Return a result that refuses the task order if the pool cannot meet its requirements, otherwise None."""
    if (start := coding_checkpoint(order)) and start.coding_agent != (pool.coding_agent or None):
        return _for_later(order, "the task was started with a different coding agent")
    if order.project and order.project.has_commands and not (pool.runs_commands and order.repo):
        why = f"agents of type {pool.type} cannot run project commands: pass --setup '' and --check ''"
        return TaskResult(order.run, None, why)
    if lack := unmet_by(pool, order):  # another lender may allow its image
        return TaskResult(order.run, None, lack, lost=bool(order.image))
    return None
