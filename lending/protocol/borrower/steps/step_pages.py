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
from lending.protocol.messages.step_messages import StoredStep
from wire.types import KIB
from zenmesh.agent_contract import PAGED_KINDS, is_reserved

PAGE_BYTES = 64 * KIB  # a page ends with the step that reaches this size
MAX_PAGED_STEP = 16 * KIB
MAX_READERS = 128  # runs. Further ones get no pages, since rebuilding a dropped index costs more than lookups


class StepPages:
    """Reads a task's steps once per run that asks, to put them in order. The methods raise StoreError."""

    def __init__(self, store: TaskStore) -> None:
        self._store = store
        self._indexes: dict[tuple[str, str], list[tuple[int, str]]] = {}  # by task ID and run

    def read(self, task: Task, start: str) -> StepResult | None:
        """Return the page that begins at the index `start`, as a JSON object of the steps by name."""
        if not (start.isascii() and start.isdecimal()) or (index := self._find_index(task)) is None:
            return None
        steps, size, prefix = {}, 0, task.step_prefix
        position = bisect_left(index, (int(start), ""))
        while position < len(index) and size < PAGE_BYTES:
            name, position = index[position][1], position + 1
            if (stored := self._read_step(task, prefix + name)) is not None:
                with suppress(msgspec.MsgspecError, RecursionError):  # a reference to parts, or a lender's garbage
                    value = msgspec.json.decode(stored.result.value, type=msgspec.Raw)
                    fields = {**msgspec.structs.asdict(stored.result), "value": value, "index": stored.index}
                    steps[name] = msgspec.Raw(text := msgspec.json.encode(fields))
                    size += len(name) + len(text)
        if position == len(index):
            del self._indexes[task.id, task.run]
        return StepResult(msgspec.json.encode({"steps": steps, "is_last": position == len(index)}), kind="history")

    def _find_index(self, task: Task) -> list[tuple[int, str]] | None:
        if (task.id, task.run) not in self._indexes:
            self._indexes = {key: one for key, one in self._indexes.items() if self._is_running(*key)}
            if len(self._indexes) < MAX_READERS:
                self._indexes[task.id, task.run] = self._build_index(task)
        return self._indexes.get((task.id, task.run))

    def _is_running(self, task_id: str, run: str) -> bool:
        return (task := self._store.get(task_id)) is not None and not task.ended and task.run == run

    def _build_index(self, task: Task) -> list[tuple[int, str]]:
        sizes, prefix = self._store.effect_sizes(task.key), task.step_prefix
        names = (key[len(prefix) :] for key in sizes if key.startswith(prefix) and sizes[key] <= MAX_PAGED_STEP)
        steps = ((self._read_step(task, prefix + name), name) for name in names if not is_reserved(name))
        return sorted((stored.index, name) for stored, name in steps if stored is not None)

    def _read_step(self, task: Task, key: str) -> StoredStep | None:
        effect = self._store.effect(task.key, key)
        stored = None if effect is None else effect.step
        return stored if stored and stored.result.kind in PAGED_KINDS and not stored.result.failed else None
