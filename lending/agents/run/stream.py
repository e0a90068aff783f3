"""Collects the values that an agent writes to its task's stream (see `lending.protocol.streams`)."""

from __future__ import annotations

import secrets
from collections.abc import Callable

import trio

from lending.protocol.agent_io import StreamsWritten
from lending.protocol.streams import MAX_STREAM, Written, check_lines
from zenmesh.agent_contract import exceeded_limit

BATCH_S = 0.015  # shorter than a worker's own interval, whose batches therefore do not wait again


class StreamPacer:
    """Reports the new values of all runs together: immediately after a pause, and then every `BATCH_S`."""

    def __init__(self, report: Callable[[StreamsWritten], None]) -> None:
        self._report = report
        self._due: dict[RunStream, str] = {}  # with the names of their runs
        self._more = trio.Event()

    def schedule(self, run: str, stream: RunStream) -> None:
        if not self._due:
            self._more.set()
        self._due[stream] = run

    async def serve(self) -> None:
        while True:
            await self._more.wait()
            due, self._due, self._more = self._due, {}, trio.Event()
            parts = tuple((run, written) for stream, run in due.items() if (written := stream.take_new()))
            self._report(StreamsWritten(parts))
            await trio.sleep(BATCH_S)


class RunStream:
    """One run's stream. After a value has been refused, `error` is set and the run must fail."""

    def __init__(self) -> None:
        self.error = ""
        self._id = 0
        self._data = bytearray()
        self._reported = 0
        self._is_replaced = False  # `replace` has been called since the last `take_new`

    def write(self, value: bytes) -> None:
        """Append a value, given as one line of JSON, or set `error`."""
        self.error = self.error or exceeded_limit(len(value), len(self._data))
        if self.error:
            return
        try:
            check_lines(line := value + b"\n")
        except ValueError as error:
            self.error = f"the agent streamed a value that is not valid JSON: {error}"
        else:
            self._id = self._id or _new_id()
            self._data += line

    def restart(self) -> None:
        """Mark that the agent starts the task again, if it has written anything."""
        if 0 < len(self._data) < MAX_STREAM:
            self._data += b"\n"

    def replace(self) -> None:
        """Discard the values so far, if there are any, and continue with an empty stream that has a new ID."""
        if self._data and not self.error:
            self._id, self._data, self._reported, self._is_replaced = _new_id(), bytearray(), 0, True

    def take_new(self) -> Written | None:
        """Return the lines that were added since the last call, or None. A replacement is returned even if empty."""
        start, self._reported = self._reported, len(self._data)
        is_replaced, self._is_replaced = self._is_replaced, False
        return Written(self._id, bytes(self._data[start:])) if is_replaced or start < len(self._data) else None

    def whole(self) -> Written | None:
        return Written(self._id, bytes(self._data)) if self._id else None


def _new_id() -> int:
    return 1 + secrets.randbits(47)
