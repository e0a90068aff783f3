"""Ensures that each step of an attempt has its own name."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from zenmesh.agent.attempt.suspension import ENCLOSING_STEPS
from zenmesh.agent.common.waiting import Changes


class StepNames:
    """The names that an attempt has used."""

    def __init__(self, changes: Changes) -> None:
        self._changes = changes  # guards the fields below
        self._names: set[str] = set()
        self._nested: dict[str, set[str]] = {}  # by unfinished step: the steps that have finished inside it
        self._generated: dict[str, list[str]] = {}  # by step in progress: those of them that had generated names

    @contextmanager
    def claim(self, names: str | Iterator[str], message: str = "", *, is_once: bool = False) -> Iterator[str]:
        """Reserve a name, or the first free one of `names`, for the rest of the attempt.

        If the block raises, the name can be used again. A retry of the step then reads the steps that have finished
        inside it. Names from an iterator are not reused in this way, so the retry makes new calls, unless
        `is_once` is set.
        """
        with self._changes:
            name = names if isinstance(names, str) else next(one for one in names if one not in self._names)
            if name in self._names:
                raise ValueError(
                    message
                    or f"the step name {name!r} is already used in this task: give each step its own name, for"
                    " example by appending the loop index"
                )
            self._names.add(name)
            self._names -= self._nested.pop(name, set())
        try:
            yield name
        except BaseException:
            with self._changes:
                self._names.remove(name)
                self._generated.pop(name, None)
            raise
        with self._changes:
            finished = self._nested.pop(name, set())
            self._generated.pop(name, None)
            if not (is_once or isinstance(names, str)):
                self.reserve_generated([name])
            elif enclosing := ENCLOSING_STEPS.get():
                self._nested.setdefault(enclosing[-1], set()).update(finished, [name])

    def generated_in(self, step: str) -> list[str]:
        """Return the generated names that a step in progress has used up. A replay of its failure needs them."""
        return list(self._generated.get(step, ()))

    def reserve_generated(self, names: Iterable[str]) -> None:
        with self._changes:
            for name in names:
                self._names.add(name)
                for step in ENCLOSING_STEPS.get():
                    self._generated.setdefault(step, []).append(name)
