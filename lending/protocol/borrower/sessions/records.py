"""Stores sessions as `Effect` records, so that they are journaled, replicated, archived and expired like steps.

A session has a small *head* and two slots for its state, under a task key that no task can have. A new state is
written to the spare slot, and counts only once the head points to it. An idle session is only in the archive.
"""

from __future__ import annotations

from msgspec import Struct, msgpack
from msgspec.structs import replace

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Effect, Task
from lending.protocol.borrower.sessions.expected import is_expected
from lending.protocol.effects.agent_io import StepResult
from lending.protocol.effects.archive_io import SESSION_HEAD
from lending.protocol.messages.step_messages import StoredStep, state_digest
from mesh.protocol.outbox import Outbox
from wire.time import Instant

NO_STATE = b"null"
SLOTS = "state0", "state1"


class Head(Struct, frozen=True, array_like=True, kw_only=True):
    """A session without its state. New fields must be appended."""

    turn: int = 0  # the `Terms.turn` of the last task that has ended
    task: str = ""  # that task's ID; empty if the session does not exist, or was removed
    updated_ms: int = 0
    slot: int = 0
    digest: bytes = state_digest(NO_STATE)
    size: int = 0  # of the state; 0 if no task has stored one
    may_be_running: bool = False  # that task ended before its lender reported the end of its run
    owner: bytes = b""  # the swarm whose hosted agent has the session's state
    was_removed: bool = False  # an owner may have the state from before a removal, until a task succeeds


_HEAD = msgpack.Decoder(Head)
_NOT_COPIED = Head(task="unknown", digest=b"unknown", size=1)  # no state matches it, so none can be read


class SessionRecords:
    """Reads and writes sessions by their `session_key`. The methods that read raise StoreError."""

    def __init__(self, store: TaskStore) -> None:
        self._store = store

    def read_head(self, key: str) -> Head:
        if (data := self._read(key, SESSION_HEAD)) is not None:
            return _HEAD.decode(data)
        return _NOT_COPIED if is_expected(self._store, key) else Head()

    def write_head(self, key: str, head: Head, now: Instant, out: Outbox) -> None:
        self._write(key, SESSION_HEAD, msgpack.encode(head), now, out)

    def read_state(self, key: str, head: Head) -> bytes | None:
        """Return the state as JSON, or None if it is missing, as on a backup that took over during a copy."""
        state = self._read(key, SLOTS[head.slot]) if head.size else NO_STATE
        return state if state is not None and state_digest(state) == head.digest else None

    def write_spare(self, task: Task, head: Head, state: bytes, now: Instant, out: Outbox) -> None:
        """Store the state that the current run of `task` has produced."""
        self._write(task.session_key, SLOTS[1 - head.slot], state, now, out, task.run)

    def read_spare(self, task: Task, head: Head) -> bytes | None:
        """Return what `write_spare` has stored for the last run of `task`, if anything."""
        effect = self._store.effect(task.session_key, SLOTS[1 - head.slot])
        stored = effect.step.result if effect and effect.step else None
        return stored.value if stored is not None and stored.arguments == task.run else None

    def switch_state(self, key: str, head: Head, state: bytes, now: Instant, out: Outbox) -> Head:
        """Write `head` so that it points to `state` in the spare slot, and erase the previous state."""
        switched = replace(head, slot=1 - head.slot, digest=state_digest(state), size=len(state))
        self.write_head(key, switched, now, out)
        if head.size:
            self._write(key, SLOTS[head.slot], b"", now, out)
        return switched

    def remove(self, key: str, head: Head, wall_ms: int, now: Instant, out: Outbox) -> Head:
        """Erase a session. An empty head remains until it expires, so that a backup learns of the removal."""
        self.write_head(key, empty := Head(turn=head.turn, updated_ms=wall_ms, was_removed=True), now, out)
        for slot in SLOTS:
            self._write(key, slot, b"", now, out)
        return empty

    def _read(self, key: str, name: str) -> bytes | None:
        effect = self._store.effect(key, name)
        return None if effect is None or effect.step is None else effect.step.result.value

    def _write(self, key: str, name: str, data: bytes, now: Instant, out: Outbox, run: str = "") -> None:
        step = StoredStep(StepResult(data, run, "session"), 0, 0)  # `Effect.run` is a grant, which never changes
        self._store.save_effect(Effect(task_key=key, key=name, run="", number=0, done=True, step=step), now, out)
