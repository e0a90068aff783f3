"""Remembers how each question of a task has ended, and which question each key or A2A client means.

A client can therefore repeat an answer for as long as the task is stored. The records are kept beside the task's
steps, so they are replicated, inherited by a retry and erased with them. They are outside its `step_prefix`, so a
lender cannot address them, and they do not count towards its limits.
"""

from __future__ import annotations

import re

import msgspec
from msgspec import Struct

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Effect, Task
from lending.protocol.effects.agent_io import StepResult
from lending.protocol.effects.archive_io import STEP_PREFIX
from lending.protocol.messages.step_messages import StoredStep
from mesh.protocol.core.context import Context
from mesh.protocol.outbox import Outbox
from wire.ids import sha256
from wire.time import Instant

_LAST = "last"  # instead of a question's ID
_RECORD_KEY = re.compile(re.escape(STEP_PREFIX) + "[0-9a-f]+/[0-9a-f]{32}")  # see `_record_key`


class Outcome(Struct, frozen=True, array_like=True, kw_only=True):
    """How a question has ended."""

    id: str
    closed: str  # as in `AskedQuestion`
    reply: bytes = b""  # the same
    schema: bytes = b""  # only if it was answered
    digest: bytes = b""  # of the answer


class QuestionOutcomes:
    """The methods that read raise StoreError."""

    def __init__(self, context: Context, store: TaskStore) -> None:
        self._context = context
        self._store = store

    def find(self, task: Task, id_: str | None) -> Outcome | None:
        """Return the outcome of a question of the task or its subtasks. Without an ID, return the user's latest."""
        if id_ is None:
            id_ = self._read(task, f"question:{_LAST}").decode()
        record = self._read(task, f"question:{id_}")
        return msgspec.json.decode(record, type=Outcome) if record else None

    def save(self, task: Task, outcome: Outcome, now: Instant, out: Outbox, *, is_for_user: bool) -> None:
        self._write(task, f"question:{outcome.id}", msgspec.json.encode(outcome), now, out)
        if is_for_user:
            self._write(task, f"question:{_LAST}", outcome.id.encode(), now, out)

    def has_asked_for_other_input(self, task: Task) -> bool:
        """Return True if the task corrects the input of an earlier one, which had asked a question."""
        keys = self._store.effect_sizes(task.key) if task.reuses_key else ()
        own = task.input_prefix.removesuffix(":")
        return any(_RECORD_KEY.fullmatch(key) and not key.startswith(own) for key in keys)

    def last_shown(self, task: Task) -> str:
        """Return the ID of the question that was last shown to the task's remote client, or ""."""
        return self._read(task, "shown").decode()

    def note_shown(self, task: Task, id_: str, now: Instant, out: Outbox) -> None:
        if id_ != self.last_shown(task):
            self._write(task, "shown", id_.encode(), now, out)

    def question_for(self, task: Task, key: str) -> str:
        """Return the ID of the question that a key is bound to, or ""."""
        return self._read(task, f"key:{key}").decode()

    def bind(self, task: Task, key: str, id_: str, now: Instant, out: Outbox) -> None:
        self._write(task, f"key:{key}", id_.encode(), now, out)

    def _read(self, task: Task, name: str) -> bytes:
        effect = self._store.effect(task.key, _record_key(task, name))
        return effect.step.result.value if effect and effect.step else b""

    def _write(self, task: Task, name: str, value: bytes, now: Instant, out: Outbox) -> None:
        step = StoredStep(StepResult(value, kind="outcome"), 0, self._context.wall_ms(now))
        effect = Effect(task_key=task.key, key=_record_key(task, name), run="", number=0, done=True, step=step)
        self._store.save_effect(effect, now, out)


def _record_key(task: Task, name: str) -> str:
    return f"{task.input_prefix.removesuffix(':')}/{sha256(name.encode())[:16].hex()}"
