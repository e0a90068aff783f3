"""A simulated chat: a user who sends messages to a session, and a worker that appends its task to the state."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

import msgspec

from chaos.scenarios.actions import Chat
from lending.protocol.effects.agent_io import AnswerEffect, AnswerStep, RunTask, StepAsked, StepResult
from lending.protocol.messages.step_messages import state_digest
from wire.time import MILLISECOND
from zenmesh.agent_contract import SESSION_STATE


def tasks_in(state: bytes) -> list[str]:
    """Return the task IDs in a session's state, oldest first. A Byzantine lender may have stored any JSON."""
    with suppress(msgspec.DecodeError):
        return msgspec.json.decode(state, type=list[str] | None) or []
    return ["invalid"]


@dataclass(slots=True)
class Chatter:
    """Has the interface of `Stepper`. It sends its state before it works, so that faults come before the result."""

    order: RunTask
    chat: Chat
    tell: Callable[[msgspec.Struct], None]
    after: Callable[[int, Callable[[], None]], None]
    finish: Callable[[], None]
    digest: bytes = b""  # of the state that it has sent
    _call: int = 0

    def begin(self) -> None:
        self.digest = b""
        self._send(None)

    def take(self, answer: AnswerStep) -> None:
        if answer.call != self._call:
            return
        if self.digest or answer.result is None:
            self.after(self.chat.takes_ms * MILLISECOND, self.finish)
            return
        state = msgspec.json.encode([*tasks_in(answer.result.value), self.order.task])
        self.digest = state_digest(state)
        self._send(StepResult(state))

    def take_effect(self, answer: AnswerEffect) -> None:
        """It requests no effects."""

    def _send(self, result: StepResult | None) -> None:
        self._call += 1
        self.tell(StepAsked(run=self.order.run, call=self._call, name=SESSION_STATE, result=result))
