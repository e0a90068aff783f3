"""Gives a task's function the outcomes that it has seen before, and records new ones.

Steps, calls, questions and named sleeps all go through `Replay.run`. `history.py` defines what is recorded,
`delivery.py` when the function receives it, and `path_checks.py` when it has left its recorded path.
"""

from __future__ import annotations

import sys
import threading
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import Context, ContextVar
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, NamedTuple, NoReturn

from zenmesh.agent.attempt.lifetime import Attempt
from zenmesh.agent.attempt.step_requests import Answer, StepRequests
from zenmesh.agent.common.variables import setting
from zenmesh.agent.common.waiting import Runner, Signal, blocks_loop, count_cancellations, is_cancellation
from zenmesh.agent.errors import Failed, Interrupted, is_group, is_storable, unwrap_group
from zenmesh.agent.replay import events
from zenmesh.agent.replay.causes import FailureCauses
from zenmesh.agent.replay.delivery import Turn, Turns
from zenmesh.agent.replay.edits import Edits
from zenmesh.agent.replay.events import CALL_GROUP, Entry, Key
from zenmesh.agent.replay.history import History
from zenmesh.agent.replay.history_store import HistoryStore
from zenmesh.agent.replay.idle import current_trio_task
from zenmesh.agent.replay.path_checks import PathChecks
from zenmesh.agent.replay.places import Place, Places
from zenmesh.agent.replay.remedies import Remedy
from zenmesh.agent.replay.warnings import Warnings
from zenmesh.codes import Code, Coded, code_in

_ACTION_PATIENCE = 6
_POLL_S = 0.05
_WAS_CANCELLED = (
    "an earlier task with this key was cancelled, and its `on_cancel` handlers undo its steps, so it cannot be"
    " resumed: submit the task with a new key"
)

IN_HANDLER: ContextVar[bool] = ContextVar("zenmesh_in_handler", default=False)  # its steps have no history


@dataclass(kw_only=True)
class Work:
    """How to obtain the outcome of one step."""

    look_up: Callable[[], Awaitable[Answer | None]]  # returns the stored step, and never starts anything
    perform: Callable[[], Awaitable[Answer]]
    check: Callable[[Answer], None] = lambda stored: None  # raises if the stored step is a failure
    is_once: bool = False
    is_question: bool = False
    is_strict: bool = True  # otherwise, the path does not depend on it
    is_ordinary: bool = False  # a step that may run again
    is_sleep: bool = False
    is_numbered: bool = False  # its name counts the identical ones before it
    place: str = ""  # `Replay.run` sets it, for the step to store with its result. See `places.py`
    answer: str = ""  # describes the answer or the message that it waits for
    group: str = ""  # see `Entry`
    paths: str = ""  # see `Entry`
    arguments: str = ""  # see `Entry`
    # Describe and repeat what a failed step has left behind in its attempt, since a replay does not run it.
    describe_traces: Callable[[], dict[str, Any]] = dict
    restore_traces: Callable[[dict[str, Any]], None] = lambda traces: None
    on_start: Callable[[Key], None] = lambda key: None  # called with the lock, once the history is loaded


def _name_kind(work: Work) -> str:
    """Return the `kind` for `Edits`, or "" for a wait."""
    if work.group.startswith(CALL_GROUP):
        return "call"
    return "once-only step" if work.is_once else "step" if work.is_ordinary else ""


class _Scope(NamedTuple):
    """The step that encloses the current code."""

    replay: Replay
    key: Key
    handling: list[str]  # the steps in whose `except` blocks it was started


_SCOPE: ContextVar[_Scope | None] = ContextVar("zenmesh_scope", default=None)
_WATCHERS: ContextVar[tuple[list[str], ...]] = ContextVar("zenmesh_step_watchers", default=())


@contextmanager
def watching_steps() -> Iterator[list[str]]:
    """Collect the names of the steps and actions that the block asks for."""
    with setting(_WATCHERS, (*_WATCHERS.get(), names := list[str]())):
        yield names


def note_step(name: str) -> None:
    for names in _WATCHERS.get():
        names.append(name)


