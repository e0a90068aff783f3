"""Reports the new values of all runs' streams in one notice, so that a token needs no timer or event of its own."""

from __future__ import annotations

from collections.abc import Callable

import trio

from lending.protocol.common.streams import Written
from lending.protocol.effects.agent_io import StreamsWritten

BATCH_S = 0.015  # shorter than a worker's own interval, whose batches therefore do not wait again


class StreamPacer:
    """Reports immediately after a pause, and then every `BATCH_S`."""

    def __init__(self, report: Callable[[StreamsWritten], None]) -> None:
        self._report = report
        self._due: dict[Callable[[], Written | None], str] = {}  # with the names of their runs
        self._more = trio.Event()

    def schedule(self, run: str, take_new: Callable[[], Written | None]) -> None:
        if not self._due:
            self._more.set()
        self._due[take_new] = run

    async def serve(self) -> None:
        while True:
            await self._more.wait()
            due, self._due, self._more = self._due, {}, trio.Event()
            if parts := tuple((run, written) for take_new, run in due.items() if (written := take_new())):
                self._report(StreamsWritten(parts))
            await trio.sleep(BATCH_S)
