"""Records each `Task.once` in the history, because the borrower stores only its key.

Without that record, a key that differs in every attempt would look like a new action each time. This module
also stops a retry that would repeat an action because `happened` looks for it under the wrong task ID.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from types import CodeType
from typing import Any

from zenmesh.agent.replay.events import ONCE, Entry, scope_of
from zenmesh.agent.replay.remedies import Remedy
from zenmesh.agent.replay.replay import Replay
from zenmesh.agent.steps.captures.bytecode import Use, list_uses
from zenmesh.agent.steps.captures.hashing import Hasher
from zenmesh.agent.steps.captures.ownership import read_namespace
from zenmesh.agent.steps.captures.step_data import Captures, StepData
from zenmesh.agent.steps.captures.variables import StepFinder, Variable
from zenmesh.codes import Code, Coded


class ActionRecords:
    """The calls of `Task.once` in one attempt."""

    def __init__(self, replay: Replay, *, has_state: bool) -> None:
        self._replay = replay
        self._has_state = has_state
        self._unasked: dict[str, Entry] | None = None  # those that earlier attempts have recorded, by key

    def begin(self, key: str, data: StepData, place: str) -> None:
        """Compare a call with its record, or record it. Requires the lock and the history."""
        replay, checks = self._replay, self._replay.checks
        if self._unasked is None:
            self._unasked = dict(replay.history.actions)
        entry = Entry(ONCE, (*replay.current_key, (key, 0)), after=checks.last, saved=checks.saved)
        # Elsewhere, the same key is a request not to repeat the action, and its data may differ.
        if (earlier := self._unasked.pop(key, None)) is not None and _are_together(earlier, entry):
            data.compare(earlier.arguments)
            data.watch(entry.key)
        if key in replay.history.actions or replay.is_cleanup:
            return
        if replaced := next((one for one in self._unasked.values() if self._is_due(one, entry)), None):
            text = (
                f"a new once-only action has taken the place of {replaced.name!r}, so its key has changed. Compute"
                ' whatever varies in a step, as in `order_id = task.step("order ID", lambda: uuid.uuid4().hex)`'
            )
            replay.stop(Coded(Code.ACTION_SKIPPED, text))
            del self._unasked[replaced.name]
            replay.edits.note_asked(replaced.name, is_once=True)
        entry.arguments, entry.place = data.captures, place
        if replay.history.has_unsaved_failure:  # a retry may not see that failure, and then takes another path
            entry.group = str(replay.history.failed_tries)
        replay.store.note(entry)

    def _is_due(self, earlier: Entry, new: Entry) -> bool:
        """Return whether this attempt should have asked for a recorded action where it starts a new one."""
        if earlier.group not in ("", str(self._replay.history.failed_tries)) or not _are_together(earlier, new):
            return False
        if self._has_state:  # it has skipped the steps before the save, and without a saved value, any others
            return bool(new.saved) and new.after in ("", earlier.after)
        return new.after == earlier.after


def _are_together(one: Entry, other: Entry) -> bool:
    return scope_of(one.key) == scope_of(other.key) and one.saved == other.saved


def check_repetition(shared: Captures, key: str, happened: object) -> None:
    """Before an action runs, stop if another task has begun it, and `happened` has looked for this task's ID."""
    task_id = shared.attempt.task_id
    first = shared.replay.store.first_tasks.get(key, task_id)
    if happened is None or first == task_id or not _uses_task_id(shared, happened):
        return
    text = (
        f"task {first} may have completed the once-only action {key!r}, but `happened` uses `task.id`, and a retry"
        f" has a new ID. Identify the action with `task.idempotency_key({key!r})` instead"
    )
    shared.replay.stop(Coded(Code.OUTCOME_CHANGED, text), is_lasting=True, remedy=Remedy("run the action again"))


def _uses_task_id(shared: Captures, function: object) -> bool:
    """Return whether a function reads `task.id`, or captures data that contains it."""
    with shared.attempt.changes:
        (finder := _IdFinder(shared.process, with_globals=False)).visit_step(function, (), ())
        if finder.passes_task and finder.reads_id_of_parameter:
            return True
        hashers = [Hasher(shared.process, {shared.attempt.task_id: stand_in}) for stand_in in ("one", "another")]
        return any(len({one.digest_contents(each.read()).full for one in hashers}) > 1 for each in finder.variables)


def _is_task(value: object) -> bool:
    return str(type(value).__module__).startswith("zenmesh.")


class _IdFinder(StepFinder):
    """Also follows the `id` of a `Task`, which is otherwise an object without data."""

    passes_task = reads_id_of_parameter = False  # the arguments of a helper are not followed

    def visit_code(self, code: CodeType, namespace: dict[str, Any], names: Mapping[str, Variable]) -> None:
        unknown = set(code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]).difference(names)
        for use in list_uses(code, with_nested=True):
            self.reads_id_of_parameter |= use.name in unknown and use.attributes[:1] == ("id",)
            self.passes_task |= use.name in names and not use.attributes and _is_task(names[use.name].read())
        super().visit_code(code, namespace, names)

    def _enter(self, variable: Variable, owner: Any, name: str, use: Use) -> Variable | None:
        if name == "id" and _is_task(owner):
            return variable._replace(read=partial(read_namespace(owner).get, name))
        return super()._enter(variable, owner, name, use)
