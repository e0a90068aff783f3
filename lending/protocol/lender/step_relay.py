"""Relays an agent's step requests to its borrower, and resends each until it is answered.

While the borrower is offline, the agent waits. The result of a once-only step cannot be computed again, so this node
keeps resending it after the run has ended, and reports that end only afterwards. `saved_outcomes.py` keeps it across
a restart. If it is lost nevertheless, the borrower treats the action's outcome as unknown.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from lending.protocol.effects.agent_io import AnswerStep, StepAsked, StepResult
from lending.protocol.lender.grants import HeldGrants
from lending.protocol.lender.left_overs import LeftOvers
from lending.protocol.lender.roster import Run, borrower_of, run_name
from lending.protocol.lender.step_transfers import Download, Upload, start_download, start_upload
from lending.protocol.messages.large_steps import PART_BYTES
from lending.protocol.messages.step_messages import StepAnswer, StepPart, StepRequest
from lending.protocol.messages.task_messages import EffectRequest, TaskResult
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct
from mesh.protocol.effects import Instruct
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import Instant, seconds
from wire.types import KIB, MIB, MessageType
from zenmesh.agent_contract import HAS_HANDLERS, HISTORY, page_name

AGAIN = seconds(2)  # the delay before a request is resent, plus the same again for each 128 KiB of its size
SMALL = 4 * KIB  # a request of this size is sent regardless of the window
WINDOW = 6 * MIB  # unanswered bytes per borrower; more could overflow the channel, which drops messages
_OWN_CALL = -1  # the request is this node's own, and no agent waits for its answer
_REPLACED = "a later request about the same call has replaced this one"


class Outcome(Struct, frozen=True, array_like=True):
    """A completed once-only action that its borrower has yet to store; the body of an OUTCOME record."""

    run: str  # the run's name
    key: str
    at_ms: int
    result: StepResult | None = None  # None if the action is not a step
    value: bytes = b""  # of `result`, whose own field is too small for a large one


class _Open(NamedTuple):
    request: StepRequest
    call: int  # the runtime's number for the request, or `_OWN_CALL`
    transfer: Upload | Download | None = None  # of a large result; `request.number` changes with each of its messages
    at_ms: int | None = None  # only for the outcome of a granted action: when it was reported

    @property
    def size(self) -> int:
        if self.transfer is not None:
            return KIB + self.transfer.size
        result, subtask = self.request.result, self.request.subtask
        return KIB + (len(result.value) if result else 0) + (len(subtask.input) if subtask else 0)

    @property
    def is_once_only_result(self) -> bool:
        return self.request.once and self.request.result is not None

    @property
    def completes_effect(self) -> bool:
        return self.is_once_only_result or self.call == _OWN_CALL

    @property
    def outlives_run(self) -> bool:
        """Whether the borrower needs the request even if the run has been cancelled."""
        return self.completes_effect or (self.request.name == HAS_HANDLERS and self.request.result is not None)


def _outcome_of(name: str, entry: _Open) -> Outcome | None:
    if entry.at_ms is None or not entry.completes_effect:
        return None
    if (result := entry.request.result) is None:
        return Outcome(name, entry.request.name, entry.at_ms)
    return Outcome(name, entry.request.name, entry.at_ms, replace(result, value=b""), result.value)


@dataclass(slots=True)
class _Window:
    """The large requests to one borrower, by request number."""

    sent: dict[int, int] = field(default_factory=dict)  # their sizes
    queued: dict[int, tuple[str, _Open]] = field(default_factory=dict)  # with the names of their runs


FlushStream = Callable[[str, Instant, Outbox], tuple[int, int]]  # see `SentStreams.flush`


class StepRelay:
    """Tracks the unanswered step requests of all runs. The agent runtime limits their number and size."""

    def __init__(self, context: Context, direct: Direct, grants: HeldGrants, flush_stream: FlushStream) -> None:
        self._context = context
        self._direct = direct
        self._grants = grants
        self._flush_stream = flush_stream
        self._open: dict[str, dict[int, _Open]] = {}  # by run name and request number
        self._left_overs = LeftOvers()
        self._windows: dict[PeerId, _Window] = {}
        self._calls: dict[str, dict[str, int]] = {}  # by run and step name: the open request about a subtask
        self._endings: dict[str, TaskResult] = {}  # by run name: results that wait for once-only results
        self.on_outcomes_changed: Callable[[Instant], None] = lambda now: None

    def has(self, name: str) -> bool:
        """Return True if the run has an unanswered request."""
        return name in self._open

    def is_calling(self, name: str) -> bool:
        """Return True if the run has an unanswered request about a subtask."""
        return name in self._calls

    def unstored(self, name: str) -> list[str]:
        """Return the names of the run's once-only steps whose results the borrower has yet to store."""
        return [entry.request.name for entry in self._open.get(name, {}).values() if entry.is_once_only_result]

    def count_unstored(self) -> Counter[PeerId]:
        """Return the number of outcomes that each borrower has yet to store."""
        return Counter(borrower_of(outcome.run) for outcome in self.outcomes())

    def delays_ending(self, name: str) -> bool:
        """Return True if the run's TASK_RESULT must wait for once-only results, or is waiting for them."""
        return name in self._endings or bool(self.unstored(name))

    def send_ending(self, name: str, result: TaskResult, now: Instant, out: Outbox) -> None:
        """Send a run's TASK_RESULT once its once-only results are stored.

        That message frees the run's grants, so the next attempt would take their outcomes for unknown.
        """
        if self.unstored(name):
            self._endings[name] = result
        else:
            self._endings.pop(name, None)
            self._direct.send(borrower_of(name), MessageType.TASK_RESULT, result, now, out)

    def ask(self, run: Run | None, asked: StepAsked, now: Instant, out: Outbox) -> None:
        """Forward an agent's request to the borrower. `run` is None if the run is stopping or has ended."""
        number = self._number()
        request = StepRequest(
            asked.run.rpartition("@")[0], number, asked.name, asked.once, asked.result, asked.subtask, asked.question
        )
        entry = _Open(request, asked.call, start_upload(request))
        if had_grant := entry.completes_effect and self._grants.discard(asked.run, asked.name):
            entry = entry._replace(at_ms=self._context.wall_ms(now))
        if run is None and not (had_grant if entry.completes_effect else entry.outlives_run):
            return
        if asked.subtask is not None:
            self._drop_earlier(asked, now, out)
        self._add(asked.run, entry, now)
        if run is None:
            self._keep(asked.run, entry, now)
        else:
            run.has_history |= asked.name.startswith(HISTORY) and (asked.name != page_name(0) or bool(asked.result))
        self._send(asked.run, entry, now, out)

    def confirm_done(self, name: str, key: str, now: Instant, out: Outbox) -> None:
        """Report an effect as done, and look it up, until the borrower answers.

        That report has no acknowledgement. However, the borrower handles messages in order, and answers a lookup only
        after it has persisted what came before.
        """
        self.resume(Outcome(name, key, self._context.wall_ms(now)), now, out)

    def resume(self, outcome: Outcome, now: Instant, out: Outbox) -> None:
        """Send an outcome for which no agent is waiting."""
        name, result = outcome.run, outcome.result and replace(outcome.result, value=outcome.value)
        request = StepRequest(name.rpartition("@")[0], self._number(), outcome.key, True, result)
        entry = _Open(request, _OWN_CALL, start_upload(request), outcome.at_ms)
        self._add(name, entry, now)
        self._keep(name, entry, now)
        self._send(name, entry, now, out)

    def outcomes(self) -> list[Outcome]:
        """Return the outcomes that borrowers have yet to store."""
        found = (_outcome_of(name, entry) for name, entries in self._open.items() for entry in entries.values())
        return list(filter(None, found))

    def drop_outcomes(self, matches: Callable[[Outcome], bool], now: Instant) -> None:
        """Stop sending the outcomes that match."""
        for name, entries in list(self._open.items()):
            for number, entry in list(entries.items()):
                if (outcome := _outcome_of(name, entry)) and matches(outcome):
                    self._settle(name, number, now)

    def has_unrecorded_effects(self) -> bool:
        """Return True if a reachable borrower has yet to confirm that it has stored an effect's outcome."""
        return any(
            self._direct.reaches(borrower_of(name)) and any(entry.completes_effect for entry in entries.values())
            for name, entries in self._open.items()
        )

    def on_answer(self, peer: PeerId, answer: StepAnswer, now: Instant, out: Outbox) -> None:
        """Pass the borrower's answer on to the agent, ignoring duplicates."""
        name = run_name(peer, answer.run)
        if (entry := self._open.get(name, {}).get(answer.number)) is None:
            return
        is_left_over = self._left_overs.has(name, answer.number)
        if answer.refused and not is_left_over:
            return  # the borrower is cancelling the run, or has yet to learn that it moved
        self._settle(name, answer.number, now)
        if entry.transfer is not None and not answer.refused:
            if (last := entry.transfer.advance(answer)) is None:
                self._continue(name, entry, is_left_over, now, out)
                return
            answer = last
        if not is_left_over and (download := start_download(entry.request, answer)):
            entry = entry._replace(request=replace(entry.request, result=None), transfer=download)
            self._continue(name, entry, False, now, out)
        elif not is_left_over:
            result, index = (answer.stored.result, answer.stored.index) if answer.stored else (None, 0)
            order = AnswerStep(
                run=name,
                call=entry.call,
                result=result,
                index=index,
                count=answer.count,
                error=answer.error,
                subtask=answer.subtask if entry.request.subtask else None,
                history=entry.request.name.startswith(HISTORY) and not answer.no_history,
            )
            out.add(Instruct(order=order))

    def linked(self, peer: PeerId, now: Instant, out: Outbox) -> None:
        """Resend the unanswered requests to a reconnected borrower."""
        for name in [name for name in self._open if borrower_of(name) == peer]:
            for entry in list(self._open[name].values()):
                self._send(name, entry, now, out)

    def close(self, name: str, now: Instant) -> None:
        """Drop the requests of a run that has ended or moved away, except for those that outlive it."""
        for number, entry in list(self._open.get(name, {}).items()):
            if not entry.outlives_run:
                self._settle(name, number, now)
            elif number in self._open.get(name, ()):
                self._keep(name, entry, now)

    def _number(self) -> int:
        return 1 + self._context.rng.randbelow(1 << 62)  # random, so that it is not reused after a restart

    def _add(self, name: str, entry: _Open, now: Instant) -> None:
        if entry.completes_effect:
            self.on_outcomes_changed(now)
        self._open.setdefault(name, {})[entry.request.number] = entry
        if entry.request.subtask is not None:
            self._calls.setdefault(name, {})[entry.request.name] = entry.request.number

    def _continue(self, name: str, entry: _Open, is_left_over: bool, now: Instant, out: Outbox) -> None:
        """Send the next request of a transfer."""
        entry = entry._replace(request=replace(entry.request, number=self._number()))
        self._add(name, entry, now)
        if is_left_over:
            self._keep(name, entry, now)
        self._send(name, entry, now, out)

    def _drop_earlier(self, asked: StepAsked, now: Instant, out: Outbox) -> None:
        """Stop resending an earlier request about the same subtask. A late "start" would undo a "cancel"."""
        if (number := self._calls.get(asked.run, {}).get(asked.name)) is not None:
            call = self._open[asked.run][number].call
            self._settle(asked.run, number, now)
            out.add(Instruct(order=AnswerStep(run=asked.run, call=call, error=_REPLACED)))

    def _keep(self, name: str, entry: _Open, now: Instant) -> None:
        self._left_overs.add(name, entry.request.number, entry.size)
        while excess := self._left_overs.find_excess():
            self._settle(*excess, now)

    def _send(self, name: str, entry: _Open, now: Instant, out: Outbox) -> None:
        peer, request = borrower_of(name), entry.request
        if entry.call == _OWN_CALL and request.result is None:
            self._direct.send(peer, MessageType.EFFECT, EffectRequest(request.run, request.name, 0, True), now, out)
        if self._admit(name, entry):
            if request.question is not None or (request.subtask is not None and request.subtask.action == "start"):
                stream, written = self._flush_stream(name, now, out)
                request = replace(request, stream=stream, written=written)
            body = request if entry.transfer is None else entry.transfer.message(request.number)
            kind = MessageType.STEP_PART if isinstance(body, StepPart) else MessageType.STEP
            if self._direct.send(peer, kind, body, now, out):
                at = now + AGAIN * (1 + (PART_BYTES if entry.transfer else entry.size) // (128 * KIB))
                self._context.timers.set(("step", request.number), at, partial(self._send, name, entry))

    def _admit(self, name: str, entry: _Open) -> bool:
        """Return True if the request fits in its borrower's window. Otherwise, queue it."""
        if entry.size <= SMALL:
            return True
        window, number = self._windows.setdefault(borrower_of(name), _Window()), entry.request.number
        if number not in window.sent and sum(window.sent.values()) >= WINDOW:
            window.queued[number] = name, entry
            return False
        window.queued.pop(number, None)
        window.sent[number] = entry.size
        return True

    def _send_queued(self, peer: PeerId, now: Instant, out: Outbox) -> None:
        window = self._windows.get(peer, _Window())
        while window.queued and sum(window.sent.values()) < WINDOW:
            self._send(*window.queued.pop(next(iter(window.queued))), now, out)
        if not window.sent:
            self._windows.pop(peer, None)

    def _retry_ending(self, name: str, now: Instant, out: Outbox) -> None:
        if name in self._endings:
            self.send_ending(name, self._endings[name], now, out)

    def _settle(self, name: str, number: int, now: Instant) -> None:
        if name in self._endings:
            self._context.timers.set(("ending", name), now + 1, partial(self._retry_ending, name))
        if (window := self._windows.get(peer := borrower_of(name))) is not None:
            window.queued.pop(number, None)
            if window.sent.pop(number, 0):
                self._context.timers.set(("step window", peer), now + 1, partial(self._send_queued, peer))
        self._context.timers.cancel(("step", number))
        self._left_overs.discard(name, number)
        if (entry := self._open[name].pop(number)).completes_effect:
            self.on_outcomes_changed(now)
        if entry.request.subtask is not None:
            del self._calls[name][entry.request.name]
            if not self._calls[name]:
                del self._calls[name]
        if not self._open[name]:
            del self._open[name]
