"""Compares the function's variables at a question with those from when it was asked.

Variables may differ for harmless reasons, such as a trace ID. They are therefore compared only if the function has
reached the question after other steps than before, and its answer may then refer to other data.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection
from typing import Any

from zenmesh.agent.common.program import own_frames

_MAX_VARIABLES = 200
_MAX_RESULTS = 100  # that are kept alive, in order to recognize them in variables


class Variables:
    """The variables of one attempt."""

    def __init__(self) -> None:
        self.hash_value: Callable[[str, object], str] = lambda name, value: ""  # "" leaves a variable out
        self._results: deque[tuple[str, object]] = deque(maxlen=_MAX_RESULTS)

    def note_result(self, step: str, value: object) -> None:
        self._results.append((step, value))

    def describe(self) -> dict[str, Any]:
        """Return the hashes of the caller's variables, and for those that hold a step's result, that step."""
        hashes: dict[str, str] = {}
        steps, results = {}, {id(value): step for step, value in list(self._results)}
        for frame in own_frames():
            for name, value in list(frame.f_locals.items()):
                key = f"{frame.f_code.co_name}.{name}"
                if len(hashes) < _MAX_VARIABLES and key not in hashes and (digest := self.hash_value(name, value)):
                    hashes[key] = digest
                    steps |= {key: results[id(value)]} if id(value) in results else {}
        return {"hashes": hashes, "steps": steps} if hashes else {}

    def find_changed(self, earlier: dict[str, Any], steps: Collection[str] | None) -> str | None:
        """Return a variable that differs from its `earlier` description.

        With `steps`, only a variable counts that holds the result of one of them, or did so earlier.
        """
        current = self.describe() if earlier else {}
        for key, digest in current.get("hashes", {}).items():
            is_relevant = steps is None or earlier["steps"].get(key) in steps or current["steps"].get(key) in steps
            if is_relevant and earlier["hashes"].get(key, digest) != digest:
                return str(key).rpartition(".")[2]
        return None
