"""Sends the streams of runs (`lending.protocol.common.streams`) to their borrowers, in TASK_OUTPUT messages.

One message per stream is in flight, so messages grow instead of multiplying when the borrower is busy. The borrower
acknowledges before it saves. If it then crashes, its next acknowledgement names an earlier offset, and the lender
continues from there. The messages that become due together are sent as one STREAM_PARTS.

When an agent restarts its stream, a stream with a new ID replaces the old one, whose unsent lines are dropped.
The new stream waits for the old one's message in flight, so an agent cannot flood the borrower by restarting often.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import partial

from lending.protocol.common.streams import Written
from lending.protocol.lender.roster import Run, run_name
from lending.protocol.messages.stream_batches import MAX_PARTS, StreamAcks, StreamPart, StreamParts
from lending.protocol.messages.task_messages import OutputAck
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Handle, Heard
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import Instant, seconds
from wire.types import MessageType
from zenmesh.agent_contract import MAX_WRITE

MAX_ENDED = 32  # ended runs whose streams are not fully acknowledged; only a run that has moved has no result
AGAIN = seconds(2)


@dataclass(slots=True, eq=False)
class _Stream:
    borrower: PeerId
    run: str
    name: str  # see `run_name`
    id: int
    data: bytearray = field(default_factory=bytearray)
    acknowledged: int = 0
    in_flight: int | None = None  # the size of the unacknowledged message
    follows: int | None = None  # until the first message is sent: the replaced stream whose message is in flight

    @property
    def is_delivered(self) -> bool:
        return self.acknowledged == len(self.data) and self.follows is None


@dataclass(slots=True)
class _Batch:
    parts: list[StreamPart] = field(default_factory=list)
    size: int = 0


def hear_acks(on_ack: Handle) -> Heard:
    """Return a handler for STREAM_ACKS, given the guarded handler for OUTPUT_ACK."""

    def handle(peer: PeerId, batch: StreamAcks, now: Instant, out: Outbox) -> None:
        for ack in batch.acks:
            on_ack(peer, ack, now, out)

    return Heard(StreamAcks, handle)


class SentStreams:
    """The streams of this lender's runs, by run name."""

    def __init__(self, context: Context, direct: Direct) -> None:
        self._context = context
        self._direct = direct
        self._open: dict[str, _Stream] = {}
        self._ended: dict[str, _Stream] = {}
        self._batches: dict[PeerId, _Batch] = {}  # not sent yet

    def write(self, run: Run, written: Written, now: Instant, out: Outbox) -> None:
        if (stream := self._open.get(run.name)) is None or stream.id != written.id:
            stream = self._open[run.name] = self._create(run, written.id, stream)
        stream.data += written.data
        if stream.in_flight is None and stream.follows is None:
            self._send(stream, now, out)

    def _create(self, run: Run, id_: int, replaced: _Stream | None) -> _Stream:
        stream = _Stream(run.borrower, run.order.run, run.name, id_)
        if replaced is not None and (resend_at := self._context.timers.when(("stream", replaced.id))) is not None:
            stream.follows = replaced.id if replaced.follows is None else replaced.follows
            self._context.timers.cancel(("stream", replaced.id))
            self._context.timers.set(("stream", id_), resend_at, partial(self._send, stream))
        return stream

    def close(self, run: Run, now: Instant, out: Outbox) -> None:
        """Send the rest of a run's stream immediately, so that it arrives before the run continues elsewhere."""
        stream = self._open.pop(run.name, None)
        if stream is not None and not stream.is_delivered:
            self._ended[run.name] = stream
            if len(self._ended) > MAX_ENDED:
                del self._ended[next(iter(self._ended))]
            self._send_rest(stream, now, out)

    def flush(self, name: str, now: Instant, out: Outbox) -> tuple[int, int]:
        """Send the rest of a run's stream ahead of the run's next message. Return the stream's ID and size."""
        if (stream := self._open.get(name)) is None:
            return 0, 0
        self._send_rest(stream, now, out)
        return stream.id, len(stream.data)

    def _send_rest(self, stream: _Stream, now: Instant, out: Outbox) -> None:
        if stream.follows is not None or stream.acknowledged + (stream.in_flight or 0) < len(stream.data):
            self._send(stream, now, out)
        self._send_batch(stream.borrower, now, out)

    def has(self, name: str) -> bool:
        return name in self._open or name in self._ended

    def linked(self, peer: PeerId, now: Instant, out: Outbox) -> None:
        """Ask a reconnected borrower how much it has of each stream."""
        for stream in (*self._ended.values(), *self._open.values()):
            if stream.borrower == peer:
                self._send(stream, now, out)

    def on_ack(self, peer: PeerId, ack: OutputAck, now: Instant, out: Outbox) -> None:
        name = run_name(peer, ack.run)
        for stream in filter(None, (self._ended.get(name), self._open.get(name))):
            if stream.follows == ack.stream:
                self._send(stream, now, out)
            if stream.id != ack.stream or (stream.in_flight and ack.next == stream.acknowledged):
                continue  # acting on a duplicate would put a second message in flight
            stream.acknowledged, stream.in_flight = min(ack.next, len(stream.data)), None
            self._context.timers.cancel(("stream", stream.id))
            if not stream.is_delivered:
                self._send(stream, now, out)
            elif self._ended.get(name) is stream:
                del self._ended[name]

    def _send(self, stream: _Stream, now: Instant, out: Outbox) -> None:
        name, start = stream.name, stream.acknowledged
        is_kept = stream is self._open.get(name) or stream is self._ended.get(name)
        if not (is_kept and (stream.borrower in self._batches or self._direct.reaches(stream.borrower))):
            return
        data = bytes(stream.data[start : stream.data.rfind(b"\n", start, start + MAX_WRITE + 1) + 1])
        stream.in_flight, stream.follows = len(data), None
        self._context.timers.set(("stream", stream.id), now + AGAIN, partial(self._send, stream))
        if (batch := self._batches.get(stream.borrower)) is None:
            batch = self._batches[stream.borrower] = _Batch()
            self._context.timers.set(
                ("streams", stream.borrower), now + 1, partial(self._send_batch, stream.borrower)
            )
        batch.parts.append(StreamPart(stream.run, stream.id, start, data))
        batch.size += len(data)
        if len(batch.parts) == MAX_PARTS or batch.size >= MAX_WRITE:
            self._send_batch(stream.borrower, now, out)

    def _send_batch(self, peer: PeerId, now: Instant, out: Outbox) -> None:
        if (batch := self._batches.pop(peer, None)) is None:
            return
        self._context.timers.cancel(("streams", peer))
        if len(batch.parts) > 1:
            self._direct.send(peer, MessageType.STREAM_PARTS, StreamParts(tuple(batch.parts)), now, out)
        else:
            self._direct.send(peer, MessageType.TASK_OUTPUT, batch.parts[0].as_output(), now, out)
