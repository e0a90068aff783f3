"""Turns one of the client's generators into an asynchronous iterator that survives a cancelled wait."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Generator
from functools import partial
from itertools import islice
from typing import Any, NoReturn, Self, TypeVar

from zenmesh.client.async_call import AsyncCall
from zenmesh.errors import UsageError

R = TypeVar("R")


class AsyncItems(AsyncGenerator[R]):
    """Iterates over `items`.

    A cancellation would end an ordinary async generator, so the next wait would report a normal end. Here it leaves
    the step in progress suspended, and the next wait continues that step.

    If the generator `owns_tasks`, cancelling an `async for` loop closes it instead, which cancels those tasks.
    """

    def __init__(self, items: Generator[R], *, owns_tasks: bool = False) -> None:
        self._steps = _steps(items)
        self._owns_tasks = owns_tasks
        self._closes_if_cancelled = False
        self._was_cancelled = False

    def __aiter__(self) -> Self:
        self._closes_if_cancelled = self._owns_tasks
        return self

    async def __anext__(self) -> R:
        if self._was_cancelled:
            raise UsageError("this batch was cancelled with its `async for` loop: pass a key to keep it running")
        step = await anext(self._steps)
        try:
            return step()
        except BaseException:
            if self._closes_if_cancelled:
                self._was_cancelled = True
                await self._steps.aclose()
            raise

    async def asend(self, value: None) -> R:
        return await anext(self)

    async def athrow(self, *error: Any) -> R:
        return (await self._steps.athrow(*error))()

    async def aclose(self) -> None:
        await self._steps.aclose()


async def _steps(items: Generator[R]) -> AsyncGenerator[Callable[[], R]]:
    """Yield functions that return the next item, or raise the cancellation that interrupted the wait for it.

    This is a real async generator, so the event loop closes it if the consumer drops the iterator.
    """
    call: AsyncCall[list[R]] | None = None
    try:
        while True:
            if call is None or call.has_ended:
                call = AsyncCall(lambda: list(islice(items, 1)))
            try:
                step = await call.run(resumable=True)
            except BaseException as error:
                if call.has_ended:
                    raise
                interruption = [error]
            else:
                if not step:
                    return
                yield step.pop
                continue
            yield partial(_raise, interruption)
    finally:
        try:
            if call is not None and not call.has_ended:
                await call.abandon()
        finally:
            if getattr(items, "gi_suspended", True):
                await AsyncCall(items.close, is_cleanup=True).run()


def _raise(errors: list[BaseException]) -> NoReturn:
    raise errors.pop()  # its traceback refers to the iterator, so keeping it would delay the iterator's cleanup
