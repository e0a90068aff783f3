"""Compares the function's variables at a question with those from when it was asked.

Variables may differ for harmless reasons, such as a trace ID. They are therefore compared only if the function has
reached the question after other steps than before, and its answer may then refer to other data.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection, Iterator
from typing import Any

from zenmesh.agent.common.program import own_frames

_MAX_VARIABLES = 200
_MAX_RESULTS = 100  # that are recognized in variables
_OWN_REFERENCES = 2  # to a result: from its pair, and as the argument of `getrefcount`


class Variables:
    """The variables of one attempt."""

    def __init__(self) -> None:
        self.hash_value: Callable[[str, object], str] = lambda name, value: ""  # "" leaves a variable out
        self.differs: Callable[[str, str, object], bool] = lambda earlier, current, value: False
        self.prepare: Callable[[], object] = lambda: None  # lets `hash_value` see the globals of the caller
        self._results: list[tuple[str, object]] = []

    def note_result(self, step: str, value: object) -> None:
        """Remember a step's result, and release those that the function no longer has, which may be large."""
        held = [one for one in self._results[1 - _MAX_RESULTS :] if sys.getrefcount(one[1]) > _OWN_REFERENCES]
        self._results = [*held, (step, value)]

    def find_step(self, matches: Callable[[object], bool]) -> str:
        """Return the latest step whose result matches, among those that the function still has, or ""."""
        return next((step for step, value in reversed(self._results) if matches(value)), "")

    def describe(self) -> dict[str, Any]:
        """Return the hashes of the caller's variables, and for those that hold a step's result, that step."""
        found = list(self._read())
        steps = {key: step for key, _, _, step in found if step}
        return {"hashes": {key: digest for key, _, digest, _ in found}, "steps": steps} if found else {}

    def find_changed(self, earlier: dict[str, Any], steps: Collection[str] | None) -> str | None:
        """Return a variable that differs from its `earlier` description.

        With `steps`, only a variable counts that holds the result of one of them, or did so earlier.
        """
        for key, value, digest, step in self._read() if earlier else ():
            is_relevant = steps is None or step in steps or earlier["steps"].get(key) in steps
            if is_relevant and self.differs(earlier["hashes"].get(key, digest), digest, value):
                return key.rpartition(".")[2]
        return None

    def _read(self) -> Iterator[tuple[str, object, str, str]]:
        """Yield each variable's name, its value, its hash, and the step whose result it is."""
        results = {id(value): step for step, value in self._results if value is not None}
        values: dict[str, object] = {}
        self.prepare()
        for frame in own_frames():
            values = {f"{frame.f_code.co_name}.{name}": value for name, value in frame.f_locals.items()} | values
        for key, value in list(values.items())[-_MAX_VARIABLES:]:
            if digest := self.hash_value(key.rpartition(".")[2], value):
                yield key, value, digest, results.get(id(value), "")
