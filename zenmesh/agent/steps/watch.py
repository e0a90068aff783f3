"""Waits for the borrower to close a question, a timer or a wait for a message."""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import partial

from zenmesh.agent.attempt.step_requests import Answer
from zenmesh.agent.common.waiting import Runner, Signal
from zenmesh.agent.steps.context import TaskContext


class Watch:
    """Tells one step when to look up its outcome again.

    The borrower answers a `wait_call` for an open question when that closes. If it answers earlier, the question
    is polled.
    """

    def __init__(self, context: TaskContext, runner: Runner) -> None:
        self.signal = Signal()  # ends a wait
        self._context = context
        self._runner = runner
        self._unanswered: set[str] = set()

    async def wait(self, names: Collection[str], next_pause_s: Callable[[], float]) -> None:
        """Return when one of these questions may have closed. Raises `Interrupted` to suspend the task.

        `next_pause_s` returns the time until the next check for a suspension, and until the next poll.
        """
        context = self._context
        for name in names:
            if name not in self._unanswered:
                self._unanswered.add(name)
                context.requests.send("wait_call", name, partial(self._on_answer, name))
        while True:
            await context.suspension.suspend_if_idle(self._runner)
            was_signalled = await context.attempt.wait(self.signal, self._runner, next_pause_s())
            if was_signalled or not self._unanswered.issuperset(names):
                return

    def _on_answer(self, name: str, answer: Answer) -> None:
        self._unanswered.discard(name)
        if answer.get("found"):
            self.signal.set()
