"""Draining: moves work to other nodes after `zenmesh drain`, and when a pool's scheduled hours end.

A drain survives restarts, and lasts until `drain --undo`. Runs and conversations that cannot move remain on this
node, and the drain reports why. Their moves are retried with backoff, because each failed move may interrupt the
agent.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

import msgspec
from msgspec import Struct

from lending.protocol.commands.task_commands import Drain
from lending.protocol.common.schedule import Zone
from lending.protocol.effects.agent_io import AllowWarm, LocalTime, PoolsChanged
from lending.protocol.lender.lending import Lending
from lending.protocol.lender.notices import Reconfigured
from lending.protocol.lender.offers import LOOK_AT_CLOCK
from lending.protocol.lender.roster import LentState, Run
from lending.protocol.lender.runs import Runs
from lending.protocol.lender.state import LenderState
from lending.protocol.migration.departures import Work
from lending.protocol.migration.source import Move, Moves, MoveState
from mesh.protocol.commands import Failure, ServiceOperation, Success, operation
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import OnCommand, OnNotice, Service
from mesh.protocol.effects import Instruct, RecordKind
from mesh.protocol.outbox import Outbox
from wire import cbor
from wire.time import MILLISECOND, Instant, seconds
from zenmesh import results
from zenmesh.codes import Code, Coded

LOOK_WHILE_MOVING = seconds(0.25)
LOOK = seconds(2)
FIRST_RETRY = seconds(15)
LAST_RETRY = seconds(900)
DELIVERY_WAIT = seconds(300)  # for the once-only results of runs that have left
MAX_CONCURRENT_CONVERSATIONS = 8


@operation("drain/status")
class GetDrain(ServiceOperation):
    """Return the progress of a drain: the work that is moving, and the work that cannot move, with reasons.

    It fails if borrowers have still not stored all once-only results five minutes after the work has left.
    """


class Drained(Struct, frozen=True, array_like=True):
    """The body of a DRAIN record."""

    draining: bool


@dataclass(slots=True)
class _Attempts:
    move: Move | None = None
    obstacle: str = ""
    due: Instant = 0
    pause: Instant = FIRST_RETRY

    @property
    def cause(self) -> str:
        """Why the work cannot move; empty while it is moving or queued to move."""
        return self.obstacle or ("" if self.move is None else self.move.cause)


class Draining(Service):
    """Starts the moves required by a drain or a closed pool."""

    name = "draining"

    def __init__(self, context: Context, parts: LenderState, runs: Runs, lending: Lending, moves: Moves) -> None:
        self._context = context
        self._lender = parts
        self._availability = parts.availability
        self._runs = runs
        self._lending = lending
        self._moves = moves
        self._attempts: dict[Work, _Attempts] = {}
        self._waiters: list[int] = []
        self._earlier: set[bytes] = set()  # moves that had ended before the last `drain`
        self._deliver_by: Instant = 0

    def commands(self) -> Mapping[type, OnCommand]:
        return {Drain: self._drain, GetDrain: self._show}

    def notices(self) -> Mapping[type[msgspec.Struct], OnNotice]:
        return {PoolsChanged: self._pools_changed, LocalTime: self._local_time}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is not RecordKind.DRAIN:
            return False
        self._availability.draining = cbor.decode_as(body, Drained).draining
        return True

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.DRAIN, cbor.encode_struct(Drained(True)))] if self._availability.draining else []

    def begin(self, now: Instant, out: Outbox) -> None:
        self._look(now, out)

    def warnings(self, now: Instant) -> Iterable[str]:
        if self._availability.draining:
            yield Coded(
                Code.DRAINING,
                "this node is draining and is not accepting new tasks: run `zenmesh drain --undo` to resume",
            )

    def _pools_changed(self, notice: PoolsChanged, now: Instant, out: Outbox) -> None:
        self._lending.reconfigure(notice, now, out)
        self._attempts.clear()
        self._look(now, out)

    def _local_time(self, notice: LocalTime, now: Instant, out: Outbox) -> None:
        self._availability.zone = Zone(notice.utc_offset_s, notice.shifts)
        out.notify(Reconfigured())
        self._look(now, out)

    def _drain(self, request_id: int, operation: Drain, now: Instant, out: Outbox) -> None:
        if self._availability.draining:
            self._availability.drained_until = now
        self._deliver_by = now + DELIVERY_WAIT
        self._availability.draining = not operation.undo
        out.notify(Reconfigured())
        out.persist(RecordKind.DRAIN, cbor.encode_struct(Drained(not operation.undo)))
        out.add(Instruct(order=AllowWarm(allowed=operation.undo)))
        self._earlier = {move.id for move in self._moves.all() if move.state in (MoveState.DONE, MoveState.ABORTED)}
        self._attempts.clear()
        for run in [] if operation.undo else list(self._lender.roster.runs.values()):
            self._start(run, self._attempts.setdefault(run, _Attempts()), now, out)  # a failed move is listed too
        if operation.wait:
            self._waiters.append(request_id)
        self._look(now, out)
        if not operation.wait:
            self._reply(request_id, now, out)

    def _show(self, request_id: int, operation: GetDrain, now: Instant, out: Outbox) -> None:
        self._look(now, out)
        self._reply(request_id, now, out)

    def _look(self, now: Instant, out: Outbox) -> None:
        """Start the moves that are due. Once the drain is complete, answer the requests that wait for it."""
        self._lender.offers.publish(now, out)
        everything: list[Work] = [*self._lender.roster.runs.values(), *self._lender.conversations.between_turns()]
        self._attempts = {
            work: self._attempts.get(work) or _Attempts() for work in everything if self._must_leave(work, now)
        }
        moving = {move.work: move for move in self._moves.all() if move.work is not None}
        room = MAX_CONCURRENT_CONVERSATIONS - len(moving)
        for work, attempts in self._attempts.items():
            if work in moving:
                attempts.move, attempts.obstacle = moving[work], ""
            elif now >= attempts.due and (room > 0 or isinstance(work, Run)):
                attempts.obstacle = self._moves.obstacle(work, now)
                attempts.due = now + (LOOK if isinstance(work, Run) else FIRST_RETRY)
                if not attempts.obstacle:
                    self._start(work, attempts, now, out)
                    room -= 1
        if is_busy := bool(self._runs.count_working() or self._moving()):
            self._deliver_by = now + DELIVERY_WAIT
        is_delivering = now < self._deliver_by and bool(self._lender.questions.steps.count_unstored())
        if not (self._availability.draining and (is_busy or is_delivering)):
            for request_id in self._waiters:
                self._reply(request_id, now, out)
            self._waiters.clear()
        self._look_later(now)

    def _look_later(self, now: Instant) -> None:
        changes = [self._availability.changes_ms(pool, now) for pool in self._lender.roster.pools.values()]
        wall_ms = self._context.wall_ms(now)
        waits = [min(LOOK_AT_CLOCK, (at_ms - wall_ms) * MILLISECOND) for at_ms in changes if at_ms is not None]
        if self._attempts or self._availability.draining:
            waits.append(LOOK_WHILE_MOVING if self._moving() else LOOK)
        if waits:
            self._context.timers.set("draining", now + min(waits), self._look)

    def _must_leave(self, work: Work, now: Instant) -> bool:
        pool = self._lender.roster.pools.get(work.pool.type if isinstance(work, Run) else work.type)
        if pool is not None and self._lender.roster.is_hosted(pool) and not isinstance(work, Run):
            return False  # the state that a hosted request has saved never moves, and no caller can continue it
        closed = pool is not None and not self._availability.is_open(work.borrower, pool, now)
        return closed or self._availability.draining

    def _start(self, work: Work, attempts: _Attempts, now: Instant, out: Outbox) -> None:
        started = self._moves.start(work, None, now, out)
        if isinstance(started, Move):
            attempts.move, attempts.due = started, now + attempts.pause
            attempts.pause = min(2 * attempts.pause, LAST_RETRY)

    def _moving(self) -> int:
        """Return the number of moves to or from this node that are in progress or queued."""
        queued = sum(one.move is None and not one.obstacle for one in self._attempts.values())
        coming = sum(lent.state is LentState.RESERVED for lent in self._lender.roster.leases.values())
        return queued + coming + sum(move.state is MoveState.MOVING for move in self._moves.all())

    def _reply(self, request_id: int, now: Instant, out: Outbox) -> None:
        unstored = self._lender.questions.steps.count_unstored()
        if unstored and self._availability.draining and now >= self._deliver_by:
            names = ", ".join(sorted(map(self._context.name_of_peer, unstored)))
            why = (
                f"{unstored.total()} once-only result(s) have not been stored by {names}, whose tasks need this"
                " node to deliver them. Check that they are online, and run `zenmesh drain --wait` again"
            )
            out.reply(request_id, Failure.rejected(why))
            return
        staying: list[results.Staying] = [
            {
                "agent": work.lent.agent.name if isinstance(work, Run) else None,
                "conversation": None if isinstance(work, Run) else work.id,
                "borrower": self._context.name_of_peer(work.borrower),
                "cause": attempts.cause,
            }
            for work, attempts in self._attempts.items()
            if attempts.cause
        ]
        result: results.Drain = {
            "draining": self._availability.draining,
            "migrations": [self._moves.row(move) for move in self._moves.all() if move.id not in self._earlier],
            "working": self._runs.count_working(),
            "moving": self._moving(),
            "unstored": unstored.total(),
            "staying": staying,
            "results": self._runs.unfetched(),
        }
        out.reply(request_id, Success(result=result))
