"""Injected bugs that make a hosted agent run a request twice, reveal or accept too much, lose a session, or hang."""

from __future__ import annotations

from msgspec.structs import replace

from chaos.canaries.patching import plant
from chaos.simulator.host import Running
from chaos.simulator.rules import Rules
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


class RefusedRetryLeaves(Rules):
    """Injected bug: a refusal frees the key for another owner, even if this owner has run it before."""

    def booted(self, process: Running) -> None:
        def on_refusal(
            calls: HostedCalls, call: Call, peer: PeerId, report: HostedReport, now: Instant, out: Outbox
        ) -> None:
            save_choice(calls._store, call.key, Choice(call.owner, call.run), now, out)
            HostedCalls._on_refusal(calls, call, peer, replace(report, task=""), now, out)

        plant(process.node.services.find(HostedCalls)._on_refusal, on_refusal)


class PrivateErrorReported(Rules):
    """Injected bug: the caller receives the text of every error."""

    def booted(self, process: Running) -> None:
        def build(hosting: Hosting, watch: _Watch, task: Task, now: Instant) -> HostedReport:
            return replace(Hosting._build(hosting, watch, task, now), error=str(task.error))

        plant(process.node.services.find(Hosting)._build, build)


class CallerAnswersForOwner(Rules):
    """Injected bug: the owner accepts a caller's answer to any question of the request's task."""

    def booted(self, process: Running) -> None:
        def take(hosting: Hosting, task: Task, answer: HostedAnswer, now: Instant, out: Outbox) -> bool:
            operation = TaskAnswer(task=task.id, id=answer.question, value=answer.value)
            try:
                return hosting._questions.answer(task, operation, now, out)
            except Refused:
                return False

        plant(process.node.services.find(Hosting)._take, take)


class ReportSentOnce(Rules):
    """Injected bug: the owner never repeats a report that was not acknowledged."""

    def booted(self, process: Running) -> None:
        def repeat(hosting: Hosting, now: Instant, out: Outbox) -> None:
            pass

        plant(process.node.services.find(Hosting)._repeat, repeat)


class UnknownSessionErased(Rules):
    """Injected bug: a caller without a record of a session tells the owner that it has removed it."""

    def booted(self, process: Running) -> None:
        def work_of(calls: HostedCalls, task: Task, now: Instant) -> HostedWork:
            work = HostedCalls._work_of(calls, task, now)
            return work if calls._tasks.sessions.head_of(task).task else replace(work, resets_session=True)

        plant(process.node.services.find(HostedCalls)._work_of, work_of)


class LostTurnKept(Rules):
    """Injected bug: the owner does not cancel a turn that its caller has lost."""

    def booted(self, process: Running) -> None:
        def cancel_lost(hosting: Hosting, session: str, request: bytes, now: Instant, out: Outbox) -> None:
            pass

        plant(process.node.services.find(Hosting)._cancel_lost, cancel_lost)
