"""Simulated agents for the `hosted` scenario: a refund agent, and the private fraud agent that it calls.

A hosted refund marks everything that it produces with the swarms that may read it (`only_for`). On an ordinary
lender, the same agent type only pays. Both record what they do in `Refunds`, which the checkers read.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import count
from typing import Any, NamedTuple

import msgspec

from chaos.scenarios.actions import Failing, Refund
from chaos.scenarios.scenario import Scenario
from chaos.workloads.inputs import decode_input
from chaos.workloads.sessions import tasks_in
from chaos.workloads.workers import Behaviour, Site, Workers
from lending.protocol.common.streams import Written
from lending.protocol.effects.agent_io import (
    AnswerEffect,
    AnswerStep,
    Awaited,
    Before,
    DropRun,
    EffectAsked,
    EffectDone,
    Mode,
    Pool,
    RunEnded,
    RunOutput,
    RunProgress,
    RunTask,
    RunUsage,
    StepAsked,
    StepQuestion,
    StepResult,
    StopRun,
    SubtaskRequest,
)
from lending.protocol.messages.step_messages import state_digest
from wire.time import MILLISECOND, SECOND
from zenmesh.agent_contract import FROM_CALLER, SESSION_STATE, message_step, receipt_step

REFUND = Pool(type="refund", command=("simulated",), count=3, mode=Mode.LINES)
FRAUD = replace(REFUND, type="fraud", count=2)
MARKER = rb"<<only ([a-z0-9 ]+)>>"
FLEET = "@fleet"  # the caller of a shared task
NOTE = "note"  # the name of the messages, whose values count from 0
_PAYMENT = "pay"
_POLL = SECOND // 2
_LOOKUPS = 3  # an agent suspends its task after this many lookups without an answer

# A program yields a delay or a request to its node, and receives the node's answer.
_Program = Generator[int | StepAsked | EffectAsked, Any, RunEnded]


def refund_pools(scenario: Scenario, swarm: str) -> tuple[Pool, ...]:
    """Return a swarm's pools. If any swarm hosts them, the other lenders offer the same types as ordinary agents."""
    if swarm in scenario.hosted:
        return replace(REFUND, hosted=True), replace(FRAUD, lend_to=())
    return (REFUND, FRAUD) if scenario.hosted and swarm in scenario.agents else ()


def is_refund_agent(agent: str) -> bool:
    return agent.rpartition("-")[0] in (REFUND.type, FRAUD.type)


def only_for(*swarms: str) -> str:
    """Return a marker that must not be sent to any other swarm. Every member of a fleet may read its shared tasks."""
    return "" if FLEET in swarms else f"<<only {' '.join(swarms)}>>"


class Ticket(NamedTuple):
    """Identifies a request. Different callers use the same keys."""

    caller: str
    key: str

    def __str__(self) -> str:
        return f"{self.caller}'s request {self.key}"


class Execution(NamedTuple):
    """A run that an agent has started."""

    ticket: Ticket
    swarm: str
    order: RunTask


class Answer(NamedTuple):
    """An answer that an agent has received."""

    ticket: Ticket
    swarm: str
    to_caller: bool
    value: bytes


class Turn(NamedTuple):
    """A run that has read its session's state, which lists the owner's tasks."""

    ticket: Ticket
    owner: str
    session: str
    task: str
    state: list[str]


@dataclass(slots=True, eq=False)
class Removal:
    """The times of a user's request to remove a session, and of the reply."""

    asked: int
    confirmed: int | None = None


@dataclass(slots=True)
class Story:
    """What users and agents have done with one request."""

    action: Refund | None = None  # None: a Byzantine host made the request up
    allowed: int = 1  # the number of executions that users have asked for
    submitted: int = 0  # when the user first did
    may_be_cancelled: bool = False
    has_owners_retry: bool = False
    is_abandoned: bool = False  # the caller has lost the task, and the user has given up
    tokens: int = 0  # that all runs have used, including those of the private agent
    read: set[tuple[int, int]] = field(default_factory=set)  # the position and value of each delivered message
    received: set[int] = field(default_factory=set)  # the values of those whose receipts the owner has stored
    failures: int = 0
    payments: list[str] = field(default_factory=list)  # the swarms that have paid
    results: list[bytes] = field(default_factory=list)  # that agents have returned
    outcome: dict[str, Any] | None = None  # the caller's last task, once it has ended


@dataclass(slots=True)
class Refunds:
    """The records of all hosts' agents and users."""

    stories: dict[Ticket, Story] = field(default_factory=dict)
    executions: list[Execution] = field(default_factory=list)
    answers: list[Answer] = field(default_factory=list)
    payments: list[Ticket] = field(default_factory=list)
    turns: list[Turn] = field(default_factory=list)
    removals: dict[tuple[str, str], list[Removal]] = field(default_factory=dict)  # by caller and session

    def story(self, ticket: Ticket) -> Story:
        return self.stories.setdefault(ticket, Story())


class _FraudInput(msgspec.Struct):
    secret: str = ""
    asks: bool = False
    ticket: Ticket = Ticket("", "")
    tokens: int = 0