class Replay:
    """The history of one attempt."""

    def __init__(
        self, attempt: Attempt, requests: StepRequests, patience_s: float, *, has_state: bool, is_cleanup: bool
    ) -> None:
        self.is_cleanup = is_cleanup  # the attempt starts nothing new, except in cancellation handlers
        self.is_closed = False  # only cancellation handlers may use steps
        self.parked: list[Key] = []  # the steps that would start something new; () for `Task.once`
        self.function_thread = 0  # the thread that runs a synchronous function
        self.outcomes = 0  # how many the function has received, outside of steps
        self.on_outcome: Callable[[Key], None] = lambda key: None  # called with the lock, before the function reacts
        self.uses_saved_state = False
        self.uses_input_hints = False  # a 0.11 worker would receive another input
        self.polling = 0  # how many calls are in `_await_other_branches`
        self.causes = FailureCauses()
        self.store = HistoryStore(requests, attempt.task_id, self._on_store_changed)
        self.warnings = Warnings(attempt, requests, self.store, self.when_loaded)
        self.checks = PathChecks(self.store, self.warnings)
        self.places = Places(self.store, self.warnings, self.checks.asked, has_state=has_state)
        self.edits = Edits(self.store, self.warnings, self.checks, has_state=has_state)
        self.turns = Turns(attempt, requests, self.store, patience_s, self.checks.report_order)
        self._attempt = attempt
        self._requests = requests
        self._has_state = has_state  # the attempt has started from saved state
        # `attempt.changes` guards the fields below.
        self._uses: Counter[tuple[Key, str]] = Counter()
        self._when_loaded: list[Callable[[], None]] | None = []
        self._has_new_error = False
        self._failures: list[Key] = []  # those that the function has received
        self._kept: list[str] = []  # those of them that an earlier try had stored
        self._has_new_work = False
        self._polls_left = patience_s / _POLL_S  # see `_await_other_branches`

    @property
    def history(self) -> History:
        return self.store.history

    @property
    def may_start(self) -> bool:
        """Whether the current code may start new work."""
        return not self.is_cleanup or IN_HANDLER.get()

    @property
    def is_busy(self) -> bool:
        """Whether a step is in progress that is not parked."""
        return self.turns.count_open() > sum(map(bool, list(self.parked)))

    @property
    def current_key(self) -> Key:
        """The key of the innermost step that encloses the current code."""
        scope = _SCOPE.get()
        return scope.key if scope is not None and scope.replay is self else ()

    def enter_function(self) -> None:
        """Mark the caller's context as that of the async function, whose coroutines all inherit it."""
        _SCOPE.set(_Scope(self, (), []))
        self.turns.trio_task = current_trio_task()

    def _is_around(self, key: Key, contexts: Iterable[Context]) -> bool:
        keys = (scope.key for one in contexts if (scope := one.get(_SCOPE)) is not None and scope.replay is self)
        return any(outer != key and outer == key[: len(outer)] for outer in keys)

    def when_loaded(self, callback: Callable[[], None]) -> None:
        """Start loading the history, and call `callback` with the task's lock once that is done."""
        with self._attempt.changes:
            if self._when_loaded is None:
                callback()
            else:
                self._when_loaded.append(callback)
                self.store.load()

    def _note_progress(self) -> None:
        """Keep a 0.11 worker from building on this attempt, if its input would differ."""
        if self.uses_input_hints:
            self.when_loaded(self.store.exclude_previous_release)

    async def await_loaded(self, runner: Runner) -> None:
        """Wait until the history has been read, it cannot be read, or the attempt must stop."""
        self._attempt.check_process()
        self.when_loaded(lambda: None)
        store, attempt = self.store, self._attempt
        await runner.wait(attempt.changes, lambda: store.is_loaded or store.error or attempt.is_interrupted)

    async def prepare_action(self, key: str, runner: Runner, record: Callable[[str], None]) -> None:
        """Before `Task.once`, store the failures that have led to it, so that no later attempt forgets them."""
        note_step(key)
        self._note_progress()
        await self.await_loaded(runner)  # the history may have a warning
        is_outermost = not (self.current_key or self._is_thread(runner)) and self.store.is_loaded
        place = str(self.places.current) if is_outermost and not self.turns.count_open() else ""
        is_new = key not in self.history.actions and not self.is_cleanup
        self.checks.asked.add(key)
        stored = await self._find_displaced(place, runner) if place and is_new else None
        is_checked = is_outermost and is_new and not IN_HANDLER.get()
        repeats_step = is_checked and await self._compare_edit(key, "once", runner)
        with self._attempt.changes:
            if is_new:  # a `finally` block during a suspension must not record an action that never starts
                self._attempt.check()
            self.edits.note_asked(key, is_once=True)
            if is_checked:
                self.edits.check(key, "once", repeats_step)
                self._check_stopped()
            if self.store.is_loaded:
                record(place)
            if stored is not None:
                self.places.check_new_step(key, stored)
                self._check_stopped()
            if is_outermost:
                self.places.note_outcome(((key, 0),), "", is_failure=False, is_new=is_new)
            if self.history.has_unfollowed_failure(self._failures) and not self.is_cleanup:
                self.store.add(Entry(events.ACTED, (*self.current_key, (key, 0)), self._list_handled()))
        await runner.wait(self._attempt.changes, lambda: self.store.flush() or self._attempt.is_stopping)

    async def run(self, name: str, runner: Runner, work: Work) -> Answer:
        """Return the stored step `name` or raise its failure, when it is that outcome's turn."""
        self._attempt.check_running()
        if self.is_closed and not IN_HANDLER.get():
            raise Interrupted
        note_step(name)
        self._note_progress()
        key, handling = self.current_key, self._list_handled()
        with self._attempt.changes:
            own = (*key, (name, self._uses[key, name]))
            turn = Turn(own, runner, blocks_loop(runner), partial(self._is_around, own))
            self._uses[key, name] += 1
            turn.after, turn.failures = self.checks.last, len(self._failures)
            if work.is_strict and not (key or self._is_in_thread(turn)):  # threads start in any order
                turn.place = str(self.places.current)
        with setting(_SCOPE, _Scope(self, turn.key, handling)):
            if self.is_closed:
                work.check(stored := await work.look_up() or await work.perform())
                return stored
            return await self._take_turn(turn, work, handling)

    async def park(self, runner: Runner) -> NoReturn:
        """Wait until the attempt is stopped, instead of starting new work."""
        self.parked.append(key := self.current_key)
        try:
            while True:
                await self._attempt.wait(Signal(), runner)
        finally:
            self.parked.remove(key)

    def _list_handled(self) -> list[str]:
        """Return the steps in whose `except` blocks the current code is running."""
        outer = _SCOPE.get()
        return [*(outer.handling if outer and self.current_key else ()), *self.causes.being_handled()]

    async def _take_turn(self, turn: Turn, work: Work, handling: list[str]) -> Answer:
        with self._attempt.changes:
            # A thread does not inherit the context, which names the enclosing step.
            turn.may_be_nested = self._is_in_thread(turn) and len(turn.key) == 1 and self.turns.count_open() > 0
            self.turns.open(turn)
        try:
            self.when_loaded(lambda: self._attach(turn, work))
            await self.turns.await_store(turn, lambda: self._when_loaded is None)
            start = None
            if work.is_once:
                start = Entry(events.STARTED, turn.key, handling, after=self.checks.last, arguments=work.arguments)
                start.may_be_nested, start.began_before = turn.may_be_nested, self._find_overlap(turn)
            caught = turn.recorded.cancellations if turn.recorded else 0
            while True:
                try:
                    await self._replay_failure(turn, work, start)
                    return await self._obtain(turn, work, start, handling)
                except BaseException as error:  # the step's function would have caught this cancellation
                    if (caught := caught - 1) < 0 or self._attempt.is_stopping or not is_cancellation(error):
                        raise
        except BaseException as error:
            self._failures.append(turn.key)
            if turn.place:
                self.places.note_outcome(turn.key, "", is_failure=True, is_new=turn.is_new)
            if not self._attempt.is_stopping and any(map(is_cancellation, unwrap_group(error))):
                self._record_cancellation(turn, work, error)
            raise
        finally:
            with self._attempt.changes:
                self.turns.close(turn)
                self.checks.note_end(turn.key)
                self.outcomes += len(turn.key) == 1
                self.on_outcome(turn.key)

    def _find_overlap(self, turn: Turn) -> str:
        """Return the first other step that failed while this one was running, for `Entry.began_before`."""
        return next((key[-1][0] for key in self._failures[turn.failures :] if key[: len(turn.key)] != turn.key), "")

    def _is_in_thread(self, turn: Turn) -> bool:
        return not turn.cannot_wait and turn.runner.blocks and threading.get_ident() != self.function_thread

    def _is_thread(self, runner: Runner) -> bool:
        return runner.blocks and not blocks_loop(runner) and threading.get_ident() != self.function_thread

    def may_number(self, runner: Runner) -> bool:
        """Return True if every attempt counts the steps of the current code in the same way."""
        return not (self.current_key or self._is_thread(runner) or self._has_state or self.uses_saved_state)

    def _attach(self, turn: Turn, work: Work) -> None:
        self.checks.note_asked(turn.key, work.group)
        self.edits.note_asked(turn.name, is_once=work.is_once)
        work.on_start(turn.key)
        turn.may_be_inserted = work.is_ordinary and (self.store.is_edited or not work.is_strict)
        self.turns.attach(turn)

    async def _replay_failure(self, turn: Turn, work: Work, start: Entry | None) -> None:
        """Raise the exception that this use of the step has raised before, if there is one."""
        kept = self.history.kept_failure(turn.key)
        inserted = self.history.ordered.get((turn.key, False)) if turn.is_inserted else None
        if (failure := turn.recorded or inserted or (kept and kept[1])) is None or not failure.is_failure:
            return
        self._kept += [turn.name] if kept and failure.kind == events.ERROR else []
        self._add_start(start, is_derivable=True)
        if failure.kind == events.CANCELLED:
            work.restore_traces(failure.traces or {})
            await self.turns.await_cancellation(turn, failure.seconds)
            return
        from zenmesh.agent.replay.stored_errors import find_missing_class, has_cut_text, raise_again, rebuild_error

        await self.turns.deliver(turn, replace(failure, key=turn.key))
        work.restore_traces(failure.traces or {})
        error = rebuild_error(failure.error or {}, turn.name, self._attempt.abort)
        if missing := find_missing_class(failure.error or {}):
            self._warn_of_outcome(
                turn, f"raised {missing}, which is not imported, so the replay raises its base class"
            )
        if has_cut_text(error, failure.error or {}) or (failure.traces or {}).get("is_cut"):
            self._warn_of_outcome(turn, "failed with too much data to store. Catch the exception inside the step")
        self.causes.note(error, [*failure.raised, turn.name])
        raise_again(error)

    async def _obtain(self, turn: Turn, work: Work, start: Entry | None, handling: list[str]) -> Answer:
        """Return the step's stored result, or perform the step."""
        index, outside, cancellations = None, sys.exc_info()[1], count_cancellations()
        recorded_place = ""
        try:
            if (stored := await work.look_up()) is not None:
                index = stored.get("index", 0)
                self._note_found(turn, start)
                recorded_place = stored.get("place") or self.history.places.get(turn.name, "")
            else:
                await self._begin(turn, work, start, handling)
                stored = await work.perform()
            work.check(stored)
        except Exception as error:
            attempt = self._attempt
            if (
                attempt.is_out_of_quota
            ):  # the error may be the gateway's refusal, so even an action ends as in a crash
                attempt.check()
            # While a task is stopping, an exception may be a consequence of that. An action cannot be repeated.
            if not attempt.is_stopping or (work.is_once and not (attempt.is_unwinding or attempt.has_ended)):
                entry = self._describe_error(turn, work, error, outside)
                entry.cancellations = count_cancellations() - cancellations
                await self._deliver(turn, entry, index)
            raise
        entry = Entry(events.OK, turn.key, paths=work.paths, cancellations=count_cancellations() - cancellations)
        entry.is_answer, entry.is_lenient = work.is_question, not work.is_strict
        entry.is_sleep = work.is_sleep
        if self._failures:  # for `retry_rules.py`
            entry.causes, entry.after, entry.began_before = handling, turn.after, self._find_overlap(turn)
        await self._deliver(turn, entry, index)
        with self._attempt.changes:
            if turn.place:
                self.places.check_found(turn.name, recorded_place, is_numbered=work.is_numbered)
                self.places.note_outcome(turn.key, recorded_place, is_failure=False, is_new=turn.is_new)
            if work.answer:
                self.checks.check_answer(turn.key, work.answer)
            elif work.is_strict:
                self.checks.note_result(turn.key, may_be_nested=turn.may_be_nested)
            self._check_stopped()
        return stored

    async def _deliver(self, turn: Turn, outcome: Entry, index: int | None) -> None:
        if turn.recorded is not None and turn.recorded.kind == events.UNSTORED != outcome.kind:
            problem = "first raised an error that is not stored, such as UnknownOutcome, and now has another outcome"
            self._warn_of_outcome(turn, f"{problem}. Let such errors fail the task")
        await self.turns.deliver(turn, outcome, index)

    def _warn_of_outcome(self, turn: Turn, problem: str) -> None:
        self.stop(Coded(Code.OUTCOME_CHANGED, f"step {turn.name!r} {problem}"))

    def _check_stopped(self) -> None:
        if self.warnings.has_stopped:
            self._attempt.check()

    def _note_found(self, turn: Turn, start: Entry | None) -> None:
        with self._attempt.changes:
            self.checks.note_skipped(self.turns.drop_inside(turn))
            self._add_start(start, is_derivable=True)

    async def _begin(self, turn: Turn, work: Work, start: Entry | None, handling: list[str]) -> None:
        """Wait until a step may start. A call or a once-only step is first recorded as started."""
        await self.turns.hold(turn)
        checks, is_new = self.checks, turn.name not in self.history.started
        if self.is_cleanup and (start is None or is_new):  # otherwise, it only finds out what has happened
            await self.park(turn.runner)
        if work.group or start is not None:
            find = partial(checks.find_replaced, turn.key, work.group)
            await self._await_other_branches(
                turn.runner, lambda: find() or checks.find_other_action(turn.key, work.group)
            )
        is_known = turn.recorded or self.history.has_started(turn.key)
        stored = await self._find_displaced(turn.place, turn.runner) if turn.place and not is_known else None
        kind = _name_kind(work) if len(turn.key) == 1 and not self._is_in_thread(turn) else ""
        repeats_step = bool(kind) and await self._compare_edit(turn.name, kind, turn.runner)
        with self._attempt.changes:
            turn.is_new = self._has_new_work = True
            if turn.place:
                is_alone = self.turns.count_open() == 1
                work.place = turn.place if is_alone else str(Place.parse(turn.place)._replace(after=""))
            checks.check_rerun(turn.key)
            if start is not None and is_new:
                checks.check_actions()
                checks.check_new_action(turn.name)
            if (work.group or start is not None) and not self._is_in_thread(turn):  # threads start in any order
                checks.check_other_action(turn.key, work.group)
            if kind:
                self.edits.check(turn.name, kind, repeats_step)
            if stored is not None and not (work.group and checks.find_replaced(turn.key, work.group)):
                self.places.check_new_step(turn.name, stored, advises_leniency=work.is_ordinary)
            if work.group and not turn.may_be_nested:
                checks.record_call(turn.key, work.group, work.arguments, handling, work.place)
            if work.answer:
                checks.record_wait(turn.key, work.place)
            self._attempt.check()
            if start is not None:
                start.place, start.saved = work.place, Place.parse(work.place).saved
            self._add_start(start, is_derivable=False)
            required = self.store.required
        if start is not None or work.group or work.answer:
            await self.turns.await_store(turn, lambda: self.store.stored >= required)

    async def _compare_edit(self, name: str, kind: str, runner: Runner) -> bool:
        """Prepare `Edits.check`, and return its `repeats_step`."""
        if self.store.is_edited:
            await self._await_other_branches(runner, lambda: self.edits.list_skipped(name, kind))
        return kind.startswith("once") and await self.edits.finds_step(name, self._requests, runner)

    async def _find_displaced(self, place: str, runner: Runner) -> list[str]:
        """Return the stored steps at the place of a new one, once the function has had the time to ask for them."""
        places = self.places
        stored = await places.find_stored(Place.parse(place), self._requests, runner)
        await self._await_other_branches(
            runner, lambda: places.find_missed_question() or places.find_displaced(stored)
        )
        return stored

    async def _await_other_branches(self, runner: Runner, find_missing: Callable[[], object]) -> None:
        """Before a step is reported as skipped, give another coroutine the time to ask for it."""
        while self._polls_left > 0 and not runner.blocks:
            with self._attempt.changes:
                if not find_missing():
                    return
            self.polling += 1
            try:
                await self._attempt.wait(Signal(), runner, _POLL_S)
            finally:
                self.polling -= 1
            self._polls_left -= 1

    def give_up(self) -> None:
        """Stop waiting for the function to ask for a recorded step or call. Requires the lock."""
        if not self.turns.give_up() and self.polling:
            self._polls_left = 0

    def _add_start(self, start: Entry | None, *, is_derivable: bool) -> None:
        with self._attempt.changes:
            if start is not None and (start.key, True) not in self.history.ordered:
                self.store.add(start, is_derivable=is_derivable)

    def _describe_error(self, turn: Turn, work: Work, error: Exception, outside: BaseException | None) -> Entry:
        if not all(map(is_storable, unwrap_group(error))):
            self.causes.note(error, [*self.causes.of(error, outside).certain, turn.name])
            return Entry(events.UNSTORED, turn.key, is_exact=True)
        from zenmesh.agent.replay.redaction import redact_error
        from zenmesh.agent.replay.stored_errors import describe_error

        redact_error(error, outside)
        with self._attempt.changes:
            self._has_new_error = True
            entry = self._describe_end(events.ERROR, turn.key, error, outside)
        self.causes.note(error, [*entry.raised, turn.name])
        return replace(entry, error=describe_error(error, outside), traces=work.describe_traces())

    def _describe_end(self, kind: str, key: Key, error: BaseException, outside: BaseException | None) -> Entry:
        """Return the entry for the exception of a step or of the function."""
        likely, certain = self.causes.of(error, outside)
        entry = Entry(kind, key, likely, raised=certain, is_exact=True)
        if self.history.has_entries_in(key):
            entry.context, entry.is_batch = self.causes.context_of(error, outside), is_group(error)
            entry.is_strict = entry.is_cautious = entry.keeps_answered = True
            if kind == events.FAILED and any(
                isinstance(one, Failed) and not one.retry for one in unwrap_group(error)
            ):
                entry.is_final, entry.raised, entry.context = True, [], []  # it may follow a rollback
            if not self._has_state:
                entry.unreached = sorted(set(self.history.followers.values()) - self.checks.asked)
            if self.history.differs_from_earlier_rules(entry):
                self.store.exclude_previous_release()
        return entry

    def _record_cancellation(self, turn: Turn, work: Work, error: BaseException) -> None:
        self.causes.note(error, [turn.name])
        self.checks.note_cancelled(turn.key)
        if turn.recorded is None or turn.recorded.kind != events.CANCELLED:
            seconds = round(time.monotonic() - turn.began, 3)
            entry = Entry(events.CANCELLED, turn.key, traces=work.describe_traces(), seconds=seconds, is_exact=True)
            self.when_loaded(lambda: self.store.add(entry))

    # the whole attempt

    def _on_store_changed(self) -> None:
        if self.store.is_loaded and (callbacks := self._when_loaded) is not None:
            self._begin_replay()
            self._when_loaded = None
            self.warnings.repeat_earlier()
            for callback in callbacks:
                callback()
        self.turns.on_store_changed()

    def _begin_replay(self) -> None:
        if self.store.was_cancelled and not self.is_cleanup:
            self.store.is_read_only = True  # the history belongs to the task that runs the handlers
            self._attempt.abort(Failed(_WAS_CANCELLED, retry=False))
        elif self._has_state:
            self.store.add(Entry(events.RESUMED, is_cautious=True, is_exact=True), is_derivable=True)
        # A cleanup runs no step's function.
        self.turns.begin([one for one in self.history.ordered.values() if not (self.is_cleanup and one.key[1:])])
        self.checks.begin(has_state=self._has_state, is_cleanup=self.is_cleanup)
        self.edits.begin()
        if self.checks.expects_actions:  # giving up on a slow branch would fail the task
            self.turns.patience_s *= _ACTION_PATIENCE

    def note_save(self) -> None:
        """Record a call of `Task.save`, whose state may make a later attempt skip the failures so far."""
        self._note_progress()
        with self._attempt.changes:
            if self.history.has_unsaved_failure:
                self.store.add(Entry(events.SAVED))

    def note_saved_value(self, text: str) -> None:
        """Record the JSON value that the function has saved, or has read from `Task.saved`."""
        import hashlib

        digest = hashlib.sha256(text.encode()).hexdigest()[:16]
        with self._attempt.changes:
            self.uses_saved_state = True
            self.checks.note_saved(digest)
            self.places.note_saved(digest)

    def check_result(self) -> None:
        """Check the path of a function that has returned."""
        with self._attempt.changes:
            if not self.is_cleanup:
                self.checks.check_result()

    def is_stored(self) -> bool:
        """Return True if the borrower has all that a later attempt needs, and the warnings. Requires the lock."""
        return self.store.flush() and not self.warnings.unconfirmed

    def record_end(self, error: BaseException) -> None:
        """Record why the function has no result, which decides what a retry runs again."""
        attempt, leaves = self._attempt, unwrap_group(error)
        with attempt.changes:
            if self.is_cleanup or not (self.store.is_loaded and self.store.has_pages):
                return
            # A framework may have replaced `Interrupted` with an exception of its own.
            was_interrupted = attempt.is_unwinding or any(isinstance(one, Interrupted) for one in leaves)
            if self.warnings.has_stopped:
                self.store.note(Entry(events.DIVERGED))  # without the derivable entries of the wrong path
            elif not attempt.is_dismissed or (attempt.is_failed_by_node and not was_interrupted):
                self.store.add(entry := self._describe_end(events.FAILED, (), error, None))
                self._explain_kept_failure(entry)
            elif attempt.is_failed_by_node and self._has_new_error:
                # A lender stops a task whose model is failing, and that error must not end the retry.
                self.store.add(Entry(events.STOPPED, is_exact=True))

    def _explain_kept_failure(self, end: Entry) -> None:
        """Say why a retry has failed again without running a failed step."""
        raised = [name for name in self._kept if name in end.raised]
        if end.is_final or end.is_batch or end.unreached:
            return
        if not (raised or (self._kept and not (self._has_new_work or end.raised))):
            return
        text = (
            f"the retry has replayed the failure of step {(raised or self._kept)[-1]!r}, because the function had"
            " continued after it. A retry runs a step again once the function has raised its error. For a batch,"
            ' write `raise ExceptionGroup("...", errors)`'
        )
        self.warnings.foresee(Coded(Code.FAILURE_RETRIED, text))

    def refuse_outcome(self, warning: Coded, remedy: Remedy | None = None) -> None:
        """Stop the task, whatever its `on_warning`, because a stored outcome belongs to other input."""
        self.warnings.issue(warning, remedy=remedy, always_stops=True)
        self._check_stopped()

    def warn(self, warning: str, *, is_lasting: bool = False, remedy: Remedy | None = None) -> None:
        """Add a warning to the task. See `Warnings.issue`."""
        self.warnings.issue(
            Coded(code_in(warning) or Code.OUTCOME_CHANGED, warning), is_lasting=is_lasting, remedy=remedy
        )

    def stop(self, warning: str, *, is_lasting: bool = False, remedy: Remedy | None = None) -> None:
        """Like `warn`, but raise `Interrupted` if the warning has stopped the attempt."""
        self.warn(warning, is_lasting=is_lasting, remedy=remedy)
        self._check_stopped()
