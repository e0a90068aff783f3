"""Runs the slow work on agents' files outside of the event loop."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TypeVar

import trio

Result = TypeVar("Result")


async def in_thread(work: Callable[..., Result], *arguments: object) -> Result:
    """Run slow file operations in a thread. On cancellation, as when the node exits, the thread is abandoned."""
    call = partial(work, *arguments)
    return await trio.to_thread.run_sync(call, abandon_on_cancel=True)  # type: ignore[call-arg]  # mypy loses it
