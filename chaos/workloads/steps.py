"""A simulated agent that works in durable steps, as with `task.step`.

Every computation yields a different value, so a step that is stored twice is detectable. The last step is once-only.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

import msgspec

from chaos.scenarios.actions import Workflow
from lending.protocol.effects.agent_io import (
    AnswerEffect,
    AnswerStep,
    Before,
    EffectAsked,
    RunTask,
    StepAsked,
    StepResult,
)
from wire.time import MILLISECOND, SECOND

_POLL = SECOND
_TIMEOUT_MS = 2_000  # of the once-only step; without one, a retry could wait for longer than the scenario lasts


@dataclass(slots=True)
class Stepper:
    """Looks up each step of a `Workflow`, and computes and stores those that are missing."""

    order: RunTask
    workflow: Workflow
    tell: Callable[[msgspec.Struct], None]
    after: Callable[[int, Callable[[], None]], None]  # schedules a call, unless the agent's process ends first
    compute: Callable[[], bytes]
    finish: Callable[[], None]
    _number: int = 0  # of the current step
    _call: int = 0  # the number of the last request
    _is_storing: bool = False

    def begin(self) -> None:
        """Run the workflow from the top, as a new process does."""
        self._number = 0
        self._send()

    def take(self, answer: AnswerStep) -> None:
        if answer.call != self._call:
            return
        if answer.result is not None or self._is_storing:
            self._number += 1
            self._send()
        elif self._is_once:
            self._request_effect()
        else:
            self.after(self.workflow.step_ms * MILLISECOND, partial(self._send, store=True))

    def take_effect(self, answer: AnswerEffect) -> None:
        if not self._is_once:  # an earlier process requested it
            return
        if answer.before == Before.RUNNING:
            self.after(_POLL, self._request_effect)
        else:
            self._send(store=answer.before != Before.DONE)

    @property
    def _is_once(self) -> bool:
        return self._number == self.workflow.steps - 1

    def _request_effect(self) -> None:
        self.tell(EffectAsked(run=self.order.run, key=f"step {self._number}", timeout_ms=_TIMEOUT_MS, polls=True))

    def _send(self, *, store: bool = False) -> None:
        self._call, self._is_storing = self._call + 1, store
        if self._number >= self.workflow.steps:
            self.finish()
            return
        name, result = f"step {self._number}", StepResult(self.compute()) if store else None
        self.tell(StepAsked(run=self.order.run, call=self._call, name=name, once=self._is_once, result=result))
