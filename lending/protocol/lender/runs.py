"""Runs: borrowers' tasks on this node's agents, from TASK to TASK_RESULT.

    TASK ──its directories are here, its agent is ready──► RunTask ──RunEnded──► TASK_RESULT, kept until TASK_ACK

During a run, this service relays progress, live output, token usage, effects, calls and steering messages between
agent and borrower. A coding agent first receives ExpectRun, and starts its processes while the directories are
transferred.

`run_refusals.py` checks the order, `run_instructions.py` builds RunTask, `run_progress.py` reports on the run, and
`run_outcomes.py` builds its result. `run_stops.py` lets this node's owner stop it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any

import msgspec
from msgspec.structs import replace

from lending.protocol.coding.lender.project.drafts import Draft
from lending.protocol.coding.lender.steering import Steering
from lending.protocol.coding.lender.unfinished import RESTARTED, Turn, Unfinished
from lending.protocol.effects.agent_io import (
    AgentGone,
    AgentReady,
    EffectAsked,
    EffectDone,
    EffectReleased,
    RunCall,
    RunEnded,
    RunOutput,
    RunProgress,
    RunSaved,
    RunUsage,
    StepAsked,
    StopRun,
    StreamsWritten,
)
from lending.protocol.effects.step_reports import RunSteps
from lending.protocol.lender.audit.history import LentStop
from lending.protocol.lender.backlog import Backlogs, unstarted
from lending.protocol.lender.notices import FilesCame
from lending.protocol.lender.roster import Covers, LentLease, Run, run_name, task_in
from lending.protocol.lender.run_instructions import (
    RunInstructions,
    input_roots,
    is_private,
    origin_of,
    progress_for,
)
from lending.protocol.lender.run_outcomes import RunOutcomes, fit_result, with_checkpoint
from lending.protocol.lender.run_progress import ProgressReports
from lending.protocol.lender.run_refusals import QuotaCheck, Refusals
from lending.protocol.lender.run_stops import StoppedTasks
from lending.protocol.lender.state import LenderState
from lending.protocol.lender.stopping import Stopping
from lending.protocol.lender.streams import hear_acks
from lending.protocol.messages.senders import Sender, guarded
from lending.protocol.messages.step_messages import StepAnswer
from lending.protocol.messages.task_messages import (
    CONVERSATION_S,
    MAX_ATTACHMENT,
    CallAnswer,
    EffectAnswer,
    OutputAck,
    TaskAck,
    TaskCancel,
    TaskOrder,
    TaskResult,
    TaskSteer,
)
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Heard, ToBorrowers
from mesh.protocol.core.sendable import Unsendable
from mesh.protocol.core.service import Inbound, OnCommand, OnNotice, Service, reply_immediately
from mesh.protocol.effects import Instruct, RecordKind
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.trace import TraceKind
from wire.ids import PeerId
from wire.time import SECOND, Instant
from wire.types import MessageType
from zenmesh import results
from zenmesh.codes import Code, Coded

RECENT = 200  # runs that `agents` lists
LEASE_ENDED = "the lease for this task has ended"


class Runs(Service):
    """Manages the runs on this node's agents."""

    name = "runs"

    def __init__(
        self, context: Context, direct: Direct, parts: LenderState, over_quota: QuotaCheck = lambda *_: None
    ) -> None:
        self._context = context
        self._direct = direct = ToBorrowers(context, direct)
        self._lender = parts
        self._roster = parts.roster
        self._results = parts.results
        self._requests = parts.reviews.requests
        self._backlogs = Backlogs(context, parts.roster, self._results)
        self._unfinished = Unfinished(parts.roster)
        self._output = parts.output
        self._questions = parts.questions
        self._grants = self._questions.grants
        self.stopping = Stopping(context, parts)
        self._steering = Steering(context, parts.files)
        self._instructions = RunInstructions(context, parts, self._steering)
        self._progress = ProgressReports(context, direct, parts)
        self._outcomes = RunOutcomes(context, parts, self._backlogs)
        self._fetching: list[Run] = []  # one entry per directory being fetched, even after the run has ended
        self._recent: deque[results.RecentRun] = deque(maxlen=RECENT)
        self._stopped = StoppedTasks(context, parts, self._on_cancel)
        self.refusals = Refusals(parts, self._stopped, over_quota)
        parts.files.keep_found(self.name, self._needed)

    def messages(self) -> Mapping[MessageType, Inbound]:
        heard = {
            MessageType.TASK: Heard(TaskOrder, self._on_task),
            MessageType.TASK_ACK: Heard(TaskAck, self._results.on_ack),
            MessageType.TASK_CANCEL: Heard(TaskCancel, self._on_cancel),
            MessageType.TASK_STEER: Heard(TaskSteer, self._on_steer),
            MessageType.EFFECT_ANSWER: Heard(EffectAnswer, self._questions.on_effect_answer),
            MessageType.CALL_ANSWER: Heard(CallAnswer, self._questions.on_call_answer),
            MessageType.STEP_ANSWER: Heard(StepAnswer, self._questions.steps.on_answer),
            MessageType.OUTPUT_ACK: Heard(OutputAck, self._output.on_ack),
        }
        parties = {Sender.LEASE_BORROWER: self._has_lease, Sender.RUN_BORROWER: self._has_run}
        heard = guarded(self._context, heard, parties, {MessageType.TASK: self._turn_away})
        return self._direct.table({**heard, MessageType.STREAM_ACKS: hear_acks(heard[MessageType.OUTPUT_ACK].handle)})

    def commands(self) -> Mapping[type, OnCommand]:
        return {LentStop: reply_immediately(self._stopped.stop)}

    def notices(self) -> Mapping[type[msgspec.Struct], OnNotice]:
        return {
            RunSteps: self._of_run(self._progress.on_steps),
            RunProgress: self._of_run(self._progress.on_progress),
            RunOutput: self._of_run(self._run_output),
            StreamsWritten: self._streams_written,
            RunCall: self._of_run(self._questions.call),
            StepAsked: self._step_asked,
            EffectAsked: self._of_run(self._effect_asked),
            EffectDone: self._effect_done,
            EffectReleased: self._effect_released,
            RunSaved: self._of_run(self._run_saved),
            RunUsage: self._run_usage,
            RunEnded: self._run_ended,
            AgentReady: self._agent_is_idle,
            AgentGone: self._agent_is_idle,
        }

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.RUN_RESULT:
            self._results.restore(body)
        elif kind is RecordKind.TURN:
            self._unfinished.restore(body)
        return kind in (RecordKind.RUN_RESULT, RecordKind.TURN)

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [*self._results.records(), *self._unfinished.records()]

    def begin(self, now: Instant, out: Outbox) -> None:
        self._stopped.load()
        self._results.begin(now, out)
        for turn in self._unfinished.stopping():
            if self._results.has(turn.name):  # the node was killed between two records
                self._unfinished.close(turn.name, out)
            elif turn.conversation.agent not in self._roster.agents:
                self._conclude_turn(turn, RunEnded(run=turn.name, lost=True), now, out)

    def stop(self, now: Instant, out: Outbox) -> None:
        """On shutdown, persist each run's final usage, so that its borrower can reclaim the unspent budget.

        The usage is saved in the run's turn record if it has one, and otherwise in a result that reports the run as
        lost. A run that migrated to this node is not reported as lost, because it may resume after the restart.
        """
        runs = {run.name: run for run in self._lender.metering.runs()} | self._roster.runs
        for name, run in runs.items():
            self._unfinished.keep_lines(name, self._output.unacknowledged(name), out)
            if self._unfinished.get(name) is not None:
                self._unfinished.settle(name, run.usage, out)
            elif run.order.allowance is not None and run.moved is None and not self._results.has(name):
                result = TaskResult(run.order.run, None, RESTARTED, lost=True, others_wait=True, usage=run.usage)
                self._results.keep(run.borrower, result, now, out, type_=run.pool.type)
        self._results.write_all(now, out)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        for peer in self._context.speaks_for(link.peer):
            self._resend(peer, now, out)

    def _resend(self, peer: PeerId, now: Instant, out: Outbox) -> None:
        """Resend the messages that a reconnected borrower may have missed.

        TASK_MOVED is sent first, because the borrower ignores reports about a migrated run until it knows the new
        lender.
        """
        results = self._results.of(peer)
        runs = [run for run in self._roster.runs.values() if run.borrower == peer]
        for moved in [*(run.moved for run in runs), *(kept.moved for kept in results.values())]:
            if moved is not None:
                self._direct.send(peer, MessageType.TASK_MOVED, moved, now, out)
        self._output.linked(peer, now, out)
        for lines in filter(None, (kept.lines for kept in results.values())):
            self._output.take_up(peer, lines, now, out)
        for name in (*(run.name for run in runs), *results):
            self._grants.repeat_done(name, now, out)
        self._questions.linked(peer, now, out)
        for run in runs:
            self._progress.send(run, now, out)
        for name in results:
            self._results.repeat(name, now, out)

    # for leases and moves

    def recent(self) -> list[results.RecentRun]:
        """Return the recent runs as rows for display."""
        return [row.copy() for row in self._recent]

    def knows(self, name: str) -> bool:
        """Return True if the run is waiting, running or stopping here, or has an unacknowledged result."""
        return self._under_way(name) or self._results.has(name) or self._lender.metering.has(name)

    def owner(self, peer: PeerId, run: str) -> PeerId:
        """Return the peer ID under which a borrower's run is recorded.

        This is normally `peer`. After a failover, it may be the previous queen of the same swarm, which started the
        run.
        """
        nodes = self._context.speaks_for(self._context.successor_of(peer))
        checks = self.knows, self._questions.steps.has
        return next((node for node in nodes if any(check(run_name(node, run)) for check in checks)), peer)

    def _under_way(self, name: str) -> bool:
        roster = self._roster
        return name in roster.runs or name in roster.stopping or self._backlogs.has(name) or self._grants.has(name)

    def unfetched(self) -> int:
        """Return the number of results that borrowers have not fetched yet."""
        return len(self._results)

    def count_working(self) -> int:
        """Return the number of runs in progress, including stopped ones that are still performing an effect."""
        return len(self._roster.runs.keys() | self._grants.holders())

    def owes_result(self, lent: LentLease) -> bool:
        """Return True if the result of the lease's last run cannot be sent yet.

        The borrower would restart that run if it heard that the lease had ended or moved, so no task follows it.
        """
        return self._questions.steps.delays_ending(lent.last_run)

    def has_result(self, peer: PeerId, run: str) -> bool:
        """Return True if the run has an unacknowledged result, or is stopping and will have one soon."""
        return self._results.has(name := run_name(peer, run)) or name in self._roster.stopping

    def report(self, peer: PeerId, run: str, why_unknown: str, now: Instant, out: Outbox) -> None:
        """Resend a run's result, or report an unknown run as lost. Send nothing while the run is in progress."""
        name = run_name(peer, run)
        if name not in self._roster.runs:
            self._grants.repeat_done(name, now, out)
        # "Lost" would free the run's grants, and the borrower would then refuse the results that are being sent.
        if not (self._results.repeat(name, now, out) or self._under_way(name) or self._questions.steps.has(name)):
            unknown = TaskResult(run, None, why_unknown, lost=True, uncounted=True)
            self._direct.send(peer, MessageType.TASK_RESULT, unknown, now, out)

    def admit(self, run: Run, now: Instant, out: Outbox) -> None:
        """Assign a run to its lease, and start it as soon as possible."""
        self._roster.occupy(run, out)
        run.admitted = now
        self._steering.open(run, now)
        run.row = {
            "agent": run.lent.agent.name,
            "type": run.pool.type,
            "borrower": self._context.name_of_peer(run.payer),
            "task": run.order.task,
            "started_ms": self._context.wall_ms(now),
            "ended_ms": None,
            "outcome": None,
        }
        self._recent.append(run.row)
        self._lender.history.began(run, now, out)
        if run.moved is not None:
            self._direct.send(run.borrower, MessageType.TASK_MOVED, run.moved, now, out)
            if run.order.allowance is not None:  # the last allowance increase may have been sent to the source
                self._progress.send(run, now, out)
        self.start(run, now, out)
        self._instructions.expect(run, out, comes=True)

    def start(self, run: Run, now: Instant, out: Outbox) -> None:
        """Start the run once its directories have arrived and its agent has cleaned up after the last task."""
        order, agent = run.order, run.lent.agent
        if run.started or run.awaited or not agent.ready:
            return
        is_own, is_hosted = run.borrower == self._context.me.peer, self._roster.is_hosted(agent.pool)
        if is_hosted and not is_own:  # it was leased before its code was replaced
            self._finish(
                run, RunEnded(run=run.name, error="the agent is now hosted", lost=True, interrupted=True), now, out
            )
            return
        if order.code_revision > agent.revision:  # the pool was rolled back after its offer
            why = f"the task has revision {order.code_revision}, but the agent has only revision {agent.revision}"
            error = Coded(Code.REVISION_TOO_HIGH, why)
            self._finish(run, RunEnded(run=run.name, error=error, lost=True, interrupted=True), now, out)
            return
        if why := self._roster.schemas.why_unfit(run.pool.type, order, run.schema):  # a deploy may be more recent
            error = Coded(Code.SCHEMA_MISMATCH, f"the lender refused the task: {why}")
            self._finish(run, RunEnded(run=run.name, error=error, lost=True, interrupted=True), now, out)
            return
        if order.hints is None or not agent.checks_input:
            run.warning = self._roster.schemas.why_outdated(run.pool.type, order, run.schema)
        is_strict = (is_hosted or order.session) and not (order.cleanup or order.schema)
        if run.warning and is_strict and self._roster.schemas.ignores_undeclared(run.pool.type):
            error, run.warning = Coded(Code.INVALID_INPUT, run.warning), ""
            self._finish(run, RunEnded(run=run.name, error=error, error_type="InvalidInput"), now, out)
            return
        run.schema = self._roster.schema_hash(agent.pool)
        run.started = True
        agent.ready = False
        agent.worked = True
        run.release = agent.release
        if run.release:  # a short task needs no extra message, because its result names the release
            self._context.timers.set(("release", run.name), now + SECOND, partial(self._progress.send, run))
        run.confined |= bool(run.pool.knows or agent.pool.knows or order.works_on)
        run.saves_progress = self._instructions.saves_progress(run)
        progress = progress_for(run)
        state = progress.state if order.repo and progress.state else self._instructions.state_for(run)
        turn = self._open_turn(run, now, out)
        task = self._instructions.build(run, turn, progress, state, now, out)
        out.add(Instruct(order=task))
        if progress.state or state:
            out.trace(TraceKind.CHECKPOINT, run=order.run, step="restored")

    def _open_turn(self, run: Run, now: Instant, out: Outbox) -> Turn | None:
        """Persist a record of a coding agent's run, so that its checkpoint can be delivered even after a crash.

        Does nothing and returns None for other agents, or if the borrower does not accept checkpoints.
        """
        pool = run.pool
        if not (run.order.takes_checkpoints and pool.coding_agent):
            return None
        turn = Turn(
            conversation=self._lender.conversations.after(run, None, now),
            lease=run.order.lease,
            coding_agent=pool.coding_agent,
            private=is_private(run),
            moved=run.moved,
        )
        self._unfinished.open(turn, out)
        return turn

    def lose(self, run: Run, why: str, now: Instant, out: Outbox) -> None:
        """End a run that could not start."""
        self._finish(run, RunEnded(run=run.name, error=why, lost=True), now, out)

    def abandon(self, run: Run, now: Instant, out: Outbox, why: str = "") -> None:
        """Stop a run whose lease has ended. A coding agent still saves its work, and its result is sent later."""
        if run.started:
            out.add(Instruct(order=StopRun(run=run.name)))
        if self._unfinished.get(run.name) is not None:
            self._unfinished.stop(run.name, why or LEASE_ENDED, expired=now >= run.lent.ends)
        self._lender.conversations.turn_ended(run, None, now, out)
        self._backlogs.give_back(run.lent, now, out)
        self._over(run, "stopped", now, out)

    def moved(self, run: Run, to: PeerId, now: Instant, out: Outbox) -> None:
        """Forget a run that has moved to another node."""
        if (arrived := self._roster.arriving.get(run.order.lease)) is not None:
            arrived.left()
        self._lender.metering.close(run.name, now, out)
        self._unfinished.close(run.name, out)
        self._grants.release_run(run.name, now, out)
        self._lender.conversations.turn_moved(run, to, now, out)
        self._backlogs.give_back(run.lent, now, out)
        self._over(run, "moved", now, out)

    def cancel(self, covers: Covers, now: Instant, out: Outbox) -> bool:
        """Stop the runs that match the predicate `covers`.

        Return True once all of those runs have fully stopped and their files are no longer being fetched.
        """
        runs = (*self._roster.runs.values(), *self._fetching)
        found = [run for run in runs if covers(run.borrower, run.order.task, run.order.conversation)]
        for run in found:
            self._on_cancel(run.borrower, TaskCancel(run.order.run), now, out)
        stopping = self._roster.stopping.items()
        return not (found or any(covers(peer, task_in(name), id_) for name, (peer, id_) in stopping))

    # messages from borrowers

    def _has_lease(self, peer: PeerId, order: Any) -> bool:
        return self._roster.is_borrower(peer, order.lease)

    def _has_run(self, peer: PeerId, body: Any) -> bool:
        name = run_name(peer, body.run)
        return self.knows(name) or self._output.has(name) or self._questions.steps.has(name)

    def _turn_away(self, peer: PeerId, order: TaskOrder, now: Instant, out: Outbox) -> None:
        if order.ahead and not self.knows(run_name(peer, order.run)):
            self._direct.send(peer, MessageType.TASK_RESULT, unstarted(order), now, out)
        else:
            self.report(peer, order.run, LEASE_ENDED, now, out)

    def _on_task(self, peer: PeerId, order: TaskOrder, now: Instant, out: Outbox) -> None:
        lent = self._roster.leases[order.lease]
        if self.knows(run_name(peer, order.run)) or now >= lent.ends or (order.ahead and self.owes_result(lent)):
            self._turn_away(peer, order, now, out)
        elif lent.run is None:
            self._begin(lent, order, now, out)
        elif not (order.ahead and self._backlogs.add(lent, order, now, out)):
            self._turn_away(peer, order, now, out)

    def _begin(self, lent: LentLease, order: TaskOrder, now: Instant, out: Outbox) -> None:
        peer = lent.borrower = self._context.successor_of(lent.borrower)
        if (refusal := self.refusals.refusal(lent, order, now)) is not None:
            self._direct.send(peer, MessageType.TASK_RESULT, refusal, now, out)
            return
        self._open_run(lent, order, now, out)

    def revise(self, lent: LentLease, order: TaskOrder, now: Instant, out: Outbox) -> None:
        """Start a run that revises a change.

        The borrower does not track this run, so no progress, output or result is sent to it.
        """
        self._stopped.forget(lent.borrower, order.task)
        self._open_run(lent, order, now, out)

    def _is_revision(self, run: Run) -> bool:
        return self._requests.is_revision(run.borrower, run.order.conversation, run.order.run)

    def _open_run(self, lent: LentLease, order: TaskOrder, now: Instant, out: Outbox) -> None:
        peer, pool, roots = lent.borrower, lent.agent.pool, input_roots(order)
        input_size = len(order.input)
        if order.works_on:
            if not self._requests.is_revision(peer, order.conversation, order.run):
                self._lender.reviews.ordered(lent, order, now, out)
            needed = self._lender.reviews.needed_by(peer, order, pool)
            order = self._lender.drafts.prepare(peer, order, pool, now, out, needed)
        caller, key = origin_of(lent, order)
        run = Run(order, lent, pool, self._lender.keys.for_agent(caller, pool.type, key, now), awaited=len(roots))
        if order.session_state:
            run.session_state, run.order = order.session_state, replace(order, session_state=b"")
        run.preface = len(order.input) - input_size
        run.schema = order.began or None
        # Inherit `confined` now: a run can end or move before it starts, and that rewrites its conversation.
        before = self._lender.conversations.held(peer, order.conversation) if order.resumes else None
        run.confined = before is not None and before.confined
        self._context.counters["runs_started"] += 1
        self.admit(run, now, out)
        for root in roots:
            self._fetching.append(run)
            is_small = root in (*order.attachments, order.personal)
            limit = MAX_ATTACHMENT if is_small else self._roster.disk_limit(pool.type)
            self._lender.files.fetch(root, peer, partial(self._fetched, run, root), now, out, limit)
        if roots:  # report the transfer only if it takes more than a second
            self._context.timers.set(
                ("on its way", run.name), now + SECOND, partial(self._progress.send_fetching, run)
            )

    def _fetched(self, run: Run, root: bytes, error: str, now: Instant, out: Outbox) -> None:
        self._fetching.remove(run)
        out.notify(FilesCame(run, root, self._lender.files.size(root)))
        if self._roster.runs.get(run.name) is not run:
            return  # cancelled meanwhile
        run.awaited -= 1
        if error:
            self.lose(run, f"failed to fetch the task's files: {error}", now, out)
        elif not run.awaited:
            self._context.timers.cancel(("on its way", run.name))
            if run.note:
                self._progress.on_progress(run, RunProgress(run=run.name, permille=0), now, out)
            self.start(run, now, out)

    def _on_steer(self, peer: PeerId, steer: TaskSteer, now: Instant, out: Outbox) -> None:
        if steer.allowance is not None and (run := self._roster.runs.get(run_name(peer, steer.run))) is not None:
            self._lender.metering.allow(run, steer.allowance, out)
        self._steering.on_steer(peer, steer, now, out)

    def _on_cancel(self, peer: PeerId, cancel: TaskCancel, now: Instant, out: Outbox) -> None:
        self._backlogs.cancel(name := run_name(peer, cancel.run))
        if (run := self._roster.runs.get(name)) is None:
            return
        run.is_stopping = True
        if run.started:
            out.add(Instruct(order=StopRun(run=run.name)))
        else:
            self._finish(run, RunEnded(run=run.name, error="cancelled"), now, out)

    # reports from agents

    def _of_run(self, handle: Callable[[Run, Any, Instant, Outbox], None]) -> OnNotice:
        """Wrap a handler so that it receives the notice's run. Notices about ended runs are dropped."""

        def on_notice(notice: Any, now: Instant, out: Outbox) -> None:
            if (run := self._roster.runs.get(notice.run)) is not None:
                handle(run, notice, now, out)

        return on_notice

    def _streams_written(self, notice: StreamsWritten, now: Instant, out: Outbox) -> None:
        for name, written in notice.parts:
            if (run := self._roster.runs.get(name)) is not None:
                self._output.written.write(run, written, now, out)

    def _run_output(self, run: Run, notice: RunOutput, now: Instant, out: Outbox) -> None:
        if notice.written is not None:
            self._output.written.write(run, notice.written, now, out)
        if not notice.lines:
            return
        self._lender.history.record_events(run, notice.lines, out)
        if not self._is_revision(run):
            self._output.write(run, notice.lines, now, out)
        self._steering.on_output(run, notice.lines, now, out)

    def _run_saved(self, run: Run, notice: RunSaved, now: Instant, out: Outbox) -> None:
        if not self._direct.reaches(run.borrower):
            self._unfinished.keep_lines(run.name, self._output.unacknowledged(run.name), out)
        turn = self._unfinished.get(run.name)
        if not run.saves_progress and (turn is None or turn.private):
            return
        self._progress.offer_checkpoint(run, notice, now, out)

    def _run_usage(self, notice: RunUsage, now: Instant, out: Outbox) -> None:
        if (counted := self._lender.metering.record_usage(notice, now, out)) is not None:
            self._lender.history.used(counted, notice, now, out)
            self._unfinished.count(counted.name, counted.usage)
            self._requests.count(counted, now, out)
        if (run := self._roster.runs.get(notice.run)) is not None:
            self._progress.send(run, now, out)

    def _effect_asked(self, run: Run, notice: EffectAsked, now: Instant, out: Outbox) -> None:
        try:
            self._questions.ask_effect(run, notice.key, now, out, polls=notice.polls, timeout_ms=notice.timeout_ms)
        except Unsendable as error:
            why = f"cannot send the effect key: {error}"
            out.add(Instruct(order=StopRun(run=run.name, kill_reason=why)))  # it may hold another grant
            self._finish(run, RunEnded(run=run.name, error=why), now, out)

    def _step_asked(self, notice: StepAsked, now: Instant, out: Outbox) -> None:
        self._questions.steps.ask(self._roster.runs.get(notice.run), notice, now, out)

    def _effect_done(self, notice: EffectDone, now: Instant, out: Outbox) -> None:
        if self._under_way(notice.run):
            self._questions.finish_effect(notice.run, notice.key, now, out)

    def _effect_released(self, notice: EffectReleased, now: Instant, out: Outbox) -> None:
        self._grants.release(notice.run, notice.key, now, out)
        if (run := self._roster.runs.get(notice.run)) is not None and run.has_history:
            self._questions.expect_exception(now)

    def _run_ended(self, notice: RunEnded, now: Instant, out: Outbox) -> None:
        self._grants.release_run(notice.run, now, out)
        if notice.changed and (metered := self._lender.metering.run(notice.run)) is not None:
            self._lender.history.changed(metered, notice, out)
        if (run := self._roster.runs.get(notice.run)) is not None:
            self._finish(run, notice, now, out)
        elif (turn := self._unfinished.get(notice.run)) is not None:
            self._conclude_turn(turn, notice, now, out)
        elif (run := self._lender.metering.run(notice.run)) is not None and (run.has_history or run.order.session):
            self._confirm_stop(run, now, out)
        self._lender.metering.close(notice.run, now, out)

    def _confirm_stop(self, run: Run, now: Instant, out: Outbox) -> None:
        """Tell the borrower that a cancelled run has stopped, so that its cleanup or the next turn need not wait."""
        if run.is_stopping and now < run.lent.ends:
            stopped = TaskResult(run.order.run, None, "cancelled", lost=True, usage=run.usage)
            self._questions.steps.send_ending(run.name, stopped, now, out)

    def _agent_is_idle(self, notice: AgentReady | AgentGone, now: Instant, out: Outbox) -> None:
        """Handle a notice that an agent is idle or has exited.

        If any of the agent's runs are still stopping, report them as lost. The runtime always reports saved work
        before it sends this notice, so there is nothing more to wait for.
        """
        self._grants.release_agent(notice.agent, now, out)
        for turn in self._unfinished.stopping():
            if turn.conversation.agent == notice.agent:
                self._conclude_turn(turn, RunEnded(run=turn.name, lost=True), now, out)

    # the end of a run

    def _conclude_turn(self, turn: Turn, ended: RunEnded, now: Instant, out: Outbox) -> None:
        """Send the result and checkpoint of a run whose lease has ended. Include the agent's answer, if any."""
        borrower, run = turn.conversation.borrower, turn.conversation.run
        result = self._outcomes.result_after_lease(turn, ended, now)
        if self._lender.conversations.keep_state(turn.conversation, ended.state, ended.state_size, now, out):
            result = replace(result, conversation_s=CONVERSATION_S)
        if turn.moved is not None:
            self._direct.send(borrower, MessageType.TASK_MOVED, turn.moved, now, out)
        draft = self._lender.drafts.of_turn(turn.conversation)
        result = self._reviewed(draft, ended, fit_result(with_checkpoint(result, turn, ended)), now, out)
        if turn.lines is not None:
            self._output.take_up(borrower, turn.lines, now, out)
        lines = self._output.unacknowledged(turn.name)
        if not self._requests.is_revision(borrower, turn.conversation.id, run):
            self._results.keep(
                borrower, result, now, out, turn.moved, turn.conversation.type, ended.files_size, lines
            )
        self._unfinished.close(turn.name, out)
        if (arrived := self._roster.arriving.get(turn.lease)) is not None:  # so it never resumes from the stale copy
            arrived.ended(now, out)
        self._results.flush(now, out)

    def _finish(self, run: Run, ended: RunEnded, now: Instant, out: Outbox) -> None:
        """End a run: store its result until the borrower acknowledges it, and start the next task in the backlog."""
        if stopped := self._stopped.why_stopped(run.borrower, run.order.task):
            ended = replace(ended, value=None, error=stopped, lost=False, trouble=False, out_of_tokens=False)
        result = replace(self._outcomes.result(run, ended, now), release=run.release, written=ended.written)
        lent, result = run.lent, fit_result(result)
        outcome = "stopped" if stopped else "lost" if result.lost else "failed" if result.error else "done"
        if result.suspended is not None:
            outcome = "suspended"
        self._roster.vacate(run, outcome, out)
        if (turn := self._unfinished.get(run.name)) is not None:
            result = with_checkpoint(result, turn, ended)
        state = None if result.lost and turn is None else ended.state
        kept = self._lender.conversations.turn_ended(run, state, now, out, ended.state_size)
        if kept and (turn is None or state is not None):  # otherwise the borrower may have a newer history
            result = replace(result, conversation_s=CONVERSATION_S)
        if kept and not result.lost and (saved := self._instructions.saved_state(run)):
            result = replace(result, checkpoint=saved)
        self._context.counters["runs_ended"] += 1
        self._over(run, outcome, now, out, result.error)
        result = self._reviewed(self._lender.drafts.of_run(run), ended, result, now, out)
        lent.room, lent.last_run = result.room, run.name
        if outcome == "lost" or result.others_wait or self.owes_result(lent):
            self._backlogs.give_back(lent, now, out)
        lines = self._output.unacknowledged(run.name)
        if not self._is_revision(run):
            self._results.keep(run.borrower, result, now, out, run.moved, run.pool.type, ended.files_size, lines)
        self._unfinished.close(run.name, out)
        while lent.backlog and lent.run is None:
            self._on_task(run.borrower, self._backlogs.take(lent), now, out)
        if lent.backlog:
            self._results.flush_soon(now)
        else:
            self._results.flush(now, out)

    def _reviewed(
        self, draft: Draft | None, ended: RunEnded, result: TaskResult, now: Instant, out: Outbox
    ) -> TaskResult:
        """If the run worked on this node's project, open a review of its change. Return the result to send."""
        if draft is not None:
            result = self._lender.reviews.turn_ended(draft, ended, result, now, out)
        return result if result.proposal is None else fit_result(result)

    def _over(self, run: Run, outcome: str, now: Instant, out: Outbox, error: str = "") -> None:
        """Release a run's resources, regardless of how it ended on this node."""
        if run.row is not None:
            run.row.update({"ended_ms": self._context.wall_ms(now), "outcome": outcome})
        self._lender.history.ended(run, outcome, error, now, out)
        self._instructions.expect(run, out, comes=False)
        self._context.timers.cancel(("on its way", run.name))
        self._context.timers.cancel(("release", run.name))
        self._output.close(run, now, out)
        self._progress.withdraw_saved(run, 0)
        self._questions.close(run)
        self._questions.steps.close(run.name, now)
        self._lender.drafts.told(run, self._steering.close(run, now), out)
        if (arrived := self._roster.arriving.get(run.order.lease)) is not None:
            arrived.ended(now, out)

    def _needed(self, now: Instant) -> list[bytes]:
        return [root for run in self._roster.runs.values() for root in input_roots(run.order)]
