"""A task's history: the outcomes that its function has received, in order.

When the function or an enclosing step has failed, the next try must run the failed steps again. Its entries are then
*retired*: `retry_rules.py` decides which failures are forgotten, and the rest of the order is only a preference.
This module has no I/O.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from zenmesh.agent.replay.earlier_retries import judge_earlier
from zenmesh.agent.replay.events import (
    ACTED,
    ASKED,
    CALLED,
    CANCELLED,
    CHANGED,
    DISPLACED,
    DIVERGED,
    ERROR,
    EXCLUSIVE,
    FAILED,
    NOTED,
    OK,
    ONCE,
    RAISING,
    REGISTERED,
    RESUMED,
    SAVED,
    SKIPPED,
    STARTED,
    STOPPED,
    UNSTORED,
    WARNED,
    WITHDRAWN,
    Entry,
    Key,
    Place,
    next_use,
    place_of,
)
from zenmesh.agent.replay.retry_rules import Verdict, judge


class History:
    """The state that results from a sequence of entries."""

    def __init__(self) -> None:
        self.ordered: dict[tuple[Key, bool], Entry] = {}  # the entries to replay, by key and whether they are a start
        self.started: dict[str, Key] = {}  # the once-only steps that a replay must ask for
        self.completed_earlier: set[str] = set()  # the steps of failed tries that a retry must ask for again
        self.paths: dict[str, str] = {}  # `Entry.paths` of the results that the current try has received
        self.handlers: dict[str, bool] = {}  # whether each cancellation handler is still registered
        # By the `place_of` of a failure: the next step that was once-only, or contained such a step.
        self.followers: dict[Place, str] = {}
        self.once_only: set[str] = set()  # a replay may skip their starts, together with an enclosing step
        self.calls: dict[str, Entry] = {}  # of all tries
        self.call_arguments: dict[Key, str] = {}  # `Entry.arguments` of the current try's calls
        self.calls_by_save: dict[str, list[Entry]] = {}  # the same, by `Entry.saved`
        self.actions_by_save: dict[str, set[str]] = {}  # the once-only steps outside other steps, by `Entry.saved`
        self.after: dict[str, str] = {}  # `Entry.after`, by step
        self.deferred: set[str] = set()  # the calls and once-only steps after a failure that a retry is meant to fix
        self.preceding: dict[str, list[str]] = {}  # by question or wait for a message: the results just before it
        self.answered_after: set[str] = set()  # all of those results
        self.variables: dict[str, dict[str, Any]] = {}  # by question or wait for a message: see `variables.py`
        self.places: dict[str, str] = {}  # `Entry.place`, by step
        self.at_place: dict[str, list[str]] = {}  # the reverse
        self.waits: dict[str, str] = {}  # the places of the current try's questions and waits for messages
        self.displaced: dict[str, None] = {}
        self.changes: dict[str, Entry] = {}  # by step
        self.notes: dict[str, list[Entry]] = {}  # those of the adapters, by group
        self.lasting_warnings: dict[str, str] = {}  # their codes, by text
        self.stops: dict[str, set[str]] = {}  # by `warning_id`: the warnings that have stopped a task
        self.continued: set[str] = set()  # the warnings that an attempt has continued after
        self.actions: dict[str, Entry] = {}  # the calls of `Task.once`, by key
        self.unfinished: dict[str, str] = {}  # `Entry.arguments` of the once-only steps that have no outcome
        self.has_earlier_failures = False  # that 0.11 or an earlier release has stored
        self.is_exclusive = False  # see `EXCLUSIVE`
        self.failed_tries = 0  # of the function
        self.has_unsaved_failure = False  # a step has failed since the last `Task.save`
        self._ranks: dict[str, int] = {}  # the order of the results that are no longer in `ordered`
        self._failures: dict[Place, tuple[int, Entry]] = {}  # the same for failures, by `place_of`
        self._acted_on: dict[Place, str] = {}  # the forgotten failures that an action or an answer has followed
        self._scopes: dict[Key, list[Entry]] = {}  # by unfinished step: the entries inside it. () is the function
        self._retired: set[Entry] = set()
        self._unfollowed: list[Entry] = []  # the failures since the last once-only step
        self._shared_depths: dict[Place, int] = {}  # for `followers`: how many steps enclose both
        self._counter = itertools.count()
        self._has_diverged = False

    def rank(self, name: str) -> int | None:
        """Return the preferred position of a result that is not in `ordered`, if an earlier attempt received it."""
        return self._ranks.get(name)

    def has_unfollowed_failure(self, received: Iterable[Key]) -> bool:
        """Return True if no once-only action has followed one of the failures that the function has received."""
        return bool(self._unfollowed) and not {one.key for one in self._unfollowed}.isdisjoint(received)

    def has_entries_in(self, scope: Key) -> bool:
        return scope in self._scopes

    def has_started(self, key: Key) -> bool:
        """Return True if an attempt is known to have started a step."""
        return key in self._scopes or any(key[-1][0] in one for one in (self.once_only, self.calls, self.preceding))

    def differs_from_earlier_rules(self, end: Entry) -> bool:
        """Return True if a 0.11 worker would retry the try that ends here on another path."""
        entries = self._scopes.get(end.key, [])
        verdict = self._judge(entries, end)
        return bool(verdict.blocked) or verdict.kept != self._judge(entries, replace(end, is_exact=False)).kept

    def kept_failure(self, key: Key) -> tuple[int, Entry] | None:
        """Return a failure that is not in `ordered` but must still be replayed, with its preferred position."""
        return self._failures.get(place_of(key))

    def acted_on(self, key: Key) -> str | None:
        """Return the action or the question that has followed a failure of this step, if a retry forgot it."""
        return self._acted_on.get(place_of(key))

    def add(self, entry: Entry) -> None:
        """Apply the next entry. Unknown kinds are ignored."""
        kind, self._has_diverged = entry.kind, entry.kind == DIVERGED
        if entry.place and self.places.get(entry.name) != entry.place:
            self.places[entry.name] = entry.place
            self.at_place.setdefault(entry.place, []).append(entry.name)
        if entry.times > 1:
            for number in range(entry.times):
                self.add(replace(entry, key=next_use(entry.key, number), times=1))
        elif kind in (OK, ERROR, CANCELLED, UNSTORED, STARTED):
            self._add_step(entry)
        elif kind == ACTED:
            self._follow_failures(entry.key)
            self._enter(entry)
        elif kind == SKIPPED:
            self.ordered.pop((entry.key, True), None)
            if (outcome := self.ordered.pop((entry.key, False), None)) is not None:
                self._keep(outcome)
        elif kind in (REGISTERED, WITHDRAWN):
            self.handlers[entry.name] = kind == REGISTERED
        elif kind == SAVED:
            self.has_unsaved_failure = False
            self._scopes.setdefault((), []).append(entry)
        elif kind in (FAILED, STOPPED, RESUMED):
            self._retire((), entry)
        else:
            self._add_note(entry)

    def _add_note(self, entry: Entry) -> None:
        if entry.kind == CALLED:
            self.calls[entry.name], self.after[entry.name] = entry, entry.after
            self.call_arguments[entry.key] = entry.arguments
            self.calls_by_save.setdefault(entry.saved, []).append(entry)
            self._enter(entry)
        elif entry.kind == ASKED:
            self.preceding[entry.name] = entry.causes
            self.answered_after.update(entry.causes)
            self.variables[entry.name] = entry.traces or {}
            self.waits |= {entry.name: entry.place} if entry.place else {}
        elif entry.kind == DISPLACED:
            self.displaced[entry.name] = None
        elif entry.kind == NOTED:
            self.notes.setdefault(entry.group, []).append(entry)
        elif entry.kind == CHANGED:
            self.changes[entry.name] = entry
        elif entry.kind == EXCLUSIVE:
            self.is_exclusive = True
        elif entry.kind == ONCE:
            self.actions[entry.name] = entry
        elif entry.kind == WARNED and (warning := entry.warning) is not None:
            if warning["is_lasting"]:
                self.lasting_warnings[str(warning["text"])] = str(warning["code"])
            if warning["stopped"]:
                self.stops.setdefault(str(warning["stopped"]), set()).add(warning["text"])
            else:
                self.continued.add(warning["text"])

    def _enter(self, entry: Entry) -> None:
        for length in range(len(entry.key)):
            self._scopes.setdefault(entry.key[:length], []).append(entry)

    def change_task(self) -> None:
        """Continue with a task that reruns the previous one, which may have ended without its function failing."""
        if not self._has_diverged:
            self._retire((), Entry(STOPPED, is_exact=any(one.is_exact for one in self._scopes.get((), ()))))

    def _add_step(self, entry: Entry) -> None:
        key, is_start = entry.key, entry.kind == STARTED
        if is_start:
            self.unfinished.setdefault(entry.name, entry.arguments)
        elif entry.kind in (OK, ERROR):
            self.unfinished.pop(entry.name, None)
        enclosing = [key[:length] for length in range(len(key))]
        if any(self._has_ended(outer) for outer in enclosing):
            return  # it has outlived its step, which a replay does not run
        if is_start:
            if not entry.may_be_nested:
                self.started[entry.name] = key
            self.completed_earlier.discard(entry.name)
            self._follow_failures(key)
            self.once_only.add(entry.name)
            if entry.saved:
                self.actions_by_save.setdefault(entry.saved, set()).add(entry.name)
            self.after[entry.name] = entry.after
        elif entry.kind != UNSTORED and key in self._scopes:
            self._retire(key, entry)
        if not is_start:
            self._failures.pop(place_of(key), None)
            self._acted_on.pop(place_of(key), None)
            if (replaced := self.ordered.pop((key, False), None)) is not None:
                self._retired.add(replaced)
        if entry.kind == OK and entry.paths:
            self.paths[entry.name] = entry.paths
        if entry.is_failure:
            self.has_unsaved_failure = True
            self.has_earlier_failures |= not entry.is_exact
            self._unfollowed.append(entry)
        self.ordered[key, is_start] = entry
        self._enter(entry)

    def _follow_failures(self, key: Key) -> None:
        failures, self._unfollowed = self._unfollowed, []
        for failure in failures:
            place, pairs = place_of(failure.key), enumerate(zip(key, failure.key, strict=False))
            depth = next((depth for depth, ((name, _), (failed, _)) in pairs if name != failed), None)
            if failure not in self._retired and depth is not None and place not in self.followers:
                self.followers[place], self._shared_depths[place] = key[depth][0], depth

    def _has_ended(self, key: Key) -> bool:
        outcome = self.ordered.get((key, False))
        return outcome is not None and outcome.kind in (OK, ERROR)

    def _retire(self, scope: Key, end: Entry) -> None:
        """Take the entries inside a step, or inside the function, out of the order. `end` is how it has ended."""
        entries = self._scopes.pop(scope, [])
        verdict = Verdict() if end.kind == OK else self._judge(entries, end)
        kept = verdict.kept
        if unreached := set(end.unreached):  # for example, new code no longer catches the exception
            kept.update(
                one for one in entries if one.is_failure and self.followers.get(place_of(one.key)) in unreached
            )
        if end.kind != OK:
            self._note_forgotten(entries, verdict, end)
        if not scope:
            self.call_arguments.clear()
            self.waits.clear()
        if not scope and end.kind != RESUMED:
            self.failed_tries += 1
            self.completed_earlier |= self.started.keys() & _expected_again(entries, end)
        for entry in entries:
            if entry in self._retired or entry.kind in (SAVED, ACTED, CALLED):
                continue
            self._retired.add(entry)
            self.ordered.pop((entry.key, entry.kind == STARTED), None)
            if entry.kind == STARTED:
                self.started.pop(entry.name, None)
            elif entry.is_failure and entry not in kept:
                self._failures.pop(place_of(entry.key), None)
                self.followers.pop(place_of(entry.key), None)
            elif end.kind != OK:
                self._keep(entry)
            if entry.kind == OK and end.kind != RESUMED:
                self.paths.pop(entry.name, None)
        if not scope:
            self._scopes.clear()
            self._retired.clear()
            self._unfollowed.clear()

    def _judge(self, entries: Sequence[Entry], end: Entry) -> Verdict:
        failures = {one for one in entries if one.kind in RAISING and one not in self._retired}
        if not failures:
            return Verdict()
        if end.is_exact:
            return judge(entries, failures, end)
        return judge_earlier(entries, failures, end, self.once_only, self.calls, partial(self._find_follower, end))

    def _find_follower(self, end: Entry, failure: Entry) -> str | None:
        """Return the action that followed `failure`, unless it is outside the step that `end` closes."""
        place = place_of(failure.key)
        return (
            self.followers[place] if place in self.followers and self._shared_depths[place] >= len(end.key) else None
        )

    def _note_forgotten(self, entries: Sequence[Entry], verdict: Verdict, end: Entry) -> None:
        """Remember what has followed the failures that the next try will not see."""
        is_deferring, reported = False, set(end.causes)
        for entry in entries:
            is_raised = entry.is_failure or (entry.kind == UNSTORED and entry.name in end.raised)
            if is_raised and entry not in verdict.kept and entry not in self._retired:
                is_deferring |= entry.name in reported or not reported
            if is_deferring and entry.kind in (CALLED, STARTED):
                self.deferred.add(entry.name)
        self._acted_on |= {
            place_of(one.key): name for one, name in verdict.blocked.items() if one not in verdict.kept
        }
        for entry in () if end.key else verdict.expected:
            self.completed_earlier.add(entry.name)
            self.after.setdefault(entry.name, entry.after)
            self.deferred.update([entry.name] if entry.is_concurrent else ())

    def _keep(self, outcome: Entry) -> None:
        if outcome.kind == OK:
            self._ranks[outcome.name] = next(self._counter)
        elif outcome.is_failure:
            self._failures[place_of(outcome.key)] = next(self._counter), outcome


def _expected_again(entries: Iterable[Entry], end: Entry) -> set[str]:
    """Return the steps that succeeded, except the once-only steps that reacted to the failure that ended the try."""
    succeeded, reactions, raised = set(), set(), set(end.raised)
    for entry in entries:
        if entry.kind == OK:
            succeeded.add(entry.name)
        elif entry.kind == STARTED and not raised.isdisjoint(entry.causes):
            reactions.add(entry.name)
    return succeeded - reactions
