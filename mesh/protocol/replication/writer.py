"""Writes this swarm's own log. Writes become signed batches, and a batch is sent only once it is durable.

Writes in quick succession share a batch (`BatchPace`), and a write after a pause is flushed immediately. A batch is
composed (signed and applied), persisted, acknowledged, and only then sent. If the federation is small or writes are
frequent, the batch is sent directly to every connected member. Because gossip is expensive, at most two batches a
second are gossiped, unless `gossip_writes` is set. Either path may drop a batch, and anti-entropy repairs the loss.

With `--replicated`, a write waits until other members with at least a third of the voting weight have acknowledged
the batch. If this swarm is the only voter, an acknowledgement from any member is enough.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

from consensus.quorum import reaches_weak_quorum
from crdt.clock_corrections import correction_op, stamp_for
from crdt.ops import REMOVALS, Author, Op
from mesh.protocol.commands import Failure, FailureKind, Success, TaskWrite
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import Inbound, Service
from mesh.protocol.effects import Publish, RecordKind, Reply
from mesh.protocol.messages import Held
from mesh.protocol.outbox import Outbox, pack
from mesh.protocol.peers.links import Link
from mesh.protocol.replication.batch_pace import BatchPace, Stream
from mesh.protocol.replication.call_receipts import CallReceipts
from mesh.protocol.replication.quorum_contact import QuorumContact
from mesh.protocol.replication.signing import Signing
from mesh.protocol.topics import state_topic
from mesh.protocol.trace import TraceKind
from wire.errors import UsageError
from wire.ids import SwarmId
from wire.time import HlcClock, Instant, hlc_of, seconds
from wire.types import Channel, MessageType
from zenmesh import results

TIDY_PAUSE = seconds(10)  # the pause after all obsolete entries of a full log were dropped
CORRECTION_PAUSE = seconds(1)  # between two attempts at a clock correction

Finish = Callable[[Op | None, int], Op]
Result = Mapping[str, object]


@dataclass(frozen=True, slots=True, kw_only=True)
class Write:
    """A pending write, and the request that is waiting for it.

    If the op depends on the state at flush time, the `finish` callback computes it. The callback receives the batch's
    earlier op for the same key, if any, and the batch's timestamp. It returns the op to write for that key, or raises
    UsageError.

    `on_written` is a callback that returns extra fields for the reply.
    """

    op: Op
    request_id: int
    replicated: bool
    finish: Finish | None = None
    on_written: Callable[[], dict[str, object]] = dict
    call: TaskWrite | None = None  # the call whose receipt is written with the op
    repeated: bool = False  # the call has already taken effect, so only its receipt is written


@dataclass(frozen=True, slots=True, kw_only=True)
class _Waiting:
    """A `--replicated` write that is durable locally and is waiting for other members to acknowledge it."""

    request_id: int
    what: str
    result: Result
    author: Author
    seq: int


class Writer(Service):
    """Turns local writes into batches of this swarm's owner log."""

    def __init__(self, context: Context, contact: QuorumContact, signing: Signing) -> None:
        self._context = context
        self._signing = signing
        self._contact = contact
        self._pending: deque[Write] = deque()
        self._pending_bytes = 0
        self._waiting: list[_Waiting] = []
        self._acks: dict[SwarmId, dict[Author, int]] = {}
        self._clock = HlcClock()
        self.receipts = CallReceipts(context)
        self.pace = BatchPace(context)
        self._next_gossip: Instant = 0
        self._next_tidy: Instant = 0
        self._next_correction: Instant = 0

    def messages(self) -> Mapping[MessageType, Inbound]:
        return {MessageType.HELD: Inbound(Held, self.on_held)}

    def end_step(self, now: Instant, out: Outbox) -> None:
        """Flush the pending writes. Reject them instead if this node cannot sign or cannot reach a quorum."""
        if self._context.signing and not (self._pending and self._contact.closed(now)):
            self.flush(now, out)
        elif self._pending:
            self.refuse(self._signing.read_only_reason(now), out)

    def stop(self, now: Instant, out: Outbox) -> None:
        if self._context.signing:
            self.flush_all(now, out)

    # writing

    def submit(self, write: Write, out: Outbox) -> None:
        """Queue a write. Its request is answered when the write is flushed."""
        if len(self._pending) >= self._context.config.max_pending_ops:
            message = "too many writes are waiting for the disk: try again shortly"
            out.reply(write.request_id, Failure(kind=FailureKind.FAILED, message=message, retry_after_s=0.2))
            return
        self._pending.append(write)
        self._pending_bytes += _weight(write.op)

    @property
    def pending(self) -> int:
        return len(self._pending)

    def flush(self, now: Instant, out: Outbox) -> None:
        """Flush the pending writes if the next batch is due or full. Otherwise set a timer."""
        if self._context.ahead_ms(self._context.me.author, now) and now >= self._next_correction:
            self._correct_clock(now, out)
        if not self._pending:
            return
        config = self._context.config
        full = len(self._pending) >= config.flush_ops or self._pending_bytes >= config.flush_bytes
        if now < (due := self.pace.due(Stream.MEMORY)) and not full:
            self._context.timers.set("flush", due, self.end_step)
            return
        self.pace.wrote(Stream.MEMORY, now)
        self.flush_all(now, out)

    def refuse(self, reason: str, out: Outbox) -> None:
        """Fail all pending writes, because this node may not sign."""
        while self._pending:
            message = f"cannot write: {reason}"
            write = self._pending.popleft()
            out.reply(write.request_id, Failure.rejected(message))
        self._pending_bytes = 0

    def flush_all(self, now: Instant, out: Outbox) -> None:
        """Write all pending writes now."""
        self._context.timers.cancel("flush")
        while self._pending:
            self._write_batch(self._take_batch(), now, out)

    def write_now(self, ops: Sequence[Op], now: Instant, out: Outbox) -> bool:
        """Write a batch that is not tied to a request.

        Return False if this node may not write, or its log is full.
        """
        if not self._context.signing or self._contact.closed(now):
            return False
        try:
            self.write(ops, now, out)
        except UsageError:
            return False
        return True

    def write(self, ops: Sequence[Op], now: Instant, out: Outbox, replicated: bool = False) -> int:
        """Write and send one batch, and return its sequence number. The caller must check that this node may write.

        Raises UsageError if the log is full.
        """
        batch, seq = self._sign(ops, self._stamp(0, now), out)
        self._disseminate(batch, now, out, replicated)
        return seq

    def _take_batch(self) -> list[Write]:
        taken: list[Write] = []
        size = 0
        while self._pending and len(taken) < self._context.config.flush_ops:
            weight = _weight(self._pending[0].op)
            if taken and size + weight > self._context.config.flush_bytes:
                break
            size += weight
            self._pending_bytes -= weight
            taken.append(self._pending.popleft())
        return taken

    def _write_batch(self, writes: list[Write], now: Instant, out: Outbox) -> None:
        context = self._context
        author = context.me.author
        newest = context.replica.shared.newest((w.op for w in writes), context.latest_stamp(now))
        stamp = self._stamp(newest, now)
        try:
            receipts = list(self.receipts.ops_for([write.call for write in writes if write.call]))
            waste = self._waste(author, [*receipts, *(write.op for write in writes)], now)
            ops = [*waste, *_ops([write for write in writes if not write.repeated], stamp), *receipts]
            batch, seq = self._sign(ops, stamp, out)
        except UsageError as error:
            self._fall_back(writes, error, now, out)
            return
        for write in writes:
            self._answer_durable(write, author, seq, now, out)
        self._disseminate(batch, now, out)

    def _stamp(self, newest: int, now: Instant) -> int:
        """Return the next batch's timestamp. It is later than both the previous batch's timestamp and `newest`."""
        context = self._context
        author, wall_ms = context.me.author, context.wall_ms(now)
        head = context.replica.head(author)
        moment = max(newest + 1, hlc_of(wall_ms))
        self._clock.observe(head.hlc if head else 0)
        self._clock.observe(stamp_for(moment, context.replica.shared.corrections(author)) - 1)
        return self._clock.now(0)

    def _sign(self, ops: Sequence[Op], stamp: int, out: Outbox) -> tuple[bytes, int]:
        """Sign and persist the next batch, and return the batch with its sequence number.

        Raises UsageError if the batch is not allowed.
        """
        context = self._context
        batch = context.replica.compose(context.me.author, ops, stamp, context.me.queen_key)
        head = context.replica.head(context.me.author)
        assert head is not None, "the log must have a head after compose() has written a batch"
        out.persist(RecordKind.BATCH, batch)
        out.trace(TraceKind.BATCH_WRITTEN, seq=head.seq, term=context.me.author.term, ops=len(ops))
        return batch, head.seq

    def _correct_clock(self, now: Instant, out: Outbox) -> None:
        """Write a clock correction if this log's timestamps are in the future but the local clock is now correct.

        Without the correction, other nodes would order shared values by the wrong timestamps, and would ignore this
        node's later writes.
        """
        context = self._context
        self._next_correction = now + CORRECTION_PAUSE
        head = context.replica.head(context.me.author)
        if head is None or not context.clock_agrees():
            return
        op = correction_op(context.replica.shared.corrections(context.me.author), head.hlc, context.wall_ms(now))
        with suppress(UsageError):  # the log is full: retried later
            batch, _ = self._sign([op], head.hlc + 1, out)
            self._disseminate(batch, now, out)

    def _waste(self, author: Author, batch: Sequence[Op], now: Instant) -> Iterator[Op]:
        """Yield ops that remove obsolete entries from a nearly full log, as many as fit in the batch."""
        config, log = self._context.config, self._context.replica.logs.get(author)
        if log is None or not log.crowded or now < self._next_tidy:
            return
        room, size = config.flush_ops - len(batch), config.flush_bytes - sum(map(_weight, batch))
        for op in self._context.replica.shared.obsolete_entry_ops(author, self._context.latest_stamp(now)):
            room, size = room - 1, size - _weight(op)
            if room < 0 or size < 0:
                return
            yield op
        self._next_tidy = now + TIDY_PAUSE

    def _fall_back(self, writes: list[Write], error: UsageError, now: Instant, out: Outbox) -> None:
        """Retry a rejected batch in halves, so that only the write that exceeds a limit fails.

        If there is no room for the receipt of a deletion, omit it, so that a task can free space in a full log.
        """
        first = writes[0]
        if half := len(writes) // 2:
            self._write_batch(writes[:half], now, out)
            self._write_batch(writes[half:], now, out)
        elif first.call and first.op.kind in REMOVALS:
            self._write_batch([replace(first, call=None)], now, out)
        else:
            out.reply(first.request_id, Failure.rejected(str(error)))

    def _answer_durable(self, write: Write, author: Author, seq: int, now: Instant, out: Outbox) -> None:
        key = write.op.key
        written: results.Written = {
            "key": key,
            "swarm": self._context.me.name,
            "term": author.term,
            "seq": seq,
            "durable": True,
            "replicated": write.replicated,
        }
        self.acknowledge(
            write.request_id, repr(key), {**written, **write.on_written()}, write.replicated, seq, now, out
        )

    def acknowledge(
        self, request_id: int, what: str, result: Result, replicated: bool, seq: int, now: Instant, out: Outbox
    ) -> None:
        """Reply to a write request once batch `seq` is durable.

        If `replicated` is true, also wait until enough members have stored the batch. `what` describes the write in
        the error message for a timeout.
        """
        if not replicated:
            out.add(Reply(request_id=request_id, outcome=Success(result=result), until=self._contact.until(now)))
            return
        deadline = now + self._context.config.replicated_deadline
        waiting = _Waiting(request_id=request_id, what=what, result=result, author=self._context.me.author, seq=seq)
        self._waiting.append(waiting)
        self._context.timers.set(("replicated", request_id), deadline, partial(self._give_up, waiting))

    def _disseminate(self, batch: bytes, now: Instant, out: Outbox, replicated: bool = False) -> None:
        """Send a batch directly on all links, by gossip, or both.

        Gossip is used sparingly, because it reaches each node several times and can saturate a slow link. Both paths
        are used if a small federation is not fully connected. Both are also used while a write is waiting for
        acknowledgements, because members do not acknowledge batches that arrive by gossip, and if this queen has
        backups, which must receive a batch before the write is acknowledged.
        """
        context, config = self._context, self._context.config
        small = len(context.chain.members()) <= config.direct_members and not config.gossip_writes
        reached = small and all(context.links.of_swarm(swarm) for swarm in context.others())
        is_due = not reached and now >= self._next_gossip and len(batch) <= config.gossip_batch_limit
        gossip = is_due or config.gossip_writes
        if gossip:
            self._next_gossip = now + config.gossip_interval
        if small or not gossip or replicated or self._waiting or context.own_backups():
            for link in context.links.members():
                out.send(link.peer, Channel.MESH, MessageType.BATCH, batch)
        if gossip:
            out.add(Publish(topic=state_topic(context.federation), message=pack(MessageType.BATCH, batch)))

    # acknowledgements

    def on_held(self, link: Link, held: Held, now: Instant, out: Outbox) -> None:
        """Record how much of our log a member has stored durably. Acknowledgements from backups are ignored."""
        if link.swarm is None or not link.queen:
            return
        acked = self._acks.setdefault(link.swarm, {})
        for row in held.rows:
            author = Author(SwarmId(row.swarm), row.term)
            if author.swarm == self._context.me.swarm and author in self._context.replica.logs:
                acked[author] = max(acked.get(author, 0), row.seq)
        done = [w for w in self._waiting if self._replicated(w)]
        for waiting in done:
            self._context.timers.cancel(("replicated", waiting.request_id))
            self._waiting.remove(waiting)
            out.reply(waiting.request_id, Success(result=waiting.result))

    def _replicated(self, waiting: _Waiting) -> bool:
        chain = self._context.chain
        others = [member for member in chain.members() if member.swarm != self._context.me.swarm]
        held = [m for m in others if self._acks.get(m.swarm, {}).get(waiting.author, 0) >= waiting.seq]
        total = sum(member.weight for member in chain.members())
        votes_alone = not any(member.weight for member in others)
        return bool(held) and (votes_alone or reaches_weak_quorum(sum(member.weight for member in held), total))

    def _give_up(self, waiting: _Waiting, now: Instant, out: Outbox) -> None:
        self._waiting.remove(waiting)
        message = (
            f"{waiting.what} was saved on this node (record {waiting.seq}), but too few other members confirmed it"
            " before the timeout. It will be replicated as soon as they are reachable: see `zenmesh peers`."
        )
        out.reply(waiting.request_id, Failure(kind=FailureKind.NO_QUORUM, message=message, retry_after_s=5.0))


def _ops(writes: Sequence[Write], stamp: int) -> list[Op]:
    """Return the ops for `writes`. Raises UsageError."""
    ops: dict[object, Op] = {}
    for number, write in enumerate(writes):
        if write.finish is None:
            ops[number] = write.op
        else:
            place = write.op.collection, write.op.key
            ops[place] = write.finish(ops.get(place), stamp)
    return list(ops.values())


def _weight(op: Op) -> int:
    return len(op.value or b"") + len(op.key)
