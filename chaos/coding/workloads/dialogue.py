"""How a simulated coding agent handles questions and steering messages.

Like the real adapter, the simulated agent records each steering message only once.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

import msgspec

from chaos.coding.workloads.output import Lines, Work
from lending.protocol.common.task_events import Answered, Event, Field, Option, Plan, Question, Said, encode
from lending.protocol.effects.agent_io import RunOutput, RunTask, SteeringMessage, TellRun

HEARD = "heard"  # the prefix of a steering message's line in a history; its ID and text follow


def heard_in(history: Lines) -> list[tuple[str, str]]:
    """Return the ID and text of each steering message and each plain-text prompt in a history."""
    parts = (line.split(" ", 2) for line in history if line.startswith(f"{HEARD} "))
    return [(id_, text) for _, id_, text in parts]


def question_of(run: str) -> str:
    """Return the ID of the question that a run may ask.

    The ID is deliberately predictable, so that hostile members can try to forge an answer.
    """
    return "q" + run.partition("@")[0][-8:]


@dataclass(slots=True)
class Listener:
    """Tracks the user messages that one run has received, and the run's unanswered question, if any."""

    order: RunTask
    tell: Callable[[msgspec.Struct], None]
    delivered: list[TellRun] = field(default_factory=list)
    question: str = ""  # the id of the open question
    _unheard: list[SteeringMessage] = field(init=False)
    _attended: bool = field(init=False)

    def __post_init__(self) -> None:
        prompt = (
            [SteeringMessage(self.order.task, self.order.input.decode(errors="replace"))] if self.order.raw else []
        )
        self._unheard, self._attended = [*prompt, *self.order.words], self.order.attended

    def take(self, order: TellRun, work: Work | None) -> bool:
        """Handle a `TellRun` order, which the node uses to forward the user's input to the agent.

        Return True if the agent was waiting for an answer and can now continue. That happens when the user answers
        the question or detaches from the conversation.
        """
        self.delivered.append(order)
        self._unheard += [order.words] if order.words else []
        self._attended = self._attended if order.attended is None else order.attended
        reply = order.reply if order.reply and order.reply.id == self.question else None
        if work is None or not self.question or (self._attended and reply is None):
            return False
        self._show(Answered(id=self.question, approved=reply.approve if reply else None))
        self.question = ""
        if reply is not None:
            self._hear(SteeringMessage(reply.id, reply.text), work)
        return True

    def listen(self, work: Work) -> None:
        """Update the run's history with any user messages that have arrived since the last call."""
        unheard, self._unheard = self._unheard, []
        for words in unheard:
            self._hear(words, work)

    def ask(self) -> bool:
        """Ask the user a question, or present a plan for approval.

        Return False if no user is available to respond.
        """
        if self._attended:
            id_ = self.question = question_of(self.order.run)
            colour = Field(name="colour", text="Colour?", options=(Option(label="red"),))
            self._show(Plan(id=id_, text="Paint") if self.order.plan else Question(id=id_, text="", fields=(colour,)))
        return self._attended

    def _hear(self, words: SteeringMessage, work: Work) -> None:
        if words.id not in dict(heard_in(work.history)):
            work.add(f"{HEARD} {words.id} {' '.join(words.text.split())}")
        if words.id != self.order.task:
            self._show(Said(id=words.id, text=words.text))

    def _show(self, event: Event) -> None:
        self.tell(RunOutput(run=self.order.run, lines=(encode(event),)))
