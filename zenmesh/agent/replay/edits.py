"""Stops edited code that would repeat an action as another kind of step, or under another name.

`path_checks.py` compares a step with the recorded ones of its kind. An edit can also turn a `Task.once`, a once-only
step, a call and an ordinary step into each other. Only the records of other code count here, which their places
identify: unchanged code may skip a `Task.once`, and may use a name for both a step and an action.
"""

from __future__ import annotations

from zenmesh.agent.attempt.step_requests import StepRequests
from zenmesh.agent.common.waiting import Runner
from zenmesh.agent.replay.history_store import HistoryStore
from zenmesh.agent.replay.path_checks import PathChecks
from zenmesh.agent.replay.places import Place
from zenmesh.agent.replay.remedies import Remedy
from zenmesh.agent.replay.warnings import Warnings
from zenmesh.codes import Code, Coded


class Edits:
    """The checks of one attempt. `attempt.changes` guards them, and they require a loaded history."""

    def __init__(self, store: HistoryStore, warnings: Warnings, checks: PathChecks, *, has_state: bool) -> None:
        self._store = store
        self._warnings = warnings
        self._checks = checks
        self._has_state = has_state
        self._by_save: dict[str, dict[str, None]] = {}  # see `_unasked`
        self._ordinary: set[str] = set()  # the other names that this attempt has asked for

    @property
    def _unasked(self) -> dict[str, None]:
        """The once-only actions of other code that this attempt must still ask for."""
        if self._has_state and (self._checks.has_other_state or not self._checks.saved):
            return {}
        return self._by_save.get(self._checks.saved if self._has_state else "", {})

    def begin(self) -> None:
        history = self._store.history
        accepted = " ".join(text for text in self._store.accepted | history.continued if "once-only" in text)
        for name, place in history.places.items() if self._store.is_edited else ():
            if self._is_action(name) and self._is_of_other_code(place) and repr(name) not in accepted:
                self._by_save.setdefault(Place.parse(place).saved if self._has_state else "", {})[name] = None

    def note_asked(self, name: str, *, is_once: bool) -> None:
        if is_once:
            self._unasked.pop(name, None)
        else:
            self._ordinary.add(name)

    def list_skipped(self, name: str, kind: str) -> list[str]:
        """Return the recorded actions and calls that a new "once", "once-only step", "call" or "step" may repeat."""
        history, checks, unasked = self._store.history, self._checks, self._unasked
        if kind in ("call", "step") and name in unasked:
            return [name]
        if kind == "step" or self._is_action(name) or name in history.calls or not self._store.is_edited:
            return []
        records = (history.actions[one] for one in unasked if one in history.actions)
        due = [one for one in records if one.group in ("", str(history.failed_tries))]
        if kind == "once" and any((one.after, one.saved) == (checks.last, checks.saved) for one in due):
            return []  # `ActionRecords` reports it
        skipped = [one.name for one in due if kind != "call" or one.after == checks.last]
        if kind == "once":
            skipped += (one for one in checks.unasked_actions if one in unasked and checks.is_due(one))
            call = checks.find_other_action(((name, 0),), "")
            skipped += [call] if call and not skipped and self._is_of_other_code(history.places.get(call, "")) else []
        return skipped

    def check(self, name: str, kind: str, repeats_step: bool = False) -> None:
        """Report what `list_skipped` finds, or what `finds_step` has found."""
        skipped = self.list_skipped(name, kind)
        if repeats_step or skipped == [name]:
            change = "has become" if repeats_step else "is no longer"
            text = f"step {name!r} would run again, because it {change} once-only"
            remedy = Remedy("run the step again", "Undo the edit")
            self._warnings.issue(Coded(Code.ACTION_SKIPPED, text), remedy=remedy)
        elif skipped and skipped[0] in self._store.history.calls:
            self._checks.check_other_action(((name, 0),), "")
        elif skipped:
            self._checks.report_skipped(skipped)
        for one in skipped:
            self._unasked.pop(one, None)

    async def finds_step(self, name: str, requests: StepRequests, runner: Runner) -> bool:
        """Return True if other code has completed a new once-only action as an ordinary step or a call."""
        may_be_stored = self._store.is_edited or requests.may_have_unread_steps
        if not may_be_stored or self._is_action(name) or name in self._ordinary:
            return False
        stored = await requests.peek(name, runner) or {}
        place = stored.get("place") or self._store.history.places.get(name, "")
        is_passed = self._has_state and Place.parse(place).saved != self._checks.saved
        return bool(stored) and self._is_of_other_code(place) and not is_passed

    def _is_action(self, name: str) -> bool:
        return name in self._store.history.actions or name in self._store.history.once_only

    def _is_of_other_code(self, place: str) -> bool:
        return Place.parse(place).code not in ("", self._store.code)
