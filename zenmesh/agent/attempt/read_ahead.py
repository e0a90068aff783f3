"""Reads stored steps in pages, so that a replay needs no round trip for each.

A stored result is final, so a page cannot become outdated. Nothing waits for one: a step that is missing from the
pages is looked up. A 0.11 borrower does not find any page.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from zenmesh.agent_contract import PAGED_KINDS, STEPS_FROM

_MIN_UNREAD = 8  # steps. Fewer are not worth a page

Answer = dict[str, Any]


class ReadAhead:
    """Stays one page ahead of the steps that an attempt reads. The task's lock guards it."""

    def __init__(self, look_up: Callable[[str, Callable[[Answer], None]], None]) -> None:
        self._look_up = look_up
        self._pages: deque[dict[str, Answer]] = deque(maxlen=2)
        self._latest = range(0)  # the indices of the latest page
        self._may_request = True  # false while a page is on its way, and after the last one

    def take(self, name: str) -> Answer | None:
        """Remove a step from the pages, because the function may change its value. Return it as a lookup would."""
        step = next((page.pop(name) for page in self._pages if name in page), None)
        return step and {**step, "found": True}

    def follow(self, step: Answer, count: int) -> None:
        """Note that the attempt has read one of the `count` steps that earlier attempts have stored."""
        if self._may_request and step.get("kind", "step") in PAGED_KINDS and step["index"] >= self._latest.start:
            start = max(self._latest.stop, step["index"] + 1)
            if count - start >= _MIN_UNREAD:
                self._may_request = False
                self._look_up(f"{STEPS_FROM}{start}", self._on_page)

    def _on_page(self, answer: Answer) -> None:
        with suppress(AttributeError, LookupError, TypeError, ValueError):  # it is missing, empty or malformed
            steps = answer["value"]["steps"]
            indices = [step["index"] for step in steps.values()]
            self._latest = range(min(indices), max(indices) + 1)
            self._pages.append(steps)
            self._may_request = not answer["value"]["is_last"]
