"""`Task.on_cancel`: handlers that undo a task's steps after it has been cancelled.

A suspended task has no process, so handlers never run in the attempt that registered them. Instead, the borrower
starts a *cleanup task* with the same key. It replays the function without starting anything new, which registers the
handlers again. The function is then interrupted, and the handlers run as steps.
"""

from __future__ import annotations

import threading
from collections.abc import Callable

from zenmesh.agent.common.variables import setting
from zenmesh.agent.common.waiting import Runner
from zenmesh.agent.errors import Failed, UnknownOutcome
from zenmesh.agent.replay import events
from zenmesh.agent.replay.replay import IN_HANDLER
from zenmesh.agent.steps.context import TaskContext
from zenmesh.agent.steps.steps import Step, run_step
from zenmesh.agent_contract import HAS_HANDLERS

_POLL_S = 0.05
_QUIET_POLLS = 20  # until a function that has replayed everything and is not using steps is interrupted


class CancelHandler:
    """A handler that `Task.on_cancel` has registered."""

    def __init__(self, withdraw: Callable[[], None]) -> None:
        self._withdraw = withdraw

    def withdraw(self) -> None:
        """Unregister the handler, for example because the reservation has become a purchase. This is idempotent."""
        self._withdraw()


class CancelHandlers:
    """The handlers of one attempt."""

    def __init__(self, context: TaskContext) -> None:
        self._context = context
        self._steps: dict[str, Step | None] = {}  # by name, in order. None: it has been withdrawn
        self._is_watching = False

    def register(self, name: str, function: Callable[..., object], args: tuple[object, ...]) -> CancelHandler:
        context = self._context
        if context.replay.current_key:
            raise ValueError("on_cancel cannot be called inside a step, because a replay does not run the step again")
        with context.attempt.changes:
            if name in self._steps:
                raise ValueError(f"the name {name!r} is already used by an on_cancel handler of this task")
            if not (self._steps or context.replay.is_cleanup):
                context.requests.start("put_step", HAS_HANDLERS, value=None, kind="history")
            self._steps[name] = Step(f"on_cancel: {name}", function, args, keeps_result=False)
            context.replay.when_loaded(lambda: self._record(name, events.REGISTERED))
        return CancelHandler(lambda: self._withdraw(name))

    def _withdraw(self, name: str) -> None:
        with self._context.attempt.changes:
            self._steps[name] = None
            self._context.replay.when_loaded(lambda: self._record(name, events.WITHDRAWN))

    def _record(self, name: str, kind: str) -> None:
        replay = self._context.replay
        is_registered = replay.history.handlers.get(name)
        if is_registered is None or (is_registered and kind == events.WITHDRAWN):
            replay.store.add(events.Entry(kind, ((name, 0),)))

    # in a cleanup task

    def watch(self) -> None:
        """In a cleanup task, arrange for the function to be interrupted once it has registered its handlers."""
        if self._context.replay.is_cleanup and not self._is_watching:
            self._is_watching = True
            self._context.replay.when_loaded(threading.Thread(target=self._interrupt_when_idle, daemon=True).start)

    def _interrupt_when_idle(self) -> None:
        attempt, replay = self._context.attempt, self._context.replay
        quiet_polls, seen = 0, None
        while True:
            attempt.changes.wait(lambda: attempt.is_stopping or replay.is_closed, _POLL_S)
            with attempt.changes:
                if attempt.is_stopping or replay.is_closed:
                    return
                is_busy = replay.is_busy or self._context.once.in_progress
                state = replay.turns.progress, len(self._steps)
                quiet_polls, seen = quiet_polls + 1 if state == seen and not is_busy else 0, state
                if replay.turns.is_replaying:  # the function may be sleeping between two steps
                    is_done = replay.parked and quiet_polls * _POLL_S >= replay.turns.patience_s
                else:
                    is_done = replay.parked or (quiet_polls >= _QUIET_POLLS and not self._missing())
                if is_done and quiet_polls:
                    attempt.interrupt()

    def _missing(self) -> list[str]:
        recorded = self._context.replay.history.handlers
        return [name for name, is_registered in recorded.items() if is_registered and name not in self._steps]

    def close_replay(self) -> None:
        """Call this when the function has ended. From now on, only handlers can use steps."""
        with self._context.attempt.changes:
            self._context.replay.is_closed = True
            self._context.attempt.continue_after_interruption()

    async def run(self, runner: Runner) -> None:
        """Run the handlers, newest first. If one fails, the others still run."""
        attempt, replay, errors = self._context.attempt, self._context.replay, []
        await replay.await_loaded(runner)
        with attempt.changes:
            if replay.warnings.failure is not None and (self._missing() or replay.checks.expects_actions):
                raise replay.warnings.failure  # it is the reason why the function has not reached them
            replay.checks.check_actions()
        attempt.check()
        if replay.store.error:
            raise Failed(replay.store.error)
        with setting(IN_HANDLER, True):
            for name, step in reversed(list(self._steps.items())):
                try:
                    if step is not None and replay.history.handlers.get(name, True):
                        await run_step(self._context, step, runner)
                except Exception as error:
                    errors.append(error)
        if errors:
            raise errors[0]
        if missing := self._missing():
            raise Failed(
                f"the on_cancel handler {missing[0]!r} has not run, because the function did not register it again."
                " Restore the code that leads there, and retry this task",
                retry=False,
            )
        if unknown := self._context.once.unknown:
            raise UnknownOutcome(
                f"the on_cancel handlers have run, but {min(unknown)!r} was in progress when the task was cancelled,"
                " and its outcome is unknown. Check whether it happened, or give it a `happened` callback",
                retry=False,
            )
