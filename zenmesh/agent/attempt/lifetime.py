"""Tracks whether an attempt must stop, for example after a cancellation, and interrupts its function."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Protocol

from zenmesh.agent.common.waiting import SETTLE_TURNS, Changes, Runner, Signal
from zenmesh.agent.errors import Failed, Interrupted, exit_as_failure, unstored


class TaskConnection(Protocol):
    """The part of the connection to the node that a task uses."""

    changes: Changes

    def send(self, op: str, **members: object) -> None: ...


class Attempt:
    """The state that a task's steps, questions and once-only actions share. `changes` guards it."""

    def __init__(self, node: TaskConnection, task_id: str) -> None:
        self.node = node
        self.task_id = task_id
        self.changes = node.changes
        self.pid = os.getpid()
        self.is_interrupted = False
        self.is_dismissed = False  # the node has asked for the interruption
        self.is_cancelled = False  # with `cancel` instead of `drain`, which in a shared process can be a move
        self.is_failed_by_node = False  # the node has stopped it as a failure, so the next attempt is a retry
        self.is_out_of_quota = False  # the node has stopped it until the model accepts its requests again
        self.is_unwinding = False  # `Interrupted` was raised, or the function's `await` was cancelled
        self.has_ended = False  # the function has returned or raised
        self.failure: BaseException | None = None  # replaces the function's outcome
        self.granted: set[str] = set()  # the keys of the actions that only this attempt may run now
        self.on_interrupt: Callable[[], object] | None = None  # cancels an async function; any thread may call it
        self.on_stop: list[Callable[[], None]] = []
        self._shields = 0
        self._spare_turns = 0  # of the event loop, before an async function is cancelled
        self._signals: set[Signal] = set()
        self._stopped = Changes()  # unlike `changes`, it wakes its waiters only when the attempt stops

    @property
    def is_stopping(self) -> bool:
        return self.is_interrupted or self.has_ended

    def send(self, op: str, **members: object) -> None:
        """Send a message that names this task."""
        self.node.send(op, task=self.task_id, **members)

    def check(self) -> None:
        """Raise `Interrupted` if the task must stop."""
        if self.is_interrupted:
            self.is_unwinding = True
            raise Interrupted

    def check_running(self) -> None:
        """Like `check`, but also raise in a thread or coroutine that has outlived the function."""
        if self.is_interrupted or self.has_ended or os.getpid() != self.pid:
            self.check_process()
            self.check()
            raise Interrupted

    def check_process(self) -> None:
        """Raise `Failed` in a forked child, which would wait forever, since its parent reads the node's replies."""
        if os.getpid() != self.pid:
            rule = "a forked child cannot use its task's steps, calls or questions"
            raise unstored(Failed(f"{rule}: start the child inside a step, and return its result", retry=False))

    async def wait(self, signal: Signal, runner: Runner, seconds: float | None = None) -> bool:
        """Wait for `signal`, and return False after `seconds`. Raises `Interrupted` if the attempt stops."""
        self._signals.add(signal)
        try:
            self.check_running()
            was_set = await signal.wait(runner, seconds)
        finally:
            self._signals.discard(signal)
        self.check_running()
        return was_set

    async def pause(self, runner: Runner, seconds: float) -> None:
        """Wait for `seconds`, or until the attempt is interrupted."""
        await runner.wait(self._stopped, lambda: self.is_interrupted, seconds)

    def dismiss(self, *, is_cancelled: bool = False, is_failure: bool = False) -> None:
        """Interrupt the function because the node has told it to stop."""
        with self.changes:
            self.is_dismissed = True
            self.is_cancelled |= is_cancelled
            self.is_failed_by_node |= is_failure
            self.interrupt()

    def interrupt(self) -> None:
        with self.changes:
            self.is_interrupted = True
            self.cancel_soon()
            self._stop()

    def abort(self, error: BaseException) -> None:
        """Interrupt the function and fail the task with `error`, unless it is already being stopped."""
        with self.changes:
            if not self.is_interrupted:
                self.failure = exit_as_failure(error)
                self.interrupt()

    def continue_after_interruption(self) -> None:
        """Let new code run after the function has unwound, unless the node has told the attempt to stop."""
        with self.changes:
            self.is_interrupted = self.is_dismissed
            self.is_unwinding, self.on_interrupt, self.failure = False, None, None

    def end(self) -> None:
        """Mark the attempt as ended, so that no new step or once-only action can start.

        Actions that have already started (`granted`) may still be running. The caller must wait for them before it
        reports the task's outcome to the node, because that report ends the task's permission to run them.
        """
        with self.changes:
            self.has_ended = True
            self._stop()

    @contextmanager
    def shielded(self) -> Iterator[None]:
        """Delay the cancellation of an async function until the block has ended."""
        with self.changes:
            self._shields += 1
        try:
            yield
        finally:
            with self.changes:
                self._shields -= 1
                self.cancel_soon()

    def postpone_cancellation(self) -> None:
        """Let a result reach the function, even through `gather` or a task group, before it is cancelled."""
        with self.changes:
            self.is_unwinding, self._spare_turns = False, SETTLE_TURNS

    def cancel_soon(self) -> None:
        if self.is_interrupted and self.on_interrupt is not None:
            self.on_interrupt()

    def cancel(self, cancel: Callable[[], object]) -> None:
        """Cancel the agent's async function, unless it is running a once-only action or was already cancelled.

        A second cancellation would interrupt the function's `finally` blocks.
        """
        with self.changes:
            if not self.is_interrupted or self.granted or self._shields or self.is_unwinding or self.has_ended:
                return
            if self._spare_turns:
                self._spare_turns -= 1
                self.cancel_soon()
            else:
                self.is_unwinding = True
                cancel()

    def _stop(self) -> None:
        for callback in self.on_stop:
            callback()
        for signal in list(self._signals):
            signal.set()
        self._stopped.notify()
