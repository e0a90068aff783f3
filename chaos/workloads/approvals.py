"""A simulated worker that calls `task.ask` before it works."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

import msgspec

from chaos.scenarios.actions import Ask
from chaos.workloads.inputs import action_in
from lending.protocol.effects.agent_io import AnswerStep, RunTask, StepAsked, StepQuestion

NAME = "amount"  # of the question
LOOKUPS = 3  # the worker suspends its task after this many lookups without an answer
_CALLS = 1 << 30  # above the call numbers of the run's other steps


@dataclass(slots=True)
class Questioner:
    """Looks up the answer to one question."""

    run: str
    question: StepQuestion
    tell: Callable[[msgspec.Struct], None]
    lookups: int = 0
    has_outcome: bool = False  # an answer, a timeout or an error
    awaited: tuple[str, ...] = (NAME,)

    @staticmethod
    def of(order: RunTask, tell: Callable[[msgspec.Struct], None]) -> Questioner | None:
        """Return a `Questioner` if the run's input is an `ask` action."""
        if (ask := action_in(order.input, Ask)) is None:
            return None
        return Questioner(order.run, StepQuestion("How much?", b'{"type":"integer"}', ask.timeout_ms), tell)

    def look_up(self) -> None:
        self.lookups += 1
        self.tell(StepAsked(run=self.run, call=_CALLS + self.lookups, name=NAME, question=self.question))

    def take(self, answer: AnswerStep) -> bool:
        """Handle the node's answer. Return False if it is not for the latest lookup."""
        if self.has_outcome or answer.call != _CALLS + self.lookups:
            return False
        self.has_outcome = answer.result is not None or bool(answer.error)
        return True
