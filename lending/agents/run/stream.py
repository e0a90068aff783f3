"""Collects the values that an agent writes to its task's stream (see `lending.protocol.common.streams`)."""

from __future__ import annotations

import secrets

from lending.protocol.common.streams import Written, check_lines
from zenmesh.agent_contract import MAX_STREAM, exceeded_limit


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
