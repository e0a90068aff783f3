"""Obtains the borrower's permission for once-only actions, for `Task.once` and for once-only steps."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Any, NoReturn

from zenmesh.agent.attempt.hooks import Hooks
from zenmesh.agent.attempt.lifetime import Attempt
from zenmesh.agent.common.waiting import Runner, Signal
from zenmesh.agent.errors import Interrupted, UnknownOutcome

_POLL_S = 1.0  # the interval between requests while an earlier attempt may still be running an action
_MAX_OPEN = 500  # unanswered requests and results; the node's limit for each is about 1,000


def refuse_generator(key: str, action: object) -> None:
    if inspect.isgeneratorfunction(action) or inspect.isasyncgenfunction(action):
        raise TypeError(f"the action of {key!r} is a generator function, so calling it would not run its code")


def fail_as_unknown(attempt: Attempt, key: str, error: Exception) -> NoReturn:
    """End the attempt, because `happened` has failed. If the function caught that, it might act a second time."""
    from zenmesh.agent.replay.redaction import redact_text

    failure = error
    if not isinstance(error, UnknownOutcome):
        failure = UnknownOutcome(
            f"the once-only action {key!r} may have taken effect, and `happened` raised {type(error).__name__}:"
            f" {redact_text(str(error)[:1000])}. A retry calls `happened` again"
        )
        failure.__cause__ = error
    attempt.abort(failure)
    attempt.check()
    raise AssertionError("unreachable: the attempt is interrupted")


class OnceActions:
    """The once-only actions of one attempt."""

    def __init__(self, attempt: Attempt, hooks: Hooks) -> None:
        self._attempt = attempt
        self._hooks = hooks
        # `attempt.changes` guards the fields below.
        self.in_progress: dict[str, Signal] = {}  # by key; the signal announces the node's answer
        self.unknown: set[str] = set()  # the keys for which `UnknownOutcome` has been raised
        self._answers: dict[str, dict[str, Any] | None] = {}  # by key; None until the node has answered
        self._queued: dict[str, float | None] = {}  # the timeouts of the requests that are not sent yet, by key
        self._open: set[str] = set()  # the keys whose requests are sent, and not answered
        self._unstored: set[str] = set()  # the keys of the steps whose results the borrower has not confirmed
        attempt.on_stop.append(self._wake_all)

    async def run(
        self,
        key: str,
        action: Callable[[], object] | None,
        happened: Callable[[], object] | None,
        limit: float | None,
        runner: Runner,
        report_done: Callable[[], None] | None = None,
        around_action: Callable[[], AbstractContextManager[object]] = nullcontext,
    ) -> bool | None:
        """Return True if this call has run `action`, and False if it had already happened.

        Without an `action`, return None instead of running it. A step reports its result in `report_done`.
        """
        attempt = self._attempt
        if report_done is None and happened is not None:  # a step does this itself, because it has retries
            happened, action = self._check_errors(key, happened, action, runner)
            runner = Runner(runner.blocks)  # it awaits the wrappers, even for a synchronous function
        report_done = report_done or partial(self.report, "done", key)
        await runner.wait(attempt.changes, lambda: self._claim(key))
        try:
            while True:
                self._request(key, limit)
                while not (self._answers[key] or attempt.is_stopping):
                    await self.in_progress[key].wait(runner)
                before = self._take_answer(key)
                if before == "done":
                    return False
                with self._hooks.enforce(limit if key in attempt.granted else None):
                    if before and happened is not None:
                        await self._hooks.before_happened(key, runner)
                        if await runner.resolve(happened()):
                            report_done()
                            return False
                    if not before or (before == "unknown" and happened is not None):
                        if action is None:
                            return None
                        with around_action():
                            await runner.resolve(self._hooks.call_action(key, action))
                        report_done()
                        return True
                if before != "running":
                    self.unknown.add(key)
                    raise UnknownOutcome(_explain_unknown(key, before))
                await attempt.pause(runner, _POLL_S)
        finally:
            self._unclaim(key)

    def _check_errors(
        self, key: str, happened: Callable[[], object], action: Callable[[], object] | None, runner: Runner
    ) -> tuple[Callable[[], object], Callable[[], object] | None]:
        """Wrap the callbacks of `Task.once`, so that no fallback follows an action that may have taken effect."""

        async def ask() -> object:
            try:
                return await runner.resolve(happened())
            except Exception as error:
                fail_as_unknown(self._attempt, key, error)

        async def act() -> None:
            assert action is not None
            try:
                await runner.resolve(action())
            except Exception:  # the reply may have been lost
                if self._attempt.is_stopping or not await ask():
                    raise

        return ask, action and act

    def report(self, op: str, key: str) -> None:
        with self._attempt.changes:
            self._attempt.node.send(op, key=key)
            self.end_action(key)

    def end_action(self, key: str) -> None:
        with self._attempt.changes:
            self._attempt.granted.discard(key)
            self._attempt.cancel_soon()

    def begin_storing(self, key: str) -> None:
        """Hold back requests for `key` until `end_storing`, because they could overtake its queued result."""
        with self._attempt.changes:
            self._unstored.add(key)

    def end_storing(self, key: str) -> None:
        with self._attempt.changes:
            self._unstored.discard(key)
            self._send_queued()

    def on_answer(self, answer: dict[str, Any]) -> None:
        """Handle the node's `effect` message."""
        attempt, key = self._attempt, answer["key"]
        with attempt.changes:
            self._open.discard(key)
            self._send_queued()
            if answer["granted"] or answer.get("before") == "unknown":
                attempt.granted.add(key)
            if key in self.in_progress and not attempt.is_stopping:
                self._answers[key] = answer
                self.in_progress[key].set()
                return
            if key not in self.in_progress:
                self._answers.pop(key, None)
            if key in attempt.granted:
                self.report("release", key)

    def _wake_all(self) -> None:
        for signal in self.in_progress.values():
            signal.set()

    def _claim(self, key: str) -> bool:
        """Mark a call with this key as in progress. Return False if such a call is already in progress."""
        is_free = key not in self.in_progress
        self.in_progress.setdefault(key, Signal())
        return is_free

    def _unclaim(self, key: str) -> None:
        with self._attempt.changes:
            del self.in_progress[key]
            self._queued.pop(key, None)
            if key not in self._open:
                self._answers.pop(key, None)
            if key in self._attempt.granted:
                self.report("release", key)

    def _request(self, key: str, timeout: float | None) -> None:
        """Ask the node for permission to run the once-only action `key`.

        If an earlier call sent this request and was interrupted before it read the response, the request is not sent
        again.
        """
        attempt = self._attempt
        with attempt.changes:
            attempt.check()
            if key not in self._answers and not attempt.has_ended:
                self._queued[key] = None if timeout is None else float(timeout)
                self._send_queued()
            self._answers.setdefault(key, None)

    def _send_queued(self) -> None:
        while len(self._open) + len(self._unstored) < _MAX_OPEN and not self._attempt.is_stopping:
            if (key := next((one for one in self._queued if one not in self._unstored), None)) is None:
                return
            self._open.add(key)
            self._attempt.node.send("effect", key=key, poll=True, timeout_s=self._queued.pop(key))

    def _take_answer(self, key: str) -> str:
        """Consume the node's response to a request to run a once-only action.

        Return the state in which an earlier attempt left the action, or "" if no attempt has started it.
        """
        with self._attempt.changes:
            if (answer := self._answers.pop(key)) is None:
                self._attempt.check()
                raise Interrupted  # the task has ended, and this call is left over from it
        return "" if answer["granted"] else answer.get("before", "unconfirmed")


def _explain_unknown(key: str, before: str) -> str:
    if before == "unknown":
        return (
            f"either an earlier attempt started {key!r}, or the task was restored from a copy that may predate it,"
            " and its outcome is unknown: pass a `happened` callback to check whether it completed"
        )
    return f"an earlier attempt started {key!r}, and its lender has not reported the outcome or that it stopped"
