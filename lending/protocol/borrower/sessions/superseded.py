"""Passes the inputs of the tasks that `if_busy="cancel"` has cancelled to the task that replaced them.

The inputs are copied to one record of the new task, together with those that the cancelled tasks had inherited. Like
a step, that record is replicated, reused by a retry and erased with the task. Removing a cancelled task also
erases the records that contain its input.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Annotated

from msgspec import Meta, Struct, json, msgpack
from msgspec.structs import replace

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Effect, Task
from lending.protocol.borrower.scheduling.reports import is_json
from lending.protocol.commands.task_commands import Key, TaskState
from lending.protocol.effects.agent_io import StepResult
from lending.protocol.messages.step_messages import StoredStep
from mesh.protocol.outbox import Outbox
from wire.errors import StoreError
from wire.time import Instant
from zenmesh.agent_contract import MAX_SUPERSEDED, MAX_SUPERSEDED_BYTES


class SupersededTurn(Struct, frozen=True, array_like=True):
    """A task that a later task of its session has cancelled."""

    key: Key
    input: Annotated[bytes, Meta(max_length=MAX_SUPERSEDED_BYTES)]  # JSON


# Oldest first. None if any input is unavailable, so that an agent never mistakes a part for the whole.
Superseded = Annotated[tuple[SupersededTurn, ...], Meta(max_length=MAX_SUPERSEDED)] | None

_DECODER: msgpack.Decoder[Superseded] = msgpack.Decoder(Superseded)


def collect_superseded(store: TaskStore, cancelled: Iterable[Task]) -> Superseded:
    """Return the record for a task that replaces these open tasks."""
    turns: dict[str, SupersededTurn] = {}  # by key, because a retry may have repeated one
    try:
        for task in cancelled:
            if (inherited := read_superseded(store, task)) is None or task.input_files:
                return None
            own = SupersededTurn(task.key, json.encode(task.input.decode()) if task.raw else task.input)
            turns |= {turn.key: turn for turn in (*inherited, own)}
    except (StoreError, UnicodeDecodeError):
        return None
    return tuple(turns.values())


def write_superseded(store: TaskStore, task: Task, turns: Superseded, now: Instant, out: Outbox) -> None:
    """Store the record of a task that has just been added."""
    if turns == ():
        return
    if turns is not None and not _is_valid(turns):
        turns = None
    task.terms = replace(task.terms, has_superseded=True)
    store.save(task, now)
    for turn in turns or ():
        known = store.with_key(turn.key)
        if known is not None and not known.terms.superseded_by and (whole := store.whole(known)) is not None:
            whole.terms = replace(whole.terms, superseded_by=task.id)
            store.save(whole, now)
    _save_record(store, task, turns, now, out)


def erase_copies(store: TaskStore, removed: Sequence[Task], now: Instant, out: Outbox) -> list[str]:
    """Erase the records that contain the inputs of these tasks, and return warnings. Raises StoreError.

    An unfinished task keeps its record, because its next attempt must read the same inputs.
    """
    seen, warnings = {task.id for task in removed}, []
    ids = [task.terms.superseded_by for task in removed]
    for id_ in ids:  # the list grows, because each task passes its record on
        if not id_ or id_ in seen or (task := store.get(id_)) is None:
            continue
        seen.add(id_)
        latest = store.with_key(task.key) or task  # a retry shares the record
        ids += (task.terms.superseded_by, latest.terms.superseded_by)
        if not read_superseded(store, task):
            continue
        if latest.ended:
            _save_record(store, task, None, now, out)
        else:
            why = f"task {latest.id[:8]} has superseded a removed task, and keeps a copy of its input"
            warnings.append(f"{why}: remove it too when it has ended")
    return warnings


def _save_record(store: TaskStore, task: Task, turns: Superseded, now: Instant, out: Outbox) -> None:
    step = StoredStep(StepResult(msgpack.encode(turns), kind="session"), 0, 0)
    store.save_effect(Effect(task_key=task.key, key=_key(task), run="", number=0, done=True, step=step), now, out)


def read_superseded(store: TaskStore, task: Task) -> Superseded:
    """Raises StoreError."""
    effect = store.effect(task.key, _key(task)) if task.terms.has_superseded or task.reuses_key else None
    if effect is None or effect.step is None:  # a backup may have taken over before it received the record
        return None if task.terms.has_superseded else ()
    return _DECODER.decode(effect.step.result.value)


def superseded_inputs(store: TaskStore, task: Task) -> bytes:
    """Return the JSON for `task.session.superseded`: a list, or null. Raises StoreError.

    A hosted agent can finish a turn before its cancellation arrives. The state then already reflects that turn and
    those that it inherited, so they are omitted.
    """
    if (turns := read_superseded(store, task)) is None:
        return b"null"
    inputs = []
    for turn in reversed(turns):
        if (known := store.with_key(turn.key)) is not None and known.state is TaskState.DONE:
            break
        inputs.append(turn.input)
    return b"[" + b",".join(reversed(inputs)) + b"]"


def size_of(turns: Superseded) -> int:
    """Return an upper bound on the encoded size in bytes."""
    return sum(len(turn.key.encode()) + len(turn.input) + 16 for turn in turns or ())


def _is_valid(turns: tuple[SupersededTurn, ...]) -> bool:
    fits = len(turns) <= MAX_SUPERSEDED and sum(len(turn.input) for turn in turns) <= MAX_SUPERSEDED_BYTES
    return fits and all(is_json(turn.input) for turn in turns)


def _key(task: Task) -> str:
    """The key is outside the task's `step_prefix`, which depends on a state that is not known yet."""
    return f"{task.input_prefix.removesuffix(':')}/superseded"
