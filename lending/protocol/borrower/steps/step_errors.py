"""Finds the failed tries of a task's steps in its history, for display only.

The pages of a history are written by a worker (`zenmesh.agent.replay.history_store`), so they are untrusted.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import count
from typing import Annotated

import msgspec

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from wire.types import MIB
from zenmesh.agent_contract import is_reserved, page_name

# The node handles nothing else while it reads a history.
MAX_PAGES = 1000
MAX_BYTES = 8 * MIB
MAX_FAILURES = 1000
MAX_PER_STEP = 5  # failures of one step that differ from the one before

_Count = Annotated[int, msgspec.Meta(ge=0, le=1 << 32)]


@dataclass(frozen=True)
class _Error:
    classes: list[tuple[str, str]]  # the module and name of its class, and of each base class
    text: str = ""


@dataclass(frozen=True)
class _Entry:
    kind: str
    key: tuple[tuple[str, _Count], ...] = ()
    error: _Error | None = None
    times: _Count = 1


@dataclass(frozen=True)
class _Page:
    task: str
    entries: list[_Entry]
    replaces: tuple[int, ...] = ()


@dataclass(slots=True, kw_only=True)
class FailedTries:
    """Consecutive tries of a step that have raised the same exception."""

    name: str
    error: str  # its class and message
    first_try: int  # counted from 1, and again from 1 when the task or an enclosing step is retried
    last_try: int
    first_ms: int
    last_ms: int
    run: str  # of the last try
    is_latest: bool  # the history has no later use of the step


class FailureReader:
    """Reads histories from their newest pages, until all of them together have reached the limits."""

    def __init__(self, store: TaskStore) -> None:
        self.is_truncated = False
        self._store = store
        self._pages_left, self._bytes_left, self._failures_left = MAX_PAGES, MAX_BYTES, MAX_FAILURES

    def read(self, task: Task, per_step: int | None = MAX_PER_STEP) -> list[FailedTries]:
        """Return the latest failures of each of a task's steps, newest first. Raises StoreError."""
        found, seen, counts = list[FailedTries](), set[str](), Counter[str]()
        oldest: dict[str, FailedTries] = {}
        for entry, run, at_ms in self._read_entries(task):
            name, uses = entry.key[-1]
            is_latest = name not in seen
            seen.add(name)
            if entry.kind != "error" or entry.error is None or not entry.error.classes:
                continue
            kind, last_try = entry.error.classes[0][1].rpartition(".")[2], uses + entry.times
            error = f"{kind}: {entry.error.text}" if entry.error.text else kind
            if (later := oldest.get(name)) is not None and (later.error, later.first_try) == (error, last_try + 1):
                later.first_try, later.first_ms = uses + 1, at_ms
            elif counts[name] == per_step:
                oldest.pop(name, None)
            elif not self._failures_left:
                self.is_truncated = True
                break
            else:
                self._failures_left -= 1
                counts[name] += 1
                oldest[name] = FailedTries(
                    name=name,
                    error=error,
                    first_try=uses + 1,
                    last_try=last_try,
                    first_ms=at_ms,
                    last_ms=at_ms,
                    run=run,
                    is_latest=is_latest,
                )
                found.append(oldest[name])
        return found

    def _read_entries(self, task: Task) -> Iterator[tuple[_Entry, str, int]]:
        """Yield the task's entries about steps, newest first, with the run that stored each and the time."""
        sizes, prefix = self._store.effect_sizes(task.key) if task.may_have_steps else {}, task.step_prefix
        total, replaced = next(number for number in count() if prefix + page_name(number) not in sizes), set[int]()
        for number in reversed(range(total)):
            key = prefix + page_name(number)
            if not self._pages_left or sizes[key] > self._bytes_left:
                self.is_truncated = True
                return
            self._pages_left -= 1
            self._bytes_left -= sizes[key]
            if (effect := self._store.effect(task.key, key)) is None or effect.step is None:
                return
            try:
                page = msgspec.json.decode(effect.step.result.value, type=_Page)
            except (ValueError, msgspec.MsgspecError, RecursionError):
                return  # it may contain a later use
            replaced.update(page.replaces)
            for entry in reversed(page.entries) if page.task == task.id and number not in replaced else ():
                if entry.key and entry.kind != "skipped" and not is_reserved(entry.key[-1][0]):
                    yield entry, effect.run, effect.step.at_ms
