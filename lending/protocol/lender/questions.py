"""Requests from an agent to its borrower's node: once-only effects, and calls on its task socket.

The lender only relays them, and resends each until it is answered. While the borrower is offline, the agent waits.
Calls about other projects are the exception: they fail after a few seconds, so that the agent can continue its turn.
"""

from __future__ import annotations

from functools import partial
from itertools import count
from typing import NamedTuple

from msgspec.structs import replace

from lending.protocol.effects.agent_io import AnswerCall, AnswerEffect, Before, RunCall
from lending.protocol.lender.grants import HeldGrants
from lending.protocol.lender.roster import Run, borrower_of, run_name
from lending.protocol.lender.step_relay import FlushStream, StepRelay
from lending.protocol.messages.task_messages import MAX_GRANT_AGE, CallAnswer, EffectAnswer, EffectRequest, TaskCall
from mesh.protocol.commands import FailureKind
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct
from mesh.protocol.core.sendable import Unsendable, sendable
from mesh.protocol.effects import Instruct
from mesh.protocol.outbox import Outbox
from mesh.protocol.trace import TraceKind
from wire.ids import PeerId
from wire.time import MILLISECOND, Instant, seconds
from wire.types import KIB, MessageType
from zenmesh.codes import Code

AGAIN = seconds(2)  # the delay before a request is resent, plus the same again for each 64 KiB of its size
MAX_OPEN_CALLS = 64  # per run
RECONNECT = seconds(3)  # how long a call about a project waits for an unreachable borrower
RECORD_EXCEPTION = seconds(1)  # how long a stop waits for a worker to store the exception of an action
_OFFLINE = (
    "the user's node is offline or unreachable, and other projects can only be reached through that node. Continue"
    " without this call and tell the user, or retry the call later"
)


class _Question(NamedTuple):
    kind: MessageType
    body: EffectRequest | TaskCall
    call: int = 0  # the runtime's number for it
    agent: str = ""
    asked: Instant = 0


