"""The planned switch (`zenmesh backup switch`): the queen makes one of its backups the queen, and nothing is lost.

    the backup is complete ──ELIGIBLE names it as the successor──► the queen refuses writes ──FAILOVER──► the reply

The queen waits for its successor as it does for an eligible backup. It takes part in both decisions, so a switch also
works where the other voters could not confirm a takeover. A switch that is not complete in time is cancelled.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

from consensus.governance.state import ELIGIBLE_BACKUPS
from mesh.protocol.commands import Failure, FailureKind, Outcome, Success, SwitchQueen, not_now
from mesh.protocol.core.context import Context
from mesh.protocol.core.eligible_backups import lists_eligible
from mesh.protocol.core.reachability import reach
from mesh.protocol.core.roll_call import after_roll_call
from mesh.protocol.core.service import OnCommand, Service
from mesh.protocol.failover.eligibility import Eligibility
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import SECOND, Instant
from zenmesh import results

_WHAT = "cannot switch to the backup"


class _Switch(NamedTuple):
    request_id: int
    successor: PeerId


class PlannedSwitch(Service):
    """Handles the `backup/switch` operation on the queen."""

    def __init__(self, context: Context, eligibility: Eligibility, why_read_only: Callable[[Instant], str]) -> None:
        self._context = context
        self._eligibility = eligibility
        self._why_read_only = why_read_only
        self._switch: _Switch | None = None

    def commands(self) -> Mapping[type, OnCommand]:
        return {SwitchQueen: after_roll_call(self._context, self._start)}

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        member = self._context.chain.member(self._context.me.swarm)
        if self._switch is not None and member is not None and member.peer == self._switch.successor:
            result: results.Switched = {"swarm": member.name, "term": member.term, "queen": member.peer}
            self._finish(Success(result=result), now, out)

    def _start(self, request_id: int, command: SwitchQueen, now: Instant, out: Outbox) -> None:
        context, successor = self._context, PeerId(command.peer_id)
        if refusal := self._refusal(successor, now):
            out.reply(request_id, refusal)
            return
        self._switch = _Switch(request_id, successor)
        self._eligibility.switch_to(successor, now)
        context.timers.set("switch", now + context.config.decision_patience_s * SECOND, self._give_up)

    def _refusal(self, successor: PeerId, now: Instant) -> Failure | None:
        context = self._context
        backup = next((one for one in context.own_backups() if one.peer == successor), None)
        if self._switch is not None:
            return not_now(_WHAT, f"a switch to {self._switch.successor} is in progress")
        if reason := self._why_read_only(now):
            return not_now(_WHAT, reason)
        if reason := reach(context, now).refusal:
            return not_now(_WHAT, reason, FailureKind.NO_QUORUM)
        if backup is None or backup.not_after_ms <= context.chain_ms(now):
            reason = f"{successor} is not a backup of this swarm, or has expired: see `zenmesh backup list`"
        elif not context.chain.governed or not lists_eligible(context):
            reason = f"that requires rules version {ELIGIBLE_BACKUPS}: see `zenmesh status`"
        elif not context.links.is_established(successor):
            reason = "it is not connected: start its node"
        return Failure.rejected(f"{_WHAT}: {reason}") if reason else None

    def _give_up(self, now: Instant, out: Outbox) -> None:
        message = "the backup has not taken over in time, so the switch is being cancelled: see `zenmesh backup list`"
        self._finish(Failure(kind=FailureKind.NO_QUORUM, message=message), now, out)

    def _finish(self, outcome: Outcome, now: Instant, out: Outbox) -> None:
        assert self._switch is not None, "only a switch in progress can finish"
        out.reply(self._switch.request_id, outcome)
        self._switch = None
        self._context.timers.cancel("switch")
        self._eligibility.switch_to(None, now)
