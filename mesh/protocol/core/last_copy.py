"""Lets the responses to many requests for one large result share its bytes, instead of each holding a copy."""

from __future__ import annotations

from wire.types import KIB

LARGE = 16 * KIB


class LastCopy:
    """Remembers one large value. That is enough, because the waits for a result are answered in a row."""

    def __init__(self) -> None:
        self._last = b""

    def share(self, data: bytes) -> bytes:
        """Return `data`, or the previous large value if that is equal."""
        if len(data) < LARGE:
            return data
        if data != self._last:
            self._last = data
        return self._last
