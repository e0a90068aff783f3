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
from lending.protocol.effects.archive_io import SESSION_HEAD, SESSION_PREFIX
from lending.protocol.messages.step_messages import StoredStep, state_digest
from mesh.protocol.outbox import Outbox
from wire.time import Instant

NO_STATE = b"null"
SLOTS = "state0", "state1"
MAX_REMOVALS = 16  # that a session remembers
_REMOVED = "removed"  # in a slot, instead of the run that wrote it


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
    was_removed: bool = False  # no owner has confirmed the latest removal
    removals: tuple[int, ...] = ()  # the IDs of the latest removals, which are increasing timestamps
    removed_from: tuple[bytes, ...] = ()  # the owners that had the state, and have not confirmed its removal
    applied_removals: tuple[int, ...] = ()  # at an owner: the highest IDs of the caller's removals, sorted

    def is_removed_for(self, owner: bytes) -> bool:
        """Return True if a request to `owner` must carry the latest removal."""
        return self.was_removed or owner in self.removed_from

    def removed(self, wall_ms: int, applies: tuple[int, ...]) -> Head:
        """Return the head after a removal. At an owner, `applies` has the IDs that the caller has sent."""
        id_ = max(wall_ms, 1 + max(self.removals, default=0))
        return Head(
            turn=self.turn,
            updated_ms=wall_ms,
            was_removed=True,
            removals=(*self.removals, id_)[-MAX_REMOVALS:],
            removed_from=tuple(sorted({*self.removed_from, self.owner} - {b""})),
            applied_removals=tuple(sorted({*self.applied_removals, *applies}))[-MAX_REMOVALS:],
        )


def is_applied(removal: int, applied: tuple[int, ...]) -> bool:
    """Return True if an owner's `applied_removals` include a removal, or did until newer ones replaced it.

    A lower ID alone does not show this, because the caller's clock may have been set back.
    """
    return removal in applied or (len(applied) == MAX_REMOVALS and removal < applied[0])


def is_removal(effect: Effect) -> bool:
    """Return True for a slot that the removal of its session has emptied."""
    is_marked = effect.step is not None and effect.step.result.arguments == _REMOVED
    return is_marked and effect.task_key.startswith(SESSION_PREFIX)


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
        # A head must not expire before its removal is confirmed. One with a local state expires with that state.
        expires = not head.removed_from or bool(head.size)
        self._write(key, SESSION_HEAD, msgpack.encode(head), now, out, expires=expires)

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

    def remove(self, key: str, empty: Head, now: Instant, out: Outbox) -> None:
        """Erase a session. The head `empty` remains, so that backups and owners learn of the removal."""
        self.write_head(key, empty, now, out)
        for slot in SLOTS:
            self._write(key, slot, b"", now, out, _REMOVED)

    def _read(self, key: str, name: str) -> bytes | None:
        effect = self._store.effect(key, name)
        return None if effect is None or effect.step is None else effect.step.result.value

    def _write(
        self, key: str, name: str, data: bytes, now: Instant, out: Outbox, run: str = "", *, expires: bool = True
    ) -> None:
        step = StoredStep(StepResult(data, run, "session"), 0, 0)  # `Effect.run` is a grant, which never changes
        self._store.save_effect(Effect(task_key=key, key=name, run="", number=0, done=expires, step=step), now, out)
