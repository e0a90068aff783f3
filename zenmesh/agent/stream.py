"""The limits on what a task can write to its stream. The worker and the lender's node both enforce them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

MAX_WRITE = 256 << 10  # bytes of JSON in one value
MAX_STREAM = 1 << 20  # bytes of JSON in one attempt, including a newline after each value

# `Task.write` also appends each value to these lists, so that a step can store what it has written.
RECORDED_WRITES: ContextVar[tuple[list[object], ...]] = ContextVar("zenmesh_writes", default=())


@contextmanager
def recording_writes() -> Iterator[list[object]]:
    """Yield a list that collects the values that the block passes to `Task.write`."""
    outer = RECORDED_WRITES.get()
    writes: list[object] = []
    RECORDED_WRITES.set((*outer, writes))
    try:
        yield writes
    finally:
        RECORDED_WRITES.set(outer)


def exceeded_limit(size: int, written: int) -> str:
    """Return the error for adding a value of `size` bytes to a stream of `written` bytes, or "" if it fits."""
    if size > MAX_WRITE:
        return f"a streamed value of {size:,} bytes exceeds the limit of {MAX_WRITE >> 10} KiB: write it in parts"
    if written + size + 1 > MAX_STREAM:
        return f"the task's stream exceeds the limit of {MAX_STREAM >> 20} MiB: return large output as files instead"
    return ""
