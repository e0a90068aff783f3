"""Sets a context variable for a block, even in a coroutine that is garbage-collected before the block ends."""

from __future__ import annotations

from contextvars import ContextVar
from typing import Generic, TypeVar

T = TypeVar("T")


class setting(Generic[T]):
    """Set a context variable for the duration of the block. Each step does that often, so this is no generator."""

    def __init__(self, variable: ContextVar[T], value: T) -> None:
        self._variable, self._value = variable, value

    def __enter__(self) -> None:
        self._token = self._variable.set(self._value)

    def __exit__(self, *error: object) -> None:
        try:  # noqa: SIM105  `suppress` would double the cost
            self._variable.reset(self._token)
        except ValueError:  # the garbage collector is closing an abandoned coroutine, in another context
            pass
