"""Records each `Task.once` in the history, because the borrower stores only its key.

Without that record, a key that differs in every attempt would look like a new action each time.
"""

from __future__ import annotations

from zenmesh.agent.replay.events import ONCE, Entry, scope_of
from zenmesh.agent.replay.replay import Replay
from zenmesh.agent.steps.captures.step_data import StepData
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
