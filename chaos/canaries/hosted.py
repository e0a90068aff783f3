"""Injected bugs that make a hosted agent run a request twice, reveal or accept too much, lose a session, or hang."""

from __future__ import annotations

from msgspec.structs import replace

from chaos.canaries.catalog import WITH_A_LIAR, canary
from chaos.canaries.patching import plant
from chaos.scenarios.actions import AnyAction, Refund, Refusal, Refuse, Restore, Shuffle
from chaos.scenarios.hosted import OWNERS
from chaos.simulator.host import Running
from lending.protocol.borrower.api.replies import Refused
from lending.protocol.borrower.records.task import Task
from lending.protocol.commands.task_commands import TaskAnswer
from lending.protocol.hosted.caller import HostedCalls
from lending.protocol.hosted.channel import Call
from lending.protocol.hosted.choices import Choice, save_choice
from lending.protocol.hosted.messages import HostedAnswer, HostedReport, HostedWork
from lending.protocol.hosted.owner import Hosting, _Watch
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import Instant

RETRY_REFUSED = (  # a request fails, and has used up the daily limit of its owner
    *(Refuse(at_ms=1_000, host=owner, reason=Refusal.DAILY_LIMIT, for_ms=8_000) for owner in OWNERS),
    Refund(at_ms=1_500, host="s3", key="again", targets=OWNERS, takes_ms=100, failures=1, retries=1),
)


@canary(
    "refused-retry-leaves",
    "a retry that the owner of a hosted agent refuses goes to another owner",
    plot=RETRY_REFUSED,
    hosted=True,
)
def refused_retry_leaves(process: Running) -> None:
    """Injected bug: a refusal frees the key for another owner, even if this owner has run it before."""

    def on_refusal(
        calls: HostedCalls, call: Call, peer: PeerId, report: HostedReport, now: Instant, out: Outbox
    ) -> None:
        save_choice(calls._store, call.key, Choice(call.owner, call.run), now, out)
        HostedCalls._on_refusal(calls, call, peer, replace(report, task=""), now, out)

    plant(process.node.services.find(HostedCalls)._on_refusal, on_refusal)


@canary(
    "private-error-reported",
    "the caller of a hosted agent receives an error that was not written for it",
    hosted=True,
)
def private_error_reported(process: Running) -> None:
    """Injected bug: the caller receives the text of every error."""

    def build(hosting: Hosting, watch: _Watch, task: Task, now: Instant) -> HostedReport:
        return replace(Hosting._build(hosting, watch, task, now), error=str(task.error))

    plant(process.node.services.find(Hosting)._build, build)


ASKS_OWNER = (Refund(at_ms=2_000, host="s4", key="mine", targets=OWNERS, asks_owner=True),)


@canary(
    "caller-answers-for-owner",
    "the caller of a hosted agent can answer the owner's questions",
    plot=ASKS_OWNER,
    swarms=WITH_A_LIAR,
    hosted=True,
)
def caller_answers_for_owner(process: Running) -> None:
    """Injected bug: the owner accepts a caller's answer to any question of the request's task."""

    def take(hosting: Hosting, task: Task, answer: HostedAnswer, now: Instant, out: Outbox) -> bool:
        operation = TaskAnswer(task=task.id, id=answer.question, value=answer.value)
        try:
            return hosting._questions.answer(task, operation, now, out)
        except Refused:
            return False

    plant(process.node.services.find(Hosting)._take, take)


REPORTS_LOST = (  # requests end while their owner's messages are unreliable
    *(Refund(at_ms=4_000, host="s3", key=f"lost-{number}", targets=("s2",)) for number in range(3)),
    Shuffle(at_ms=4_500, host="s2", rate=1.0, for_ms=5_000),
)


@canary(
    "report-sent-once", "the owner of a hosted agent does not repeat a lost report", plot=REPORTS_LOST, hosted=True
)
def report_sent_once(process: Running) -> None:
    """Injected bug: the owner never repeats a report that was not acknowledged."""

    def repeat(hosting: Hosting, now: Instant, out: Outbox) -> None:
        pass

    plant(process.node.services.find(Hosting)._repeat, repeat)


def turn_after_restore(messages: int) -> tuple[AnyAction, ...]:
    """Return a session whose caller is restored after the first turn, which waits for this many messages."""
    turn = Refund(at_ms=2_000, host="s3", key="before", targets=("s2",), takes_ms=100, session="cart")
    first = replace(turn, messages=messages, resubmits=False)
    return Restore(at_ms=0, host="s3", after_ms=7_000), first, replace(turn, at_ms=9_000, key="after")


@canary(
    "unknown-session-erased",
    "a restored caller erases a hosted session that it has no record of",
    plot=turn_after_restore(0),
    hosted=True,
)
def unknown_session_erased(process: Running) -> None:
    """Injected bug: a caller without a record of a session tells the owner that it has removed it."""

    def work_of(calls: HostedCalls, task: Task, now: Instant) -> HostedWork:
        work = HostedCalls._work_of(calls, task, now)
        return work if calls._tasks.sessions.head_of(task).task else replace(work, resets_session=True)

    plant(process.node.services.find(HostedCalls)._work_of, work_of)


@canary(
    "lost-turn-kept",
    "a turn that its caller has lost blocks a hosted session forever",
    plot=turn_after_restore(100),
    hosted=True,
)
def lost_turn_kept(process: Running) -> None:
    """Injected bug: the owner does not cancel a turn that its caller has lost."""

    def cancel_lost(hosting: Hosting, session: str, request: bytes, now: Instant, out: Outbox) -> None:
        pass

    plant(process.node.services.find(Hosting)._cancel_lost, cancel_lost)
