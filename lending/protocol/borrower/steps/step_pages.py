"""Lets a worker that replays a task read many small steps with one request.

A page is only a shortcut: the worker looks up any step that it lacks. It therefore leaves out whatever needs more
than reading, such as calls, questions and large results.
"""

from __future__ import annotations

from bisect import bisect_left
from contextlib import suppress

import msgspec

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.effects.agent_io import StepResult
from wire.types import KIB
from zenmesh.agent_contract import PAGED_KINDS, is_reserved

PAGE_BYTES = 64 * KIB  # a page ends with the step that reaches this size
MAX_PAGED_STEP = 16 * KIB
KEPT_BYTES = 1024 * KIB  # of steps that are cached for the first reader. Each further reader gets half as much
MAX_READERS = 128  # runs. Further ones get no pages, since rebuilding a dropped index costs more than lookups

_Index = list[tuple[int, str, bytes]]  # each step's index and name, and its JSON if that is kept


class StepPages:
    """Reads a task's steps once per run that asks, to put them in order. The methods raise StoreError."""

    def __init__(self, store: TaskStore) -> None:
        self._store = store
        self._indexes: dict[tuple[str, str], _Index] = {}  # by task ID and run

    def read(self, task: Task, start: str) -> StepResult | None:
        """Return the page that begins at the index `start`, as a JSON object of the steps by name."""
        if not (start.isascii() and start.isdecimal()) or (index := self._find_index(task)) is None:
            return None
        steps, size = {}, 0
        position = bisect_left(index, (int(start),))
        while position < len(index) and size < PAGE_BYTES:
            (_, name, text), position = index[position], position + 1
            if text := text or self._read_step(task, task.step_prefix + name)[1]:
                steps[name] = msgspec.Raw(text)
                size += len(name) + len(text)
        if position == len(index):
            del self._indexes[task.id, task.run]
        return StepResult(msgspec.json.encode({"steps": steps, "is_last": position == len(index)}), kind="history")

    def _find_index(self, task: Task) -> _Index | None:
        if (task.id, task.run) not in self._indexes:
            self._indexes = {key: one for key, one in self._indexes.items() if self._is_running(*key)}
            if len(self._indexes) < MAX_READERS:
                self._indexes[task.id, task.run] = self._build_index(task)
        return self._indexes.get((task.id, task.run))

    def _is_running(self, task_id: str, run: str) -> bool:
        return (task := self._store.get(task_id)) is not None and not task.ended and task.run == run

    def _build_index(self, task: Task) -> _Index:
        index, prefix, room = _Index(), task.step_prefix, KEPT_BYTES >> len(self._indexes)
        for key, size in self._store.effect_sizes(task.key).items():
            if key.startswith(prefix) and size <= MAX_PAGED_STEP and not is_reserved(name := key[len(prefix) :]):
                number, text = self._read_step(task, key)
                room -= len(text)
                index += [(number, name, text if room >= 0 else b"")] if text else []
        return sorted(index)

    def _read_step(self, task: Task, key: str) -> tuple[int, bytes]:
        """Return a step's index and its JSON, which is empty if the step does not belong in a page."""
        effect = self._store.effect(task.key, key)
        if effect and (stored := effect.step) and stored.result.kind in PAGED_KINDS and not stored.result.failed:
            with suppress(msgspec.MsgspecError, RecursionError):  # a reference to parts, or a lender's garbage
                value = msgspec.json.decode(stored.result.value, type=msgspec.Raw)
                fields = {**msgspec.structs.asdict(stored.result), "value": value, "index": stored.index}
                return stored.index, msgspec.json.encode(fields)
        return 0, b""
