"""Prepares a clean stop: running once-only actions finish, and their borrowers record them.

    PrepareStop ──no action is running, and every outcome is recorded──► ReadyToStop

The node keeps running in between, so it still enforces the actions' timeouts. The daemon limits the wait to
`stop_timeout_s`. Nothing here is stored, because the process always exits afterwards.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from lending.protocol.effects.agent_io import PrepareStop, ReadyToStop
from lending.protocol.lender.state import LenderState
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.effects import Instruct
from mesh.protocol.outbox import Outbox
from wire.time import Instant, seconds

CHECK_INTERVAL = seconds(0.02)


class Stopping(Service):
    """Tells the daemon when the node can stop without leaving an action's outcome unknown."""

    def __init__(self, context: Context, parts: LenderState) -> None:
        self._context = context
        self._lender = parts
        self._questions = parts.questions

    def notices(self) -> Mapping[type[msgspec.Struct], OnNotice]:
        return {PrepareStop: self._prepare}

    def _prepare(self, notice: PrepareStop, now: Instant, out: Outbox) -> None:
        self._questions.prepare_stop()
        if self._questions.has_unfinished_effects(now):
            self._lender.availability.stops_ms = self._context.wall_ms(now) + notice.timeout_s * 1000
            self._lender.offers.publish(now, out)
        self._check(now, out)

    def _check(self, now: Instant, out: Outbox) -> None:
        if self._questions.has_unfinished_effects(now):
            self._context.timers.set("stopping", now + CHECK_INTERVAL, self._check)
        else:
            out.add(Instruct(order=ReadyToStop()))
