"""Restarts a move that was aborted by the loss of a relayed connection, once the connection is restored.

A lost connection aborts a move before HANDOFF, and the agent continues at the source. However, a relayed connection
also drops when its relay restarts, even though the destination is healthy. The source therefore starts a new move, as
an operator would. Chunks that already arrived are not sent again.

The relay's connections are restored one by one, so the destination may at first refuse because it cannot reach the
borrower yet. A refused move is retried with backoff.
"""

from __future__ import annotations

from functools import partial

from lending.protocol.migration.departures import Work
from lending.protocol.migration.source import Move, Moves, MoveState, Step
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import Service
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.peers.relaying import carrier_of
from wire.time import Instant, seconds

RETRY_WITHIN = seconds(120)
LOOK = seconds(1)
AGAIN = "the migration will be retried if the connection is restored within two minutes"


class MoveRetries(Service):
    """Restarts aborted moves. Must be notified of a lost connection before `Moves` is."""

    def __init__(self, context: Context, moves: Moves) -> None:
        self._context = context
        self._moves = moves
        self._departures = moves.departures

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        if not carrier_of(link.address):
            return
        for move in self._moves.all():
            if move.destination == link.peer and move.work is not None:
                self._context.timers.set(("retry", move.id), now, partial(self._ended, move, move.work))

    def _ended(self, move: Move, work: Work, now: Instant, out: Outbox) -> None:
        if move.state is MoveState.ABORTED:  # otherwise another node was asked
            move.cause = f"{move.cause}; {AGAIN}"
            self._look(move, work, now + RETRY_WITHIN, LOOK, now, out)

    def _look(self, move: Move, work: Work, until: Instant, pause: Instant, now: Instant, out: Outbox) -> None:
        """Restart an aborted move if the destination has reconnected and sent its offers.

        Otherwise, check again later.
        """
        if now > until or not self._departures.is_current(work) or any(one.work is work for one in self._moves.all()):
            return
        linked = move.destination is not None and self._context.links.is_established(move.destination)
        ready = linked and not self._moves.obstacle(work, now)
        if ready and isinstance(again := self._moves.start(work, move.wanted, now, out), Move):
            self._context.timers.set(
                ("retry", again.id), now + pause, partial(self._asked, again, work, until, pause)
            )
        else:
            self._context.timers.set(("retry", move.id), now + LOOK, partial(self._look, move, work, until, pause))

    def _asked(self, move: Move, work: Work, until: Instant, pause: Instant, now: Instant, out: Outbox) -> None:
        """Check on a restarted move, and retry it if the destination refused it. A cancelled move is not retried."""
        if move.state is MoveState.MOVING and move.step is Step.VALIDATE:
            self._context.timers.set(("retry", move.id), now + LOOK, partial(self._asked, move, work, until, pause))
        elif move.state is MoveState.ABORTED and move.destination in move.tried:
            self._look(move, work, until, 2 * pause, now, out)
