"""Pre-starts a coding agent's process while a borrower is typing a prompt.

Each pool has at most one standby process (`lending/agents/run/standby.py`). No lease is involved: the process
belongs to no borrower or agent, and the next task from any borrower uses it. A flood of requests therefore costs at
most one idle process per pool.
"""

from __future__ import annotations

from collections.abc import Mapping

from lending.protocol.effects.agent_io import StartStandby
from lending.protocol.lender.state import LenderState
from lending.protocol.messages.senders import guarded
from lending.protocol.messages.task_messages import StandbyRequest
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Heard
from mesh.protocol.core.service import Inbound, Service
from mesh.protocol.effects import Instruct
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import Instant
from wire.types import MessageType


class Standby(Service):
    """Handles STANDBY_REQUEST by pre-starting a process if the borrower could get a lease now. No reply is sent."""

    def __init__(self, context: Context, direct: Direct, parts: LenderState) -> None:
        self._context = context
        self._direct = direct
        self._lender = parts

    def messages(self) -> Mapping[MessageType, Inbound]:
        heard = {MessageType.STANDBY_REQUEST: Heard(StandbyRequest, self._on_request)}
        return self._direct.table(guarded(self._context, heard, {}))

    def _on_request(self, peer: PeerId, request: StandbyRequest, now: Instant, out: Outbox) -> None:
        if self._would_lend(peer, request.type, now):
            out.add(Instruct(order=StartStandby(type=request.type)))

    def _would_lend(self, peer: PeerId, type_: str, now: Instant) -> bool:
        lender = self._lender
        if lender.entitlement.refusal(peer, type_, None) or lender.availability.draining:
            return False
        pool = lender.roster.pools[type_]
        if not pool.coding_agent or lender.availability.pause(peer, pool, now) is not None:
            return False
        is_free = lender.entitlement.room(peer) > 0 and any(agent.free for agent in lender.roster.of_type(type_))
        return is_free or bool(lender.calendar.claimable(peer, type_))
