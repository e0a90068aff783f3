"""Streams live output to the borrower: numbered, bounded, and resent until acknowledged.

At most one TASK_OUTPUT per run is in flight. Lines that arrive in the meantime are batched into the next message, so
a verbose agent cannot flood the connection. If the borrower falls too far behind, the oldest lines are dropped.

In this module, a "line" is any task event.

The streams are not persisted, but the records of a turn and of its result include the unacknowledged lines.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import partial

from lending.protocol.common.task_events import subject
from lending.protocol.lender.roster import Run, run_name
from lending.protocol.lender.streams import SentStreams
from lending.protocol.messages.task_messages import MAX_LINE, MAX_LINES, OutputAck, OutputLine, TaskOutput
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct
from mesh.protocol.core.sendable import clipped
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import Instant, seconds
from wire.types import KIB, MessageType

MAX_BUFFERED = 512 * KIB  # of text for one run
MAX_ENDED = 32  # ended runs whose last lines are not acknowledged yet
AGAIN = seconds(10)


@dataclass(slots=True, eq=False)
class _Stream:
    borrower: PeerId
    run: str
    id: int
    lines: deque[OutputLine] = field(default_factory=deque)
    first: int = 0  # the number of lines[0]
    size: int = 0
    awaited: int = 0  # the acknowledgement number expected for the message in flight; 0: none is in flight
    sent: int = 0  # the number of the first line that no message has carried
    subject: str = ""  # of the last line

    def append(self, line: OutputLine) -> None:
        before, self.subject = self.subject, subject(line.kind, line.text)
        if before and before == self.subject and self.first + len(self.lines) > max(self.sent, self.first):
            # Replace the unsent update, so that it does not evict other lines.
            self.size -= len(self.lines.pop().text.encode())
        self.lines.append(line)
        self.size += len(line.text.encode())
        while self.size > MAX_BUFFERED or len(self.lines) > MAX_LINES:
            self.drop_before(self.first + 1)

    def message(self) -> TaskOutput:
        return TaskOutput(self.run, self.id, self.first, tuple(self.lines))

    def drop_before(self, number: int) -> None:
        while self.lines and self.first < number:
            self.size -= len(self.lines.popleft().text.encode())
            self.first += 1


class LiveOutput:
    """Manages the live output streams of all runs."""

    def __init__(self, context: Context, direct: Direct) -> None:
        self._context = context
        self._direct = direct
        self._open: dict[str, _Stream] = {}
        self._ended: list[_Stream] = []
        self.written = SentStreams(context, direct)

    def write(self, run: Run, lines: Iterable[tuple[str, str]], now: Instant, out: Outbox) -> None:
        """Buffer the lines that an agent wrote, and send them unless a message is in flight."""
        if run.name not in self._open:
            self._open[run.name] = _Stream(run.borrower, run.order.run, self._context.rng.randbelow(1 << 48))
        stream = self._open[run.name]
        for kind, text in lines:
            for start in range(0, len(text) or 1, MAX_LINE):
                stream.append(OutputLine(clipped(kind, 16), clipped(text[start : start + MAX_LINE], 4 * MAX_LINE)))
        if not stream.awaited:
            self._send(stream, now, out)

    def close(self, run: Run, now: Instant, out: Outbox) -> None:
        """Send the last lines immediately, so that they arrive before the result."""
        self.written.close(run, now, out)
        stream = self._open.pop(run.name, None)
        if stream is None or not stream.lines:
            return
        self._end(stream)
        if stream.awaited < stream.first + len(stream.lines):
            self._send(stream, now, out)

    def unacknowledged(self, name: str) -> TaskOutput | None:
        """Return the lines of a run that its borrower has not acknowledged, or None."""
        streams = [stream for stream in self._streams_of(name) if stream.lines]
        return streams[-1].message() if streams else None

    def take_up(self, peer: PeerId, saved: TaskOutput, now: Instant, out: Outbox) -> None:
        """Send the borrower the saved output of a run that has ended.

        Does nothing if the run's output stream is still in memory, because that stream sends the output itself.
        """
        if not self._streams_of(run_name(peer, saved.run)):
            self._end(stream := _Stream(peer, saved.run, saved.stream, deque(saved.lines), saved.first))
            self._send(stream, now, out)

    def _end(self, stream: _Stream) -> None:
        self._ended.append(stream)
        if len(self._ended) > MAX_ENDED:
            self._ended.pop(0).lines.clear()

    def linked(self, peer: PeerId, now: Instant, out: Outbox) -> None:
        """Resend the unacknowledged lines to a reconnected borrower, in case the old connection lost them."""
        self.written.linked(peer, now, out)
        for stream in (*self._ended, *self._open.values()):
            if stream.borrower == peer:
                self._send(stream, now, out)

    def has(self, name: str) -> bool:
        return self.written.has(name) or bool(self._streams_of(name))

    def on_ack(self, peer: PeerId, ack: OutputAck, now: Instant, out: Outbox) -> None:
        """Drop the acknowledged lines, and send the newer ones."""
        self.written.on_ack(peer, ack, now, out)
        for stream in self._streams_of(run_name(peer, ack.run)):
            if stream.id == ack.stream:
                stream.drop_before(ack.next)
                if ack.next >= stream.awaited:
                    self._send(stream, now, out)
        self._ended = [stream for stream in self._ended if stream.lines]

    def _streams_of(self, name: str) -> list[_Stream]:
        ended = [one for one in self._ended if run_name(one.borrower, one.run) == name]
        return [*ended, self._open[name]] if name in self._open else ended

    def _send(self, stream: _Stream, now: Instant, out: Outbox) -> None:
        self._context.timers.cancel(("output", stream.id))
        stream.awaited = stream.first + len(stream.lines) if stream.lines else 0
        if stream.lines and self._direct.reaches(stream.borrower):
            stream.sent = stream.awaited
            if self._direct.send(stream.borrower, MessageType.TASK_OUTPUT, stream.message(), now, out):
                self._context.timers.set(("output", stream.id), now + AGAIN, partial(self._send, stream))
