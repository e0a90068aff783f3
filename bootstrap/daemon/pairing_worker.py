"""Pairs with a member when only its address is known, then joins with the resulting ticket.

The joining node does not ask its user to confirm the pairing code. The address contains the member's public key, so
no other machine can impersonate the member.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import msgspec
import trio

from mesh.protocol.commands import Failure, Join, Operation, Outcome
from mesh.protocol.members.intent import P2P
from mesh.protocol.members.pairing.orders import CodeKnown, Pair, PairingFailed
from mesh.runtime.reporting import LOGGER
from wire.errors import ZenmeshError


class PairingWorker:
    """Runs the pairing exchange with a federation member, on behalf of a node that wants to join.

    The node requests a pairing by issuing a `Pair` order. Only one pairing runs at a time, so a new order cancels the
    previous one.
    """

    def __init__(
        self, execute: Callable[[Operation], Awaitable[Outcome]], notice: Callable[[msgspec.Struct], None]
    ) -> None:
        self._execute = execute
        self._notice = notice
        self._order: Pair | None = None
        self._ordered = trio.Event()
        self._attempt = trio.CancelScope()

    def take(self, order: Pair) -> None:
        self._attempt.cancel()
        self._order = order
        self._ordered.set()

    def cancel(self) -> None:
        """Cancel the current pairing, because another join has replaced it."""
        self._attempt.cancel()
        self._order = None

    async def run(self) -> None:
        while True:
            await self._ordered.wait()
            self._ordered = trio.Event()
            if self._order is not None:
                await self._join(self._order)

    async def _join(self, order: Pair) -> None:
        with trio.CancelScope() as self._attempt:
            try:
                ticket = await self._pair(order)
            except ZenmeshError as error:
                self._fail(str(error))
                return
        if self._attempt.cancel_called:
            return
        outcome = await self._execute(Join(ticket=ticket, peer=f"{order.addresses[0]}{P2P}{order.peer}"))
        if isinstance(outcome, Failure):
            self._fail(outcome.message)

    async def _pair(self, order: Pair) -> str:
        from bootstrap.client.visits import PairingVisit  # lazy import: few nodes ever pair

        visit = PairingVisit(order.swarm, order.name, order.peer, order.addresses)
        newcomer = visit.newcomer
        await visit.repeat_until(lambda one: one.code)
        assert newcomer.parties is not None, "both peers must be identified before a pairing code is computed"
        self._notice(CodeKnown(member=newcomer.parties.member, code=newcomer.code))
        LOGGER.info("asking %s to admit this swarm; the pairing code is %s", newcomer.parties.member, newcomer.code)
        await visit.repeat_until(lambda one: one.ticket)
        assert newcomer.ticket is not None, "a ticket must have arrived when repeat_until returns"
        return newcomer.ticket.text

    def _fail(self, reason: str) -> None:
        LOGGER.info("failed to obtain a ticket: %r", reason)
        self._notice(PairingFailed(reason=reason))
