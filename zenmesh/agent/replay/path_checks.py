"""Compares the steps that an attempt asks for with those in its history, and warns where they differ.

Code may skip a step or add one: for example, it logs in only once per process. It has taken a different path if it
skips a once-only step, or if something new takes the place of something recorded.
"""

from __future__ import annotations

from collections.abc import Iterable

from zenmesh.agent.replay import events
from zenmesh.agent.replay.events import CALL_GROUP, Entry, Key, Scope, scope_of
from zenmesh.agent.replay.history import History
from zenmesh.agent.replay.history_store import HistoryStore
from zenmesh.agent.replay.remedies import Remedy
from zenmesh.agent.replay.variables import Variables
from zenmesh.agent.replay.warnings import Warnings
from zenmesh.codes import Code, Coded

_NAMED = 3  # steps in one message
_DECIDE_IN_STEPS = 'Compute whatever varies in a step, as in `now = task.step("now", time.time)`'
_END_ROLLBACK = 'end it with `raise Failed("...", retry=False)`'


class PathChecks:
    """The checks of one attempt. `attempt.changes` guards them, and they require a loaded history."""

    def __init__(self, store: HistoryStore, warnings: Warnings) -> None:
        self.skipped: list[str] = []  # the once-only steps that this attempt has been found to skip
        self.asked: set[str] = set()
        self.last = ""  # the step whose outcome the function has received last
        self.saved = ""  # see `Entry.saved`
        self.has_other_state = False  # see `Places`
        self.variables = Variables()
        self._store = store
        self._warnings = warnings
        self._unasked: set[str] = set()  # the started once-only steps that this attempt has not asked for
        self._unasked_earlier: set[str] = set()  # the same for those of failed tries
        self._calls: dict[Scope, dict[str, dict[str, None]]] = {}  # the same for calls, by scope and group
        self._has_state = False
        self._resumed_from = ""  # the first value of `saved` in this attempt
        self._extended: set[str] = set()  # the groups in which the function has made a new call
        self._received: set[str] = set()
        self._cancelled: set[str] = set()
        self._fresh: dict[Scope, dict[str, None]] = {}  # the results received that no question has followed yet
        self._expected: set[str] = set()  # the results that preceded a used answer, and have not been received

    @property
    def _history(self) -> History:
        return self._store.history

    @property
    def expects_actions(self) -> bool:
        return bool(self._unasked)

    @property
    def unasked_actions(self) -> list[str]:
        return sorted(self._unasked | self._unasked_earlier)

    def begin(self, *, has_state: bool, is_cleanup: bool) -> None:
        """An attempt that starts from saved state skips an unknown number of steps. A cleanup runs no step."""
        self._unasked = {name for name, key in self._history.started.items() if not (is_cleanup and key[1:])}
        self._has_state = has_state
        if has_state:
            self._expect_after_save(self.saved)
        else:
            self._unasked_earlier = set(self._history.completed_earlier)
            self._expect_calls(self._history.calls.values())

    def _expect_after_save(self, digest: str) -> None:
        """A resumed attempt must repeat the calls and once-only steps that have followed its saved value."""
        recorded = self._history
        self._expect_calls(recorded.calls_by_save.get(digest, ()) if digest else ())
        actions = set[str]() if self.has_other_state else recorded.actions_by_save.get(digest, set())
        self._unasked_earlier = actions - self.asked

    def _expect_calls(self, calls: Iterable[Entry]) -> None:
        self._calls = {}
        for call in calls:
            if call.name not in self.asked:
                self._calls.setdefault(scope_of(call.key), {}).setdefault(call.group, {})[call.name] = None

    # what the function does

    def note_saved(self, digest: str) -> None:
        """Record that the function has read or saved the value with this hash."""
        if digest != self.saved and self._has_state:
            self._expect_after_save(digest)
        self.saved = digest
        self._resumed_from = self._resumed_from or digest

    def note_asked(self, key: Key, group: str) -> None:
        self.asked.add(name := key[-1][0])
        self._unasked.discard(name)
        self._unasked_earlier.discard(name)
        self._calls.get(scope_of(key), {}).get(group, {}).pop(name, None)

    def note_skipped(self, inner: Iterable[Entry]) -> None:
        """These entries belong to a step whose stored result was found."""
        self._unasked.difference_update(entry.name for entry in inner)

    def note_result(self, key: Key, *, may_be_nested: bool) -> None:
        self._received.add(name := key[-1][0])
        self._expected.discard(name)
        if not may_be_nested and name not in self._history.answered_after:
            self._fresh.setdefault(scope_of(key), {})[name] = None

    def note_cancelled(self, key: Key) -> None:
        self._cancelled.add(key[-1][0])

    def note_end(self, key: Key) -> None:
        self.last = key[-1][0]
        self._calls.pop(inside := (*scope_of(key), self.last), None)
        self._fresh.pop(inside, None)

    # once-only steps

    def check_actions(self) -> None:
        """Report the once-only steps that an earlier attempt has started, and that this attempt has skipped."""
        if not self._unasked:
            return
        self.skipped += (skipped := sorted(self._unasked))
        self._unasked.clear()
        self.report_skipped(skipped)

    def report_skipped(self, skipped: list[str]) -> None:
        text = f"the task has taken a different path: it skipped {_list(skipped)}, which an earlier attempt started"
        self._warn(Code.ACTION_SKIPPED, f"{text}. {_DECIDE_IN_STEPS}")

    def check_new_action(self, name: str) -> None:
        """Before a once-only step starts in a retry, report those that it may replace."""
        if name not in self._history.once_only and any(map(self.is_due, self._unasked_earlier)):
            self._report_earlier_actions()

    def _report_earlier_actions(self) -> None:
        if skipped := sorted(self._unasked_earlier):
            kind = "once-only step" if self._history.once_only.issuperset(skipped) else "step"
            text = f"this retry has skipped {_list(skipped, kind)}, which an earlier attempt completed"
            advice = f"If that was a rollback, {_END_ROLLBACK}. Otherwise, decide in a step whether it runs"
            remedy = Remedy("continue, which may repeat that step under another name, or leave a rollback in effect")
            self._warnings.issue(Coded(Code.ACTION_SKIPPED, f"{text}. {advice}"), remedy=remedy)

    def is_due(self, name: str) -> bool:
        """Return False for a step that a retry may ask for later, after the work that has failed before it."""
        return name not in self._history.deferred or self._history.after.get(name) == self.last

    # calls and model requests

    def find_replaced(self, key: Key, group: str) -> str | None:
        """Return a recorded call that the function should have asked for before this new one."""
        if key[-1][0] in self._history.calls:
            return None
        due = filter(self.is_due, self._calls.get(scope_of(key), {}).get(group, ()))
        if (first := next(due, None)) is None or not self._warnings.is_accepted(_describe_call(group, first)):
            return first
        # A person has accepted one repetition. The call that it made is recorded too, and may be replaced in turn.
        return next((name for name in due if not self._warnings.is_accepted(_describe_call(group, name))), first)

    def find_other_action(self, key: Key, group: str) -> str | None:
        """Return a recorded action of another kind that started where this new call or once-only step does.

        Skipping a call elsewhere needs no warning, because it may have been a login.
        """
        recorded, name = self._history, key[-1][0]
        if name in recorded.after or (group and not group.startswith(CALL_GROUP)):
            return None
        others = [*sorted(self._unasked), *sorted(self._unasked_earlier)] if group else []
        for other, names in self._calls.get(scope_of(key), {}).items():
            others += names if other != group and other.startswith(CALL_GROUP) else ()
        here = (one for one in others if recorded.after.get(one) == self.last and one not in recorded.deferred)
        return next(here, None)

    def check_other_action(self, key: Key, group: str) -> None:
        if (replaced := self.find_other_action(key, group)) is not None:
            text = f"a new {group or 'once-only step'} has taken the place of the recorded step {replaced!r}"
            code = Code.CALL_REPLACED if replaced in self._history.calls else Code.ACTION_SKIPPED
            self._warn(code, f"{text}. {_DECIDE_IN_STEPS}")

    def record_call(self, key: Key, group: str, arguments: str, handling: list[str], place: str) -> None:
        """Check and record a call that is about to start."""
        if key[-1][0] in self._history.calls:
            if self._history.call_arguments.get(key, "") not in ("", arguments):  # it starts a second subtask
                self._report_call(group, key[-1][0])
            return
        if (replaced := self.find_replaced(key, group)) is not None:
            del self._calls[scope_of(key)][group][replaced]
            self._report_call(group, replaced)
        if not self._warnings.has_stopped:
            self._extended.add(group)
            after, saved = self.last, self.saved
            entry = Entry(events.CALLED, key, handling, group=group, arguments=arguments, after=after, saved=saved)
            entry.place = place
            self._store.note(entry)

    def check_number(self, name: str) -> None:
        """Report an unnamed call that has the number of one before the save, since numbering has started again."""
        is_resuming = self._has_state and self.saved and self.saved == self._resumed_from
        if is_resuming and (call := self._history.calls.get(name)) is not None and call.saved != self.saved:
            text = (
                f"a {call.group} has received the result of an identical one from before the last `task.save`. Pass"
                " `name=`, with a different name for each call that must run"
            )
            self._warn(Code.OUTCOME_CHANGED, text)

    def _report_call(self, group: str, replaced: str, *, is_lasting: bool = False) -> None:
        self._warn(Code.CALL_REPLACED, _describe_call(group, replaced), is_lasting=is_lasting)

    # retries

    def check_rerun(self, key: Key) -> None:
        """Before a step runs, report that the function has acted on its failure, which a retry has forgotten."""
        if (follower := self._history.acted_on(key)) is not None:
            text = (
                f"a retry runs the failed step {key[-1][0]!r} again, although {follower!r} has followed its failure."
                f" If {follower!r} only reports the failure, make it an ordinary step with strict=False. If it is a"
                f" rollback, {_END_ROLLBACK}. If both are items of a batch, raise an ExceptionGroup of their errors"
            )
            self._warn(Code.FAILURE_RETRIED, text)

    # questions and messages

    def record_wait(self, key: Key, place: str) -> None:
        """Record the results and the variables that the function has before it waits for an answer or a message."""
        if key[-1][0] not in self._history.preceding and not self._warnings.has_stopped:
            variables = self.variables.describe()
            self._store.note(Entry(events.ASKED, key, self._list_fresh(key), traces=variables, place=place))
            for length in range(len(key)):
                self._fresh.pop(scope_of(key)[:length], None)

    def check_answer(self, key: Key, what: str) -> None:
        """Report an answer that follows other results than it did originally."""
        recorded, name = self._history, key[-1][0]
        skipped, added = set(recorded.preceding.get(name, ())) - self._received, self._list_fresh(key)
        variables = {} if self._has_state else recorded.variables.get(name, {})
        is_repair = added and skipped and skipped <= recorded.changes.keys()  # new steps return what those changed
        if is_repair and variables and not self.variables.find_changed(variables, None):
            return
        self._expected |= skipped
        if cancelled := self._expected & self._cancelled:
            self.report_order(f"it has cancelled step {min(cancelled)!r}, whose result it received before", True)
        elif self._expected and added:
            text = (
                f"{what} is being used without step {min(self._expected)!r}, which preceded it, and after a new step"
                f" instead, so it may refer to other data. {_DECIDE_IN_STEPS}, and do not rename steps"
            )
            self._warn(Code.STALE_ANSWER, text)
        elif skipped or (added and self._store.is_edited):
            steps = {*skipped, *added}
            if variable := self.variables.find_changed(variables, steps if self._store.is_edited else None):
                text = (
                    f"{what} refers to another value of {variable!r}, because this attempt has"
                    f" {'skipped' if skipped else 'added'} step {min(steps)!r}. If {variable!r} varies, compute it"
                    " in a step. Keep the steps before a question the same, or pass strict=False to an ordinary step"
                    " that the answer does not depend on"
                )
                self._warn(Code.STALE_ANSWER, text)

    def _list_fresh(self, key: Key) -> list[str]:
        return [name for length in range(len(key)) for name in self._fresh.get(scope_of(key)[:length], ())]

    # the rest

    def report_order(self, problem: str, has_happened: bool = False) -> None:
        """Warn that the order of outcomes has changed. If the new order is already stored, every retry warns too."""
        text = (
            f"the function may have taken a different path: {problem}. Only steps, their timeouts and named sleeps"
            " may decide a race, so put slow work in a step"
        )
        self._warn(Code.ORDER_CHANGED, text, is_lasting=has_happened and self._store.has_advanced)

    def check_result(self) -> None:
        """Check the path of a function that has returned."""
        self.check_actions()
        if not self._has_state:  # the function may have saved its progress before the action
            self._report_earlier_actions()
        for group, names in self._calls.get((), {}).items():
            if names and group in self._extended:
                self._report_call(group, next(iter(names)), is_lasting=True)

    def _warn(self, code: Code, text: str, *, is_lasting: bool = False) -> None:
        self._warnings.issue(Coded(code, text), is_lasting=is_lasting)


def _describe_call(group: str, replaced: str) -> str:
    return (
        f"a new {group} has taken the place of the recorded step {replaced!r}, so its input has changed between"
        f" attempts. {_DECIDE_IN_STEPS}"
    )


def _list(names: list[str], kind: str = "once-only step") -> str:
    more = f" and {len(names) - _NAMED} more" if names[_NAMED:] else ""
    return f"the {kind}{'s' if names[1:] else ''} {', '.join(map(repr, names[:_NAMED]))}{more}"
