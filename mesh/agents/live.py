"""The live output of one run: whole lines, safe for a terminal, in batches of bounded size."""

from __future__ import annotations

from collections.abc import Callable

import trio

from mesh.agents.log import LINE_BYTES, plain
from mesh.protocol.agent_io import RunOutput

BATCH_S = 0.1  # between two reports
BATCH_LINES = 2000
BATCH_CHARS = 256 * 1024


class LiveOutput:
    """Takes what an agent writes, in pieces of any size. What passes the bounds is left out, and counted."""

    def __init__(self, run: str, report: Callable[[RunOutput], None]) -> None:
        self._run = run
        self._report = report
        self._begun: dict[str, bytes] = {}  # by kind: a line whose end has not come
        self._lines: list[tuple[str, str]] = []
        self._chars = self._left_out = 0
        self._more = trio.Event()

    def write(self, kind: str, data: bytes) -> None:
        """Take more output of one kind."""
        *lines, begun = (self._begun.pop(kind, b"") + data).split(b"\n")
        if len(begun) > LINE_BYTES:
            lines.append(begun)
        elif begun:
            self._begun[kind] = begun
        for number, line in enumerate(lines):
            if len(self._lines) >= BATCH_LINES or self._chars >= BATCH_CHARS:
                self._left_out += len(lines) - number
                break
            text = plain(line[:BATCH_CHARS])
            self._lines += [(kind, text[at : at + LINE_BYTES]) for at in range(0, len(text) or 1, LINE_BYTES)]
            self._chars += len(text)
            self._more.set()

    async def send(self) -> None:
        """Report lines as they come, until cancelled."""
        while True:
            await self._more.wait()
            self._send()
            await trio.sleep(BATCH_S)

    def flush(self) -> None:
        """Report all that is left, with lines that have no end."""
        for kind in list(self._begun):
            self.write(kind, b"\n")
        self._send()

    def _send(self) -> None:
        if self._left_out:
            self._lines.append(("stderr", f"[zenmesh] {self._left_out} lines came too fast, and are not shown"))
        if self._lines:
            self._report(RunOutput(run=self._run, lines=tuple(self._lines)))
            self._lines, self._chars, self._left_out, self._more = [], 0, 0, trio.Event()
