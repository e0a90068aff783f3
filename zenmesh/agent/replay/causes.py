"""Traces an exception back to the steps whose failures have caused it."""

from __future__ import annotations

import sys
from collections import deque
from typing import NamedTuple

from zenmesh.agent.errors import Failed, is_group

_REMEMBERED = 1000  # exceptions of steps that have failed again since. Each keeps its traceback's frames alive


class Causes(NamedTuple):
    """The steps whose failures an exception reports, innermost first."""

    likely: list[str]
    certain: list[str]  # without those in whose `except` block a `Failed` was raised without `from`


class FailureCauses:
    """Remembers the latest exceptions that steps have raised in one attempt."""

    def __init__(self) -> None:
        self._steps: dict[int, tuple[BaseException, list[str]]] = {}  # by the exception's identity
        self._latest: dict[str, int] = {}  # by step
        self._earlier: deque[int] = deque()

    def note(self, error: BaseException, steps: list[str]) -> None:
        """Record that `error` has passed through these steps, innermost first."""
        self._steps[id(error)] = error, list(dict.fromkeys(steps))
        if (earlier := self._latest.get(steps[-1], id(error))) != id(error):
            self._earlier.append(earlier)
        self._latest[steps[-1]] = id(error)
        if len(self._earlier) > _REMEMBERED:
            self._steps.pop(self._earlier.popleft(), None)

    def is_failure_of(self, error: BaseException, step: str) -> bool:
        """Return True if `error` is a recorded outcome of `step`."""
        return id(error) in self._steps and self._steps[id(error)][1][-1] == step

    def of(self, error: BaseException, outside: BaseException | None = None) -> Causes:
        """Trace `error`, but not through `outside`, which the caller of its step was handling.

        An exception in an `except` block can be an unrelated accident, so its context is not always a cause.
        """
        return Causes(self._trace(error, Failed, outside), self._trace(error, (), outside))

    def being_handled(self) -> list[str]:
        """Return the steps whose failures the calling code is handling."""
        error = sys.exc_info()[1]
        return [] if error is None else self.context_of(error)

    def context_of(self, error: BaseException, outside: BaseException | None = None) -> list[str]:
        """Like `of`, but include every step in whose `except` block `error` was raised."""
        return self._trace(error, BaseException, outside)

    def _trace(self, error: BaseException, with_context: type | tuple[()], outside: object = None) -> list[str]:
        steps: list[str] = []
        chain, seen = [error], {id(error), id(outside)}
        for link in chain:
            is_of_step = id(link) in self._steps
            if is_of_step:
                steps += self._steps[id(link)][1]
            is_deliberate = link.__suppress_context__ or isinstance(link, with_context)
            is_followed = with_context is BaseException or (is_deliberate and not (is_of_step or link.__cause__))
            context = link.__context__ if is_followed else None
            members = link.exceptions if is_group(link) else ()  # type: ignore[attr-defined]
            for other in (link.__cause__, context, *members):
                if other is not None and id(other) not in seen:
                    seen.add(id(other))
                    chain.append(other)
        return list(dict.fromkeys(steps))
