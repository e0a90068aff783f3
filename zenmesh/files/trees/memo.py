"""Cache reads within one operation, so that its steps share manifest pages and short git outputs."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, TypeVar

Value = TypeVar("Value")

_MEMO: ContextVar[dict[Hashable, Any] | None] = ContextVar("memo", default=None)


@contextmanager
def remembering() -> Iterator[None]:
    """Enable the read cache for the duration of the block. The block must not change the repository that it reads."""
    token = _MEMO.set({} if (outer := _MEMO.get()) is None else outer)
    try:
        yield
    finally:
        _MEMO.reset(token)


def is_remembering() -> bool:
    """Return True if called inside a `remembering()` block."""
    return _MEMO.get() is not None


def remembered(key: Hashable, read: Callable[[], Value]) -> Value:
    """Call the `read` function and return its result.

    Inside a `remembering()` block, the result is cached under `key`.
    """
    if (memo := _MEMO.get()) is None:
        return read()
    if key not in memo:
        memo[key] = read()
    value: Value = memo[key]
    return value