class Questions:
    """Tracks all runs' unanswered requests to their borrowers."""

    def __init__(self, context: Context, direct: Direct, flush_stream: FlushStream) -> None:
        self._context = context
        self._direct = direct
        self.grants = HeldGrants(context, direct)
        self.steps = StepRelay(context, direct, self.grants, flush_stream)
        self._open: dict[str, dict[int, _Question]] = {}  # by run and number
        self._is_stopping = False
        self._recording_until: Instant = 0

    def ask_effect(
        self, run: Run, key: str, now: Instant, out: Outbox, *, polls: bool = False, timeout_ms: int = 0
    ) -> None:
        """Ask the borrower whether the agent may perform a once-only effect.

        Raises Unsendable if the borrower's reply could not be encoded as a valid message.
        """
        if self._is_stopping:
            return  # the agent waits until it is stopped, and the next attempt asks again
        name, number = run.order.run, self._number()
        sendable(MessageType.EFFECT_ANSWER, EffectAnswer(name, key, number, False, Before.UNCONFIRMED.value, number))
        request = EffectRequest(name, key, number, polls=polls, timeout_ms=timeout_ms)
        self._ask(run, _Question(MessageType.EFFECT, request, agent=run.lent.agent.name, asked=now), now, out)

    def finish_effect(self, name: str, key: str, now: Instant, out: Outbox) -> None:
        """Report to the borrower that the run has completed a once-only effect."""
        if self.grants.finish(name, key, now, out):
            self.steps.confirm_done(name, key, now, out)

    def expect_exception(self, now: Instant) -> None:
        """Delay a stop, because a worker whose action has failed is about to add the exception to its history."""
        self._recording_until = now + RECORD_EXCEPTION

    def prepare_stop(self) -> None:
        """Stop forwarding effect requests.

        A request that is already on its way is still answered. The borrower may have recorded the action as started,
        so not running it would leave its outcome unknown.
        """
        self._is_stopping = True
        for name, number in self._effect_requests():
            if not self._direct.reaches(borrower_of(name)):
                self._settle(name, number)

    def has_unfinished_effects(self, now: Instant) -> bool:
        """Return True if an effect is running, or a reachable borrower is about to grant or record one."""
        is_asking = any(self._direct.reaches(borrower_of(name)) for name, _ in self._effect_requests())
        is_recording = now < self._recording_until or self.steps.has_unrecorded_effects()
        return is_asking or bool(self.grants.holders()) or is_recording

    def _effect_requests(self) -> list[tuple[str, int]]:
        """Return the run name and the number of each unanswered effect request."""
        return [
            (name, number)
            for name, questions in self._open.items()
            for number, question in questions.items()
            if question.kind is MessageType.EFFECT
        ]

    def call(self, run: Run, notice: RunCall, now: Instant, out: Outbox) -> None:
        """Forward a call to the borrower, or refuse it immediately."""
        call = TaskCall(run.order.run, self._number(), notice.operation, notice.body, self._free_slot(run))
        if why := self._refusal(run, call):
            failure = FailureKind.REJECTED.name.lower()
            out.add(Instruct(order=AnswerCall(run=run.name, call=notice.call, failure=failure, message=why)))
        else:
            self._ask(run, _Question(MessageType.TASK_CALL, call, notice.call), now, out)

    def is_calling(self, run: Run) -> bool:
        """Return True if the run is waiting for the answer to a call, either on its task socket or as a step."""
        on_socket = any(one.kind is MessageType.TASK_CALL for one in self._open.get(run.name, {}).values())
        return on_socket or self.steps.is_calling(run.name)

    def on_effect_answer(self, peer: PeerId, answer: EffectAnswer, now: Instant, out: Outbox) -> None:
        """Forward the borrower's answer to an effect request to the agent, ignoring duplicates.

        An answer with the wrong effect key is ignored too. Accepting it would close the request and leave the agent
        waiting forever.
        """
        name = run_name(peer, answer.run)
        question = self._open.get(name, {}).get(answer.number)
        if question is None or not isinstance(request := question.body, EffectRequest) or request.key != answer.key:
            return
        before = answer.before
        if answer.granted or before == Before.UNKNOWN:
            age = now - question.asked - answer.sent_ms * MILLISECOND
            if request.timeout_ms and age > MAX_GRANT_AGE:
                return  # the borrower started its timeout too long ago; the next resend restarts it
            self.grants.add(name, question.agent, request, now)
        self._settle(name, answer.number)
        out.add(Instruct(order=AnswerEffect(run=name, key=answer.key, granted=answer.granted, before=before)))
        out.trace(TraceKind.EFFECT, run=answer.run, step="granted" if answer.granted else before, key=answer.key)

    def on_call_answer(self, peer: PeerId, answer: CallAnswer, now: Instant, out: Outbox) -> None:
        """Pass the borrower's answer to a call on to the agent, ignoring duplicates."""
        name = run_name(peer, answer.run)
        question = self._open.get(name, {}).get(answer.number)
        if question is not None and question.kind is MessageType.TASK_CALL:
            self._settle(name, answer.number)
            order = AnswerCall(
                run=name,
                call=question.call,
                result=answer.result,
                failure=answer.failure,
                message=answer.message,
                error_code=answer.error_code,
            )
            out.add(Instruct(order=order))

    def linked(self, peer: PeerId, now: Instant, out: Outbox) -> None:
        """Resend the unanswered requests to a reconnected borrower, because the old connection may have lost them."""
        self.steps.linked(peer, now, out)
        for name, questions in self._open.items():
            if borrower_of(name) == peer:
                for question in questions.values():
                    self._send(peer, question, now, out)

    def close(self, run: Run) -> None:
        """Drop the unanswered requests of a run that has ended or moved away."""
        for number in self._open.pop(run.name, ()):
            self._context.timers.cancel(("question", number))

    def _number(self) -> int:
        """Return a number for a new request.

        It is random so that the borrower does not mistake a new request for a retransmission after a move or a
        restart.
        """
        return 1 + self._context.rng.randbelow(1 << 62)

    def _free_slot(self, run: Run) -> int:
        """Return the lowest slot without an unanswered call. The borrower keeps one write receipt per slot."""
        used = {one.body.slot for one in self._open.get(run.name, {}).values() if isinstance(one.body, TaskCall)}
        return next(slot for slot in count(1) if slot not in used)

    def _refusal(self, run: Run, call: TaskCall) -> str:
        if not run.order.calls:
            return "the borrower does not allow this task to make calls"
        if len(self._open.get(run.name, ())) >= MAX_OPEN_CALLS:
            return f"a task can have at most {MAX_OPEN_CALLS} concurrent calls"
        try:
            sendable(MessageType.TASK_CALL, call)
        except Unsendable as error:
            return f"the call cannot be sent: {error}"
        return ""

    def _ask(self, run: Run, question: _Question, now: Instant, out: Outbox) -> None:
        self._open.setdefault(run.name, {})[question.body.number] = question
        self._send(run.borrower, question, now, out)

    def _send(self, peer: PeerId, question: _Question, now: Instant, out: Outbox) -> None:
        body = question.body
        if isinstance(body, EffectRequest) and body.key in self.steps.unstored(run_name(peer, body.run)):
            # The run has moved away and back. As the holder, it would be told that the outcome is unknown.
            self._context.timers.set(("question", body.number), now + AGAIN, partial(self._send, peer, question))
            return
        if isinstance(body, EffectRequest) and body.timeout_ms:
            body = replace(body, sent_ms=(now - question.asked) // MILLISECOND)
        if self._direct.send(peer, question.kind, body, now, out):
            size = len(body.body) if isinstance(body, TaskCall) else 0
            at = now + AGAIN * (1 + size // (64 * KIB))
            self._context.timers.set(("question", body.number), at, partial(self._send, peer, question))
        elif isinstance(body, TaskCall) and body.operation.startswith("project/"):
            failure = FailureKind.BUSY.name.lower()
            answer = CallAnswer(
                body.run, body.number, failure=failure, message=_OFFLINE, error_code=Code.BORROWER_OFFLINE.value
            )
            give_up = partial(self.on_call_answer, peer, answer)
            self._context.timers.set(("question", body.number), now + RECONNECT, give_up)

    def _settle(self, name: str, number: int) -> None:
        self._context.timers.cancel(("question", number))
        del self._open[name][number]