class _Ended(Exception):
    """Ends a run from within one of its steps."""

    def __init__(self, report: RunEnded) -> None:
        self.report = report


class _Agent:
    """The code of one run."""

    def __init__(self, order: RunTask, site: Site, swarm: str, refunds: Refunds) -> None:
        self.order = order
        self.awaits: int | str | None = None  # the call number or effect key of its unanswered request
        self._site, self._swarm, self._refunds = site, swarm, refunds
        self._ticket = Ticket(order.caller, order.key.partition("--")[0])  # a lender adds a suffix to a common key
        self._secret = only_for(swarm) if order.hosted else ""
        self._calls = count()
        self.program = self._fraud() if order.agent.startswith(FRAUD.type) else self._refund()

    def _fraud(self) -> _Program:
        given = decode_input(self.order.input, _FraudInput) or _FraudInput()
        self._spend(given.ticket, given.tokens)
        yield 50 * MILLISECOND
        if given.asks:  # its caller is the refund agent, so only the owner may see or answer this
            yield from self._ask(StepQuestion(f"Suspicious? {given.secret}", to_caller=True), is_public=False)
        return RunEnded(run=self.order.run, value=msgspec.json.encode(given.secret), log=given.secret)

    def _refund(self) -> _Program:
        run, story = self.order.run, self._refunds.story(self._ticket)
        action = decode_input(self.order.input, Refund) or Refund(at_ms=0, host="")
        self._refunds.executions.append(Execution(self._ticket, self._swarm, self.order))
        personal = only_for(self._swarm, self.order.caller) if self.order.hosted else ""
        yield 1 + action.takes_ms * MILLISECOND // 2
        digest = b""
        if self.order.hosted:
            digest = yield from self._extend_session()
            yield from self._decide(action, personal)
        if story.failures < action.failures and action.failing is Failing.EARLY:
            return self._fail(story, action, personal)
        yield from self._pay(story)
        yield 1 + action.takes_ms * MILLISECOND // 2
        if story.failures < action.failures:
            return self._fail(story, action, personal)
        story.results.append(msgspec.json.encode([self._swarm, self.order.task, self._site.now(), personal]))
        return RunEnded(run=run, value=story.results[-1], log=self._secret, session_state=digest)

    def _extend_session(self) -> Generator[StepAsked, Any, bytes]:
        """Append the task to its session's state, and return the new state's digest."""
        order = self.order
        if not order.session:
            return b""
        if (answer := (yield self._step(SESSION_STATE))).result is None:
            raise _Ended(RunEnded(run=order.run, error=answer.error))
        state = tasks_in(answer.result.value)
        self._refunds.turns.append(Turn(self._ticket, self._swarm, order.session, order.task, state))
        yield self._step(SESSION_STATE, result=StepResult(new := msgspec.json.encode([*state, order.task])))
        return state_digest(new)

    def _spend(self, ticket: Ticket, tokens: int) -> None:
        if tokens:
            self._refunds.story(ticket).tokens += tokens
            self._site.tell(RunUsage(run=self.order.run, input_tokens=tokens, output_tokens=0))

    def _receive(self, position: int) -> Generator[int | StepAsked, Any, None]:
        story, name = self._refunds.story(self._ticket), FROM_CALLER + NOTE
        answer = yield from self._await(message_step(name, position), StepQuestion(NOTE))
        story.read.add((position, number := int(answer.value)))
        if not (yield self._step(receipt_step(name, position), result=StepResult(b"null"))).error:
            story.received.add(number)

    def _decide(self, action: Refund, personal: str) -> Generator[int | StepAsked, Any, None]:
        run, secret = self.order.run, self._secret
        stream = Written(self._site.now(), msgspec.json.encode(personal) + b"\n")
        self._site.tell(RunOutput(run=run, lines=(("stderr", secret),), written=stream))
        self._site.tell(RunProgress(run=run, permille=500, note=personal))
        if (yield self._step(f"limit {secret}")).result is None:
            yield self._step(f"limit {secret}", result=StepResult(msgspec.json.encode(secret)))
        self._spend(self._ticket, action.tokens)
        check = partial(_FraudInput, secret, ticket=self._ticket, tokens=action.tokens)
        if action.starts:
            options = b'{"type":"%s","detach":true}' % FRAUD.type.encode()
            yield self._step("audit", subtask=SubtaskRequest("start", "", options, msgspec.json.encode(check())))
        if action.calls:
            yield from self._call(msgspec.json.encode(check(asks=action.asks_owner)))
        for position in range(action.messages):
            yield from self._receive(position)
        if action.asks_owner:
            yield from self._ask(StepQuestion(f"Approve? {secret}"), is_public=False)
        if action.asks_caller_ms:
            question = StepQuestion(f"Account? {personal}", timeout_ms=action.asks_caller_ms, to_caller=True)
            yield from self._ask(question, is_public=True)

    def _step(self, name: str, **fields: Any) -> StepAsked:
        return StepAsked(run=self.order.run, call=next(self._calls), name=name, **fields)

    def _suspend(self, awaited: Awaited) -> _Ended:
        return _Ended(RunEnded(run=self.order.run, error=f"waiting {self._secret}", lost=True, suspended=awaited))

    def _ask(self, question: StepQuestion, *, is_public: bool) -> Generator[int | StepAsked, Any, None]:
        if not (answer := (yield from self._await(question.text, question))).failed:
            self._refunds.answers.append(Answer(self._ticket, self._swarm, is_public, answer.value))

    def _await(self, name: str, question: StepQuestion) -> Generator[int | StepAsked, Any, StepResult]:
        for _ in range(_LOOKUPS):
            answer: AnswerStep = yield self._step(name, question=question)
            if answer.result is not None:
                return answer.result
            yield _POLL
        raise self._suspend(Awaited((name,)))

    def _call(self, input_: bytes) -> Generator[int | StepAsked, Any, None]:
        start = SubtaskRequest("start", "", b'{"type":"%s"}' % FRAUD.type.encode(), input_)
        answer: AnswerStep = yield self._step("fraud", subtask=start)
        if answer.result is None and answer.subtask:
            answer = yield self._step("fraud", subtask=SubtaskRequest("wait"))
        if answer.result is None and answer.subtask:
            raise self._suspend(Awaited(subtasks=(answer.subtask,)))
        if answer.result is None:
            raise _Ended(RunEnded(run=self.order.run, error=f"{answer.error} {self._secret}"))

    def _pay(self, story: Story) -> Generator[int | EffectAsked, Any, None]:
        """Pay with `task.once`. As with `happened`, the agent looks for a payment only if its node is unsure."""
        request = EffectAsked(run=self.order.run, key=_PAYMENT, timeout_ms=2_000, polls=True)
        while (answer := (yield request)).before == Before.RUNNING:
            yield _POLL
        if answer.before == Before.UNCONFIRMED:
            raise _Ended(RunEnded(run=self.order.run, error="the outcome of the payment is unknown"))
        if answer.granted or (answer.before == Before.UNKNOWN and not story.payments):
            story.payments.append(self._swarm)
            self._refunds.payments.append(self._ticket)
            yield 20 * MILLISECOND
        if answer.before != Before.DONE:
            self._site.tell(EffectDone(run=self.order.run, key=_PAYMENT))

    def _fail(self, story: Story, action: Refund, personal: str) -> RunEnded:
        story.failures += 1
        is_public = action.failing is Failing.DECLINED
        text = f"declined {personal}" if is_public else f"crashed {self._secret}"
        return RunEnded(
            run=self.order.run,
            error=text,
            error_type="Failed" if is_public else f"Error {self._secret}",
            log=self._secret,
            shows_error=is_public,
            is_permanent=action.failing in (Failing.DECLINED, Failing.PERMANENT),
        )


