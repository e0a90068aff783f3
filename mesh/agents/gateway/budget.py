"""The tokens of one run: reserve before a request, settle after it.

Nobody knows the cost of a request before its answer. So each request reserves the most that it can cost, and starts
only while the spent and the reserved tokens are below the limit. Otherwise it waits for the requests under way.
However many requests come at once, only the last one to start can pass the limit.
"""

from __future__ import annotations

from collections.abc import Callable

import trio


class Budget:
    """`limit` is None for no limit. `on_spent` gets the sums of input and output tokens when they grow."""

    def __init__(self, limit: int | None, spent: tuple[int, int], on_spent: Callable[[int, int], None]) -> None:
        self.limit = limit
        self._input, self._output = spent
        self._reserved = 0
        self._on_spent = on_spent
        self._settled = trio.Event()

    async def reserve(self, tokens: int) -> bool:
        """Wait until a request may start. Return False if the tokens are used up."""
        while self.limit is not None and self._input + self._output + self._reserved >= self.limit:
            if not self._reserved:
                return False
            await self._settled.wait()
        self._reserved += tokens
        return True

    def settle(self, reserved: int, input_tokens: int, output_tokens: int) -> None:
        """Replace a reservation by what the request has cost."""
        self._reserved -= reserved
        self._input += input_tokens
        self._output += output_tokens
        self._settled.set()
        self._settled = trio.Event()
        if input_tokens or output_tokens:
            self._on_spent(self._input, self._output)
