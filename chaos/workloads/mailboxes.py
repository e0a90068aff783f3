"""A simulated worker that calls `task.receive` in a loop, until a named sleep ends."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

import msgspec

from chaos.scenarios.actions import Send
from chaos.workloads.inputs import action_in
from lending.protocol.effects.agent_io import AnswerStep, RunTask, StepAsked, StepQuestion, StepResult
from zenmesh.agent_contract import TIMER, message_step, receipt_step

NAME = "event"  # of the messages
_TIMER = f"{TIMER}listening"
_CALLS = 1 << 40  # above the call numbers of all other steps
_POSITIONS = 1 << 10


def position_in(answer: AnswerStep) -> int | None:
    """Return the position of the message that a `Receiver` has looked up, or None for any other answer."""
    return answer.call % _POSITIONS if answer.call >= 2 * _CALLS else None


def is_for_receiver(answer: AnswerStep) -> bool:
    return answer.call >= _CALLS


@dataclass(slots=True)
class Receiver:
    """Has the interface of `Questioner`. Each lookup asks for the timer, and then for the next message."""

    run: str
    listens_ms: int
    tell: Callable[[msgspec.Struct], None]
    lookups: int = 0  # since the last message
    has_outcome: bool = False
    _position: int = 0
    _requests: int = 0
    _is_due: bool = False

    @staticmethod
    def of(order: RunTask, tell: Callable[[msgspec.Struct], None]) -> Receiver | None:
        """Return a `Receiver` if the run's input is a `send` action."""
        send = action_in(order.input, Send)
        return Receiver(order.run, send.listens_ms, tell) if send else None

    @property
    def awaited(self) -> tuple[str, ...]:
        return _TIMER, message_step(NAME, self._position)

    @property
    def _message_call(self) -> int:
        return 2 * _CALLS + self._requests * _POSITIONS + self._position

    def look_up(self) -> None:
        self.lookups += 1
        self._requests += 2
        timer = StepQuestion("sleep", timeout_ms=max(1, self.listens_ms))
        self.tell(StepAsked(run=self.run, call=_CALLS + self._requests, name=_TIMER, question=timer))

    def take(self, answer: AnswerStep) -> bool:
        """Handle the node's answer. Return False unless it ends the latest lookup."""
        if answer.call == _CALLS + self._requests:
            self._is_due = answer.result is not None or bool(answer.error)
            self.tell(
                StepAsked(run=self.run, call=self._message_call, name=self.awaited[1], question=StepQuestion(NAME))
            )
        if self.has_outcome or answer.call != self._message_call:
            return False
        if answer.result is None:
            self.has_outcome = self._is_due or bool(answer.error)
        else:
            name = receipt_step(NAME, self._position)
            self.tell(StepAsked(run=self.run, call=_CALLS + self._requests + 1, name=name, result=StepResult(b"0")))
            self._position, self.lookups = self._position + 1, 0
        return True