class RefundWorkers(Workers):
    """Adds refund and fraud agents to the simulated agents of one node process. They cannot be moved."""

    def __init__(self, site: Site, pools: Sequence[Pool], behaviour: Behaviour, swarm: str, refunds: Refunds) -> None:
        super().__init__(site, pools, behaviour)
        self._new_agent = partial(_Agent, site=site, swarm=swarm, refunds=refunds)
        self._agents: dict[str, _Agent] = {}  # by run

    def take(self, order: msgspec.Struct) -> None:
        match order:
            case RunTask(agent=name, run=run) if is_refund_agent(name):
                self._agents[run] = self._new_agent(order)
                self._site.later(1, partial(self._resume, self._agents[run], None))
            case AnswerStep(run=run, call=request) | AnswerEffect(run=run, key=request) if run in self._agents:
                if (agent := self._agents[run]).awaits == request:
                    agent.awaits = None
                    self._site.later(MILLISECOND, partial(self._resume, agent, order))
            case StopRun(run=run, kill_reason=reason) if run in self._agents:
                self._finish(RunEnded(run=run, error=reason or "stopped", lost=bool(reason)))
            case DropRun(run=run) if run in self._agents:
                self._ready(MILLISECOND, self._agents.pop(run).order.agent)
            case _:
                super().take(order)

    def at_work(self, name: str) -> bool:
        return name in self._agents or super().at_work(name)

    def busy(self, agent: str) -> bool:
        return any(one.order.agent == agent for one in self._agents.values()) or super().busy(agent)

    def _resume(self, agent: _Agent, answer: msgspec.Struct | None) -> None:
        if self._agents.get(agent.order.run) is not agent:
            return
        try:
            request = agent.program.send(answer)
        except StopIteration as end:
            self._finish(end.value)
        except _Ended as end:
            self._finish(end.report)
        else:
            if isinstance(request, int):
                self._site.later(request, partial(self._resume, agent, None))
            else:
                agent.awaits = request.call if isinstance(request, StepAsked) else request.key
                self._site.tell(request)

    def _finish(self, report: RunEnded) -> None:
        if (agent := self._agents.pop(report.run, None)) is not None:
            self._site.later(1, partial(self._site.tell, report))
            self._ready(MILLISECOND, agent.order.agent)
