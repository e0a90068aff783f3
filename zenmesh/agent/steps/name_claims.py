"""Ensures that each step of an attempt has its own name."""

from __future__ import annotations

import itertools
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager

from zenmesh.agent.attempt.suspension import ENCLOSING_STEPS
from zenmesh.agent.common.waiting import Changes

_MAX_STEM = 240  # characters of a name before its number


def add_number(name: str, number: int) -> str:
    return name if number == 1 else f"{name[:_MAX_STEM]} ({number})"


def remove_number(name: str) -> str:
    return re.sub(r" \(\d+\)$", "", name)


class StepNames:
    """The names that an attempt has used."""

    def __init__(self, changes: Changes) -> None:
        self._changes = changes  # guards the fields below
        self._names: set[str] = set()
        self._counts: dict[str, int] = {}  # by the name of ordinary steps or questions: the latest number
        self._failed: dict[str, str] = {}  # hashes of the data of the failed steps that contain no others
        self._enclosing: set[str] = set()
        self._nested: dict[str, set[str]] = {}  # by unfinished step: the steps that have finished inside it
        self._generated: dict[str, list[str]] = {}  # by step in progress: those of them that had generated names

    def number(self, name: str, hash_data: Callable[[], str] | None) -> str:
        """Return `name` for its first use, and `name (2)` and so on for later ones.

        After a failure, a step is another try of the same one, unless `hash_data` shows that it has other data.
        """
        with self._changes:
            if name in self._names and name not in self._counts:  # a once-only or an inner step has it
                return name
            for count in itertools.count(self._counts.get(name, 1)):
                free = add_number(name, count)
                is_other = hash_data is not None and free in self._failed and self._failed[free] != hash_data()
                if not (free in self._names or is_other):
                    break
            self._counts[name] = count
            return free

    def note_failure(self, name: str, data: str) -> None:
        if name not in self._enclosing:  # otherwise, the next try needs the results inside it
            self._failed[name] = data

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
                    or f"the step name {name!r} is already used in this task: give each step its own name, as in"
                    f' `f"{name} {{number}}"`. Only ordinary steps are numbered, and not inside a step, in a thread'
                    " or with saved progress. To retry this task, keep the name of the first use"
                )
            self._names.add(name)
            self._enclosing.update(ENCLOSING_STEPS.get())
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
