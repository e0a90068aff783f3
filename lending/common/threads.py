"""Runs slow operations on agents' files outside the event loop."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from contextvars import ContextVar
from functools import partial
from typing import TypeVar

import trio

JOIN_S = 30.0  # the longest wait for abandoned threads, which a lost disk may block

Result = TypeVar("Result")

_limiter: ContextVar[trio.CapacityLimiter | None] = ContextVar("limiter", default=None)


async def in_thread(work: Callable[..., Result], *arguments: object) -> Result:
    """Run a slow file operation in a thread. If cancelled, for example at shutdown, the thread is abandoned."""
    call, limiter = partial(work, *arguments), _limiter.get()
    return await trio.to_thread.run_sync(call, abandon_on_cancel=True, limiter=limiter)  # type: ignore[call-arg]


@asynccontextmanager
async def joining_threads() -> AsyncIterator[None]:
    """Wait at the end of this block for any abandoned `in_thread` calls, so their files can be safely removed."""
    limiter = trio.CapacityLimiter(trio.to_thread.current_default_thread_limiter().total_tokens)
    before = _limiter.set(limiter)
    try:
        yield
    finally:
        _limiter.reset(before)
        limiter.total_tokens = 1  # an abandoned thread keeps its token until it ends
        with trio.CancelScope(deadline=trio.current_time() + JOIN_S, shield=True):
            await limiter.acquire()
