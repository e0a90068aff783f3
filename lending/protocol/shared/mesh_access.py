"""Executes a shared task's calls to the shared memory and to topics, as the leader's own swarm.

    TASK_CALL ──► barrier ──► the node's write ──replicated──► its position is logged ──► barrier ──► CALL_ANSWER

A lender resends a call until it is answered, so a failover may repeat a write, but does not lose it. Four rules keep
a task's writes in order although different swarms make them:

- A leader writes only right after a majority has confirmed its term, so a deposed leader overwrites nothing.
- A leader executes no call until it has received the writes that earlier leaders have acknowledged.
- A leader with a wrong clock does not write, because timestamps decide which value wins.
- A successor writes only once its clock has passed any timestamp that its predecessor's last write can have.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from msgspec import msgpack

from crdt.ops import Author
from crdt.shared import Kind
from lending.protocol.shared.clock import FleetClock
from mesh.protocol.commands import Failure, FailureKind, Operation, Outcome, Success
from mesh.protocol.core.context import FUTURE_MS, Context
from mesh.protocol.core.service import Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.node.application import Core
from mesh.protocol.node.local_calls import OnOutcome
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.shared import SharedDiscard, SharedGet, SharedIncrement, SharedList, SharedRemove
from wire.ids import SwarmId
from wire.time import MILLISECOND, Instant, seconds
from zenmesh import results
from zenmesh.codes import Code, Coded

MAX_AUTHORS = 16  # the most recent leaders that have written
WAIT_FOR_REPLACED = seconds(30)  # for the writes of a former member or queen, which no member may have any more

_RECORD = msgpack.Decoder(tuple[bytes, list[tuple[bytes, int, int]]])
_INSTEAD = "use `put` with a key of its own for each item"


class MeshAccess(Service):
    """The memory and topics during one term. Its record has the last acknowledged write of each leader."""

    def __init__(self, node: Context, core: Core, clock: FleetClock, now: Instant) -> None:
        self._node = node
        self._core = core
        self._clock = clock
        self._since = now
        self.follows_writer = False  # an earlier leader may have a write that no other node has received
        self._written: dict[Author, int] = {}  # the sequence number in each author's log, oldest author first

    @property
    def operations(self) -> Iterable[type]:
        return self._core.memory

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.FLEET_WRITES:
            federation, rows = _RECORD.decode(body)
            own = rows if federation == self._node.federation else []
            self._written = {Author(SwarmId(swarm), term): seq for swarm, term, seq in own}
        return kind is RecordKind.FLEET_WRITES

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        rows = [(author.swarm, author.term, seq) for author, seq in self._written.items()]
        return [(RecordKind.FLEET_WRITES, msgpack.encode((self._node.federation, rows)))] if rows else []

    def execute(self, operation: Operation, confirmed: Instant, done: OnOutcome, now: Instant, out: Outbox) -> bool:
        """Start an operation in a step of the node. Return False if it must be tried again after another barrier.

        A majority has confirmed this leader's term at some time after `confirmed`.
        """
        if self._lacks_writes(now):
            return False
        if isinstance(operation, SharedGet | SharedList):
            self._core.call(operation, done, now, out)
        elif (outcome := self._without_writing(operation, now)) is not None:
            done(outcome, now, out)
        elif self._may_write(confirmed, now):
            write: Any = operation
            is_replicated = write.replicated or len(self._node.chain.validators()) > 1
            self._core.call(replace(write, replicated=is_replicated), done, now, out)
        else:
            return False
        return True

    def note_outcome(self, outcome: Outcome, out: Outbox) -> None:
        """Log the position of a write to the memory. Call this in the step of the borrower that replies."""
        author, seq = self._node.me.author, outcome.result.get("seq") if isinstance(outcome, Success) else None
        if not isinstance(seq, int) or not seq:
            return
        self._written[author] = max(self._written.pop(author, 0), seq)
        self._written = dict(list(self._written.items())[-MAX_AUTHORS:])
        for kind, body in self.records():
            out.persist(kind, body)

    def _lacks_writes(self, now: Instant) -> bool:
        node = self._node
        for author, seq in list(self._written.items()):
            if (head := node.replica.head(author)) is None or head.seq < seq:
                if node.author_of(author.swarm) == author or now < self._since + WAIT_FOR_REPLACED:
                    return True
                del self._written[author]
        return False

    def _may_write(self, confirmed: Instant, now: Instant) -> bool:
        is_recent = now < confirmed + self._node.links.timeout  # a successor waits at least one probe period
        is_later = self._clock.require_own_clock(now) and self._has_passed_predecessor(now)
        return is_later and is_recent and not self._core.writes_are_paused(now)

    def _has_passed_predecessor(self, now: Instant) -> bool:
        ahead_ms = self._node.wall_ms(now) - self._clock.reading.now(now)
        return not self.follows_writer or (now - self._since) // MILLISECOND + ahead_ms > FUTURE_MS

    def _without_writing(self, operation: Operation, now: Instant) -> Outcome | None:
        """Return the outcome of a write that is refused or has nothing to change, or None."""
        node = self._node
        match operation:
            case SharedIncrement():
                return _refusal("increment a counter", "count it twice", "`add` an ID to a set instead")
            case SharedDiscard():
                return _refusal("discard from a set", "add the element again", _INSTEAD)
            case SharedRemove(key=key):
                kind = node.replica.shared.kind(key, node.latest_stamp(now))
                if kind is None:  # an earlier leader may have executed this call
                    me = node.me
                    return Success(
                        result=results.Written(
                            key=key, swarm=me.name, term=me.term, seq=0, durable=True, replicated=False
                        )
                    )
                if kind is not Kind.VALUE:
                    return _refusal("remove a set or counter", "erase later changes or restore elements", _INSTEAD)
        return None


def _refusal(action: str, harm: str, advice: str) -> Failure:
    message = f"a shared task cannot {action}, because a failover could {harm}: {advice}"
    return Failure(kind=FailureKind.USAGE, message=Coded(Code.NOT_SHAREABLE, message))
