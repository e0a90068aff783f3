"""Limits the number of tasks that one token has open, across all agents and machines."""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

from frontends.a2a.gate import HttpError

RECOUNT_S = 1.0


@dataclass
class _Usage:
    counted: int = 0  # the open tasks at the last count, plus those submitted since it began
    submitting: int = 0
    recount_at: float = 0.0
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)


class TaskQuota:
    """Counting costs a request to the node, so it is done once a second, or when a token may be at its limit."""

    def __init__(self, limit: int, count_open: Callable[[str], Awaitable[int]]) -> None:
        self._limit = limit
        self._count_open = count_open
        self._usage = defaultdict[str, _Usage](_Usage)

    @asynccontextmanager
    async def reserve(self, user: str) -> AsyncIterator[None]:
        """Reserve room for a task that the block submits. Raises HttpError."""
        usage = self._usage[user]
        async with usage.lock:
            if usage.counted >= self._limit or time.monotonic() >= usage.recount_at:
                submitting = usage.submitting  # the count may miss these
                usage.counted = submitting + await self._count_open(user)
                usage.recount_at = time.monotonic() + RECOUNT_S
            if usage.counted >= self._limit:
                raise HttpError(429, f"this token has reached its limit of {self._limit} open tasks")
            usage.counted += 1
        usage.submitting += 1
        try:
            yield
        finally:
            usage.submitting -= 1
