"""Sends one run's events to the node: terminal-safe, in order, and in batches of bounded size.

`lending.protocol.common.task_events` defines their types. All lender code reports through `run.live`:

    with run.live.waiting("setup", "npm ci"):  # the borrower sees what the run waits for, until the block ends
        run.live.write("stdout", data)         # output, in pieces of any size
    run.live.emit(Wait(what="model"))          # any typed event

A command with an outcome can also be shown as a tool call: emit `ToolStart`, then `ToolEnd` with the same `call`.
Cost events are not emitted here, because the borrower derives them from the usage that it records.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

import trio

from lending.agents.run.stream import RunStream
from lending.agents.stream_pacer import StreamPacer
from lending.common.log import LINE_BYTES, plain
from lending.protocol.common.task_events import Awaited, Event, Talk, Wait, encode
from lending.protocol.effects.agent_io import RunOutput

BATCH_S = 0.1  # the delay after a large report
SMALL_BATCH_S = 0.02  # the delay after a report of a few lines, such as a model's streamed text
SMALL_BATCH_CHARS = 2000
BATCH_LINES = 2000
BATCH_CHARS = 256 * 1024


class LiveOutput:
    """Batches an agent's output and events for the node. Lines beyond the limits are dropped and counted.

    `on_pending` is called when `is_pending` becomes true while `send` is not running.
    """

    def __init__(
        self,
        run: str,
        report: Callable[[RunOutput], None],
        pacer: StreamPacer | None = None,
        on_pending: Callable[[], None] = lambda: None,
    ) -> None:
        self.stream = RunStream()
        self._run = run
        self._report = report
        self._pacer = pacer
        self._on_pending = on_pending
        self._begun: dict[str, bytes] = {}  # by kind: an incomplete line
        self._lines: list[tuple[str, str]] = []
        self._chars = self._left_out = 0
        self._more = trio.Event()
        self._batching = False  # `send` is running

    @property
    def is_pending(self) -> bool:
        """Whether there is output for `send` to report."""
        return self._more.is_set()

    def emit(self, event: Event) -> None:
        """Queue an event to be sent to the node, or drop it if the queue is full.

        The queue limit is doubled for dialogue events, such as questions, because the agent may be waiting for a
        reply.
        """
        if self._is_full(2 if isinstance(event, Talk) else 1):
            self._left_out += 1
        else:
            self._add(*encode(event))
        if not self._batching:
            self.send_now()

    @contextmanager
    def waiting(self, what: Awaited, text: str = "") -> Iterator[None]:
        """Report to the borrower that the run is waiting for `what`, for the duration of the `with` block."""
        self.emit(Wait(what=what, text=text))
        try:
            yield
        finally:
            self.emit(Wait(what=what, text=text, over=True))

    def write(self, kind: str, data: bytes) -> None:
        """Append `data` to the run's live output. `kind` identifies the type of output, such as "stdout"."""
        *lines, begun = (self._begun.pop(kind, b"") + data).split(b"\n")
        if len(begun) > LINE_BYTES:
            lines.append(begun)
        elif begun:
            self._begun[kind] = begun
        for number, line in enumerate(lines):
            if self._is_full():
                self._left_out += len(lines) - number
                break
            text = plain(line[:BATCH_CHARS])
            for start in range(0, len(text) or 1, LINE_BYTES):
                self._add(kind, text[start : start + LINE_BYTES])

    def write_value(self, value: bytes) -> None:
        """Append one line of JSON to the task's stream. It is never dropped, unless `stream.error` is set."""
        self.stream.write(value)
        self._schedule_values()

    def replace_stream(self) -> None:
        """Start the task's stream again, so that its readers discard the values so far."""
        self.stream.replace()
        self._schedule_values()

    async def send(self) -> None:
        """Send buffered output lines to the node in batches, until cancelled.

        When this method is not running, lines stay in the buffer until the next call to `emit` or `flush`.
        """
        self._batching = True
        try:
            while True:
                await self._more.wait()
                is_small = len(self._lines) + self._chars <= SMALL_BATCH_CHARS
                self.send_now()
                await trio.sleep(SMALL_BATCH_S if is_small else BATCH_S)
        finally:
            self._batching = False

    def flush(self) -> None:
        """Report all buffered output, including unfinished lines."""
        for kind in list(self._begun):
            self.write(kind, b"\n")
        self.send_now()

    def _is_full(self, batches: int = 1) -> bool:
        return len(self._lines) >= batches * BATCH_LINES or self._chars >= batches * BATCH_CHARS

    def _add(self, kind: str, text: str) -> None:
        self._lines.append((kind, text))
        self._chars += len(text)
        self._set_pending()

    def _set_pending(self) -> None:
        if not (self._batching or self.is_pending):
            self._on_pending()
        self._more.set()

    def _schedule_values(self) -> None:
        if self._batching and self._pacer is not None:
            self._pacer.schedule(self._run, self.stream.take_new)
        else:
            self._set_pending()

    def send_now(self) -> None:
        """Report the buffered lines and stream values without waiting for the next batch."""
        if self._left_out:
            self._lines.append(
                ("stderr", f"[zenmesh] {self._left_out} lines were dropped because the output was too fast")
            )
        if (written := self.stream.take_new()) or self._lines:
            self._report(RunOutput(run=self._run, lines=tuple(self._lines), written=written))
            self._lines, self._chars, self._left_out = [], 0, 0
        if self._more.is_set():
            self._more = trio.Event()
