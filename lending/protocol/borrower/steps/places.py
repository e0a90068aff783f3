"""Finds the steps that a worker has stored with a given `place`. See `zenmesh/agent/replay/places.py`."""

from __future__ import annotations

import msgspec

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.effects.agent_io import StepResult
from zenmesh.agent_contract import HISTORY, MAX_AT_PLACE

MAX_INDEXES = 16  # runs; a dropped index is built again


class StepPlaces:
    """Reads a task's steps once per run that asks. A run has no need to find the steps that it stores itself."""

    def __init__(self, store: TaskStore) -> None:
        self._store = store
        self._indexes: dict[tuple[str, str], dict[str, list[str]]] = {}  # by task ID and run

    def find(self, task: Task, place: str) -> StepResult:
        """Return the names of the steps at a place, as a JSON list. Raises StoreError."""
        if (index := self._indexes.get((task.id, task.run))) is None:
            index = self._build_index(task)
            if len(self._indexes) >= MAX_INDEXES:
                del self._indexes[next(iter(self._indexes))]
            self._indexes[task.id, task.run] = index
        return StepResult(msgspec.json.encode(index.get(place, [])[:MAX_AT_PLACE]), kind="history")

    def _build_index(self, task: Task) -> dict[str, list[str]]:
        index, prefix = dict[str, list[str]](), task.step_prefix
        for key in sorted(self._store.effect_sizes(task.key)):
            if key.startswith(prefix) and not key.startswith(prefix + HISTORY):
                effect = self._store.effect(task.key, key)
                if effect is not None and effect.step is not None and (place := effect.step.result.place):
                    index.setdefault(place, []).append(key.removeprefix(prefix))
        return index
