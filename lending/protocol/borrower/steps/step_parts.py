"""Stores the parts of large steps (see `messages/large_steps.py`), and checks that a lender can read them."""

from __future__ import annotations

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Effect, Task
from lending.protocol.effects.agent_io import StepResult
from lending.protocol.messages.large_steps import parse_reference, part_name
from lending.protocol.messages.step_messages import StepPart, StepRequest, StoredStep


class StepParts:
    """The methods that read the store raise StoreError."""

    def __init__(self, store: TaskStore) -> None:
        self._store = store

    def new_record(self, task: Task, part: StepPart, wall_ms: int) -> Effect | None:
        """Return the record to store for a part, or None if it is not needed.

        A part has the scope of its step: that of a once-only step does not depend on the task's input.
        """
        key = _prefix(task, part.once) + part_name(part.digest, part.index)
        if self._is_final(task, part) or self._store.effect(task.key, key) is not None:
            return None
        stored = StoredStep(StepResult(part.data, kind="part"), 0, wall_ms)
        return Effect(task_key=task.key, key=key, run=part.run, number=0, done=True, step=stored)

    def is_complete(self, task: Task, result: StepResult, once: bool) -> bool:
        """Return False if `result` refers to missing parts, as it may on a backup that took over during a copy."""
        if (reference := parse_reference(result.value)) is None:
            return True
        keys, prefix = self._store.effect_sizes(task.key), _prefix(task, once)
        return all(prefix + name in keys for name in reference.part_names)

    def lacks_parts(self, task: Task, request: StepRequest) -> bool:
        """Return True if the request would store a reference to missing parts."""
        result = request.result
        return not (result is None or self.is_complete(task, result, request.once) or self._is_final(task, request))

    def _is_final(self, task: Task, request: StepRequest | StepPart) -> bool:
        effect = self._store.effect(task.key, _prefix(task, request.once) + request.name)
        stored = None if effect is None else effect.step
        return stored is not None and self.is_complete(task, stored.result, request.once)


def _prefix(task: Task, once: bool) -> str:
    return "" if once else task.step_prefix
