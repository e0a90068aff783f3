"""Delivers the borrower's steering messages and answers to a coding agent, and limits how long the agent waits.

Nothing here is persisted. The borrower resends all of a task's steering messages, and the agent deduplicates them by
ID.

An agent asks questions only while a client is attached, which the borrower must confirm regularly. A run's time limit
is paused while a question is open. Each lease allows `MAX_WAITING_S` of waiting in total; after that, its agent
decides on its own.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial

from lending.protocol.common.task_events import TALK, Answered, Plan, Question, decode
from lending.protocol.effects.agent_io import SteeringMessage, TellRun
from lending.protocol.lender.roster import Run, run_name
from lending.protocol.messages.task_messages import (
    MAX_ATTACHED,
    MAX_ATTACHMENT,
    MAX_REMARKS,
    MAX_WAITING_S,
    Remark,
    TaskSteer,
)
from lending.protocol.transfers.files import Files
from mesh.protocol.core.context import Context
from mesh.protocol.effects import Instruct
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import SECOND, Instant


@dataclass(slots=True, eq=False)
class _Dialogue:
    run: Run
    remarks: dict[str, Remark]
    delivered: int  # the number delivered to the agent
    fetching: bool = False
    attached_until: Instant = 0
    attended: bool = False  # whether a client can answer, as last sent to the agent
    ends: Instant = 0  # the run's time limit, excluding the current wait
    question: str = ""
    asked: Instant | None = None  # when the clock was paused for a question

    def has_room_for(self, remark: Remark) -> bool:
        attached = sum(len(one.attachments) for one in (*self.remarks.values(), remark))
        return len(self.remarks) < MAX_REMARKS and attached <= (0 if self.run.order.works_on else MAX_ATTACHED)


class Steering:
    """Tracks the dialogue between each running coding agent and its borrower."""

    def __init__(self, context: Context, files: Files) -> None:
        self._context = context
        self._files = files
        self._dialogues: dict[str, _Dialogue] = {}
        files.keep_found("remarks", self._needed)

    def open(self, run: Run, now: Instant) -> None:
        """Start tracking steering messages for a new run of a coding agent.

        Attachments that are already in the run's order are not fetched here: they arrive with the run's other
        directories.
        """
        if run.pool.coding_agent:
            remarks = {remark.id: remark for remark in run.order.remarks}
            until = now + run.order.attached_s * SECOND
            self._dialogues[run.name] = _Dialogue(run, remarks, len(remarks), attached_until=until)

    def start(self, run: Run, duration_s: int, now: Instant) -> tuple[tuple[SteeringMessage, ...], bool]:
        """Return the steering messages that the agent starts with, and whether a client can answer its questions."""
        if (dialogue := self._dialogues.get(run.name)) is None:
            return (), False
        dialogue.ends, dialogue.attended = now + duration_s * SECOND, self._plan_look(dialogue, now)
        return tuple(
            remark.words for remark in list(dialogue.remarks.values())[: dialogue.delivered]
        ), dialogue.attended

    def close(self, run: Run, now: Instant) -> list[Remark]:
        """End a run's dialogue, and return all steering messages that its borrower sent."""
        if (dialogue := self._dialogues.pop(run.name, None)) is None:
            return []
        self._context.timers.cancel(("attended", run.name))
        self._end_wait(dialogue, now)
        return list(dialogue.remarks.values())

    def on_steer(self, peer: PeerId, steer: TaskSteer, now: Instant, out: Outbox) -> None:
        """Forward new steering messages to the agent.

        An answer to a question is forwarded immediately, even if earlier messages are still waiting for their
        attachments.
        """
        if (dialogue := self._dialogues.get(run_name(peer, steer.run))) is None:
            return
        for remark in steer.remarks:
            if remark.id not in dialogue.remarks and dialogue.has_room_for(remark):
                dialogue.remarks[remark.id] = remark
                if remark.reply is not None and dialogue.run.started:
                    out.add(Instruct(order=TellRun(run=dialogue.run.name, reply=remark.reply)))
        dialogue.attached_until = max(dialogue.attached_until, now + steer.attached_s * SECOND)
        if not dialogue.fetching:
            self._tell_words(dialogue, 0, "", now, out)
        self._look(dialogue, now, out)

    def on_output(self, run: Run, lines: Iterable[tuple[str, str]], now: Instant, out: Outbox) -> None:
        """Scan a run's events to track whether its agent waits for an answer."""
        if (dialogue := self._dialogues.get(run.name)) is None:
            return
        before = dialogue.question
        for event in (decode(kind, text) for kind, text in lines if kind in TALK):
            if isinstance(event, Question | Plan):
                dialogue.question = event.id
            elif isinstance(event, Answered) and event.id == dialogue.question:
                dialogue.question = ""
        if dialogue.question != before:
            self._look(dialogue, now, out)

    def _tell_words(self, dialogue: _Dialogue, fetched: int, error: str, now: Instant, out: Outbox) -> None:
        """Deliver the pending steering messages to the agent in order, fetching their attachments first.

        If a fetch fails, delivery resumes when the next TASK_STEER arrives.

        The pending messages include the user's answers to questions, which `on_steer` may have forwarded already. The
        agent recognizes a duplicate answer by its question ID and ignores it.
        """
        run, dialogue.fetching = dialogue.run, False
        if error or self._dialogues.get(run.name) is not dialogue:
            return
        for remark in list(dialogue.remarks.values())[dialogue.delivered :]:
            if fetched < len(remark.attachments):
                dialogue.fetching, then = True, partial(self._tell_words, dialogue, fetched + 1)
                borrower = self._context.successor_of(run.borrower)
                self._files.fetch(remark.attachments[fetched], borrower, then, now, out, MAX_ATTACHMENT)
                return
            dialogue.delivered, fetched = dialogue.delivered + 1, 0
            if run.started:
                out.add(Instruct(order=TellRun(run=run.name, words=remark.words)))

    def _look(self, dialogue: _Dialogue, now: Instant, out: Outbox) -> None:
        """Tell the agent whether a client is available to answer its questions.

        Also pause or resume the run's time limit, depending on whether the agent is waiting for an answer.
        """
        run = dialogue.run
        if not run.started:
            return
        waited = dialogue.asked is not None
        self._end_wait(dialogue, now)
        attended = self._plan_look(dialogue, now)
        waits = attended and bool(dialogue.question)
        if waits:  # extend by the whole allowance now; the unused part is taken back later
            dialogue.asked = now
            run.lent.ends += _patience(run)
        if (attended, waits) != (dialogue.attended, waited):
            dialogue.attended, left = attended, dialogue.ends + waits * _patience(run) - now
            out.add(Instruct(order=TellRun(run=run.name, attended=attended, duration_s=max(1, left // SECOND))))

    def _plan_look(self, dialogue: _Dialogue, now: Instant) -> bool:
        """Return True if an interactive client is attached, and the agent may still wait for answers.

        If so, also set a timer to check again when the client's attachment expires or the waiting time runs out.
        """
        until, patience = dialogue.attached_until, _patience(dialogue.run)
        if until <= now or not patience:
            return False
        until = min(until, now + patience) if dialogue.question else until
        self._context.timers.set(("attended", dialogue.run.name), until, partial(self._look, dialogue))
        return True

    def _end_wait(self, dialogue: _Dialogue, now: Instant) -> None:
        if dialogue.asked is not None:
            lent, patience = dialogue.run.lent, _patience(dialogue.run)
            waited, dialogue.asked = min(now - dialogue.asked, patience), None
            lent.ends -= patience - waited
            lent.waited += waited
            dialogue.ends += waited

    def _needed(self, now: Instant) -> list[bytes]:
        remarks = (remark for dialogue in self._dialogues.values() for remark in dialogue.remarks.values())
        return [root for remark in remarks for root in remark.attachments]


def _patience(run: Run) -> int:
    """Return how much longer the run's agent may wait for the user's answers. The limit applies per lease."""
    return MAX_WAITING_S * SECOND - run.lent.waited
