"""The node's side of an agent on a Ray cluster.

Orders are forwarded to the worker. The worker's reports are forwarded to the node after the files that they refer to
have been fetched. If the worker is lost, its run is reported as lost so that the borrower retries, and Ray schedules
a new actor.
"""

from __future__ import annotations

import math
import os
from collections import deque
from contextlib import suppress

import msgspec
import trio

from lending.agents.context import LOGGER, AgentContext, Backoff, first_error
from lending.agents.run.lines import PROVED_S, RUN_ENDED, Move
from lending.common.threads import in_thread
from lending.gateway.messages import Close
from lending.protocol.common.task_events import escaped
from lending.protocol.effects.agent_io import (
    AgentGone,
    AgentReady,
    AnswerEffect,
    AnswerStep,
    CheckDependencies,
    CopyRun,
    DeleteKept,
    DependenciesChecked,
    DropRun,
    EffectAsked,
    EffectDone,
    EffectReleased,
    FreezeRun,
    KeptDeleted,
    RunCopied,
    RunEnded,
    RunOutput,
    RunProgress,
    RunSaved,
    RunTask,
    StepAsked,
    ThawRun,
)
from lending.protocol.effects.step_reports import RunSteps
from lending.ray.channel import Channel
from lending.ray.cluster import AVOID_S, Cluster
from lending.ray.messages import (
    SCHEMA,
    Disconnect,
    Hello,
    Logged,
    Lost,
    Placed,
    Queued,
    RemoteError,
    StartActor,
    StartAgent,
)
from lending.ray.programs import pack_programs, programs_of
from lending.ray.run import RemoteRun
from wire.errors import ZenmeshError
from zenmesh.codes import Code, Coded, code_in

STUCK_S = 120.0  # the time that a worker has to end a stopped run and send its files
LOST = "its Ray worker was lost"
NOT_COPIED = "failed to copy its files from the Ray worker"


class RayAgent:
    """One agent on a Ray cluster. Whenever its actor exits, a new one is started."""

    _channel: Channel  # these three attributes belong to the current actor
    _nursery: trio.Nursery
    _reports: trio.MemorySendChannel[msgspec.Struct]

    def __init__(self, place: AgentContext, cluster: Cluster) -> None:
        self.context = place
        self.run: RemoteRun | None = None
        self.ready: AgentReady | None = None  # the report to send while the agent is idle
        self.started = False  # True once a worker has accepted the agent
        self.sandbox_problem = ""  # why that worker has no sandbox
        self._cluster = cluster
        self._placed: Placed | None = None
        self._failure = ""  # why the current actor is being stopped
        self._programs = b""  # the root of the programs that were sent to the worker
        self._move = Move.NONE
        self._runs: deque[str] = deque(maxlen=2)  # the last two: a copy may be reported after its run ended
        self._checks: dict[bytes, CheckDependencies] = {}  # the checks that wait for the worker's answer
        self._deleted: KeptDeleted | None = None  # the worker's answer to the last `DeleteKept`

    # orders

    def begin(self, order: RunTask) -> None:
        """Start a task. The agent must be free."""
        self.run, self.ready = RemoteRun(order, self.context, self._channel, self._nursery), None
        self._runs.append(order.run)
        self._channel.send(order)

    def steer(self, order: AnswerEffect | AnswerStep | CopyRun | FreezeRun | ThawRun | DropRun) -> None:
        """Forward an order about the current run to the worker."""
        match order, self._move:
            case FreezeRun(), Move.NONE:
                self._move = Move.FREEZING
            case ThawRun(), Move.FREEZING | Move.FROZEN:
                self._move = Move.NONE
            case DropRun(), Move.FREEZING | Move.FROZEN:
                self._move = Move.DROPPED
                self._reports.send_nowait(order)  # the worker reports no end of a dropped run
        self._channel.send(order)
        self.context.changes.notify()

    def check(self, order: CheckDependencies) -> None:
        """Ask the worker which dependencies it lacks. The worker must have started."""
        self._checks[order.check] = order
        self._channel.send(order)

    async def delete(self, order: DeleteKept) -> bool:
        """Ask the worker to delete its copies of a borrower's files. Return False if any remain.

        If the worker has exited, there is nothing to do, because it removes all its files on exit.
        """
        if not self.started:
            return True
        self._deleted = None
        self._channel.send(order)
        if not await self.context.changes.within(STUCK_S, lambda: self._deleted or not self.started):
            self._fail(f"its Ray worker did not delete a borrower's files within {STUCK_S:.0f} s")
        return self._has_deleted()

    def _has_deleted(self) -> bool:
        return self._deleted is not None and self._deleted.done

    async def retire_if_outdated(self) -> None:
        """Schedule the agent to restart after its current run, if it is outdated or unhealthy.

        The agent is outdated if its program files have changed. It is unhealthy if it has no Ray worker, or if its
        worker has no sandbox.
        """
        with suppress(OSError, ZenmeshError):
            fit = self.started and not self.sandbox_problem
            if fit and await in_thread(pack_programs, self.context) == self._programs:
                return
        self._cluster.avoid_none()
        self.context.retire()

    # actors

    async def live(self) -> None:
        """Keep an actor running until the agent is retired."""
        backoff, context = Backoff(), self.context
        await in_thread(context.workspace.reset)
        self._gone(Coded(Code.AGENT_STARTING, f"it waits for the Ray cluster at {context.pool.address}"))
        while not context.retired:
            began = trio.current_time()
            self._placed, self._failure = None, ""
            try:
                await self._use_actor()
            except* (OSError, RemoteError) as group:
                self._failure = str(first_error(group))
            proved = self.started and (self.run is not None or trio.current_time() - began > PROVED_S)
            await self._after_actor()
            if self._failure:
                await context.pause(backoff.pause(proved=proved))

    async def _use_actor(self) -> None:
        programs_of(self.context)  # check first, so that this error is not blamed on a worker
        pool, avoided = self.context.pool, self._cluster.avoided()
        async with await self._cluster.connect() as stream, trio.open_nursery() as self._nursery:
            self._channel = Channel(stream, self.context.host.chunks)
            self._reports, reports = trio.open_memory_channel[msgspec.Struct](math.inf)
            self._channel.send(StartActor(pool.cpus, pool.gpus, tuple(avoided)))
            self._nursery.start_soon(self._pass_reports, reports)
            self._nursery.start_soon(self._end_when_retired)
            self._nursery.start_soon(self._end_when_stuck)
            if avoided:  # if no other Ray node has room, the avoided ones get another try
                self._nursery.cancel_scope.deadline = trio.current_time() + AVOID_S
            await self._channel.run(self._take, self._serve)
            if not self._failure:  # the bridge has ended, which is no fault of the worker
                self._placed = None
                self._fail(self._cluster.why_ended())

    async def _end_when_retired(self) -> None:
        await self.context.changes.until(lambda: self.context.retired and self.run is None)
        self._nursery.cancel_scope.cancel()

    async def _end_when_stuck(self) -> None:
        """End the Ray actor if a run that was told to stop does not end in time.

        Ray cannot detect such a hang, because it monitors only the actor and not the worker process.
        """
        changes = self.context.changes
        while True:
            await changes.until(lambda: self.run and self.run.reason)
            if not await changes.within(STUCK_S, lambda: not (self.run and self.run.reason)):
                self._fail(f"its Ray worker did not stop a task within {STUCK_S:.0f} s")

    def _fail(self, reason: str) -> None:
        self._failure = self._failure or self._with_host(reason)
        self._nursery.cancel_scope.cancel()

    def _with_host(self, reason: str) -> str:
        return escaped(f"{self._placed.host}: {reason}" if self._placed else reason)

    async def _after_actor(self) -> None:
        context = self.context
        if self._failure:
            LOGGER.warning("agent %s: %s", context.name, self._failure)
            context.log.note(self._failure)
            if self._placed and not self.started:
                self._cluster.avoid(self._placed.node, self._failure)
        self.ready, self.started, self.sandbox_problem = None, False, ""
        context.changes.notify()
        while self._checks:
            check, order = self._checks.popitem()
            context.report(DependenciesChecked(check=check, missing=order.dependencies))
        if (run := self.run) is not None:  # the node has all of a frozen run, so its move can still succeed
            await context.changes.until(lambda: self._move is not Move.FROZEN or run.reason)
            await run.close()
            if self._move is not Move.DROPPED:
                context.report(RunEnded(run=run.order.run, error=run.reason or LOST, lost=not run.reason))
            if self._move is Move.FREEZING:
                context.report(RunCopied(run=run.order.run, error=RUN_ENDED, final=True))
            self.run, self._move = None, Move.NONE
        if self._failure:
            context.count_failure()
        if self._failure or context.retired:
            self._gone(self._failure or Coded(Code.AGENT_RESTARTING, "it starts again with new settings"))

    def _gone(self, reason: str) -> None:
        self.context.report(AgentGone(agent=self.context.name, reason=str(reason), code=code_in(reason)))

    async def _start_agent(self) -> None:
        context = self.context
        try:
            self._programs = await in_thread(pack_programs, context)
            names = map(os.fsencode, context.pool.environment)
            order = StartAgent(
                name=context.name,
                pool=context.pool,
                directory=str(context.host.directory),
                programs=self._programs,
                hidden=tuple(map(str, context.setup.sandbox.hidden)),
                environment={name: os.environb[name] for name in names if name in os.environb},
            )
            self.sandbox_problem, self.started = await self._channel.ask(order), True
        except (OSError, ZenmeshError) as error:
            self._fail(str(error))

    # messages from the bridge and the worker

    def _take(self, message: msgspec.Struct) -> None:
        pool = self.context.pool
        match message:
            case Queued():
                waits = f"it waits for a Ray worker with room for cpus = {pool.cpus:g}, gpus = {pool.gpus:g}"
                self._gone(Coded(Code.AGENT_STARTING, "; not ".join([waits, *self._cluster.avoided().values()][:2])))
            case Placed():
                self._placed, self._nursery.cancel_scope.deadline = message, math.inf
                self.context.log.note(f"starting on {message.host}, Ray node {message.node}")
                self._gone(Coded(Code.AGENT_STARTING, f"it waits for its start on {escaped(message.host)}"))
            case Hello() if message.schema != SCHEMA:
                self._fail("its Ray worker runs a different version of zenmesh")
            case Hello():
                self._nursery.start_soon(self._start_agent)
            case Lost():
                self._fail(message.reason)
            case Logged():
                self.context.log.write(message.text)
            case KeptDeleted():
                self._deleted = message
                self.context.changes.notify()
            case Disconnect() if self.run:
                self.run.connections.close(message.connection)
            case _ if self._is_its_own(message):
                self._reports.send_nowait(message)

    def _is_its_own(self, report: msgspec.Struct) -> bool:
        """Return True if the node should accept this report from the Ray worker.

        The report must concern this agent or one of its runs. Token usage reports and task socket calls are always
        rejected, because the node handles both itself.
        """
        match report:
            case AgentReady() | AgentGone():
                return report.agent == self.context.name
            case DependenciesChecked():
                return report.check in self._checks
            case EffectAsked() | EffectDone() | EffectReleased() | StepAsked():
                return report.run in self._runs
            case RunProgress() | RunSteps() | RunOutput() | RunCopied() | RunEnded() | RunSaved():
                return report.run in self._runs
        return False

    async def _serve(self, request: msgspec.Struct) -> object:
        if self.run is None and isinstance(request, Close):  # the run was dropped before it had stopped
            return None
        if self.run is None:
            raise RemoteError(RUN_ENDED)
        return await self.run.serve(request)

    async def _pass_reports(self, reports: trio.MemoryReceiveChannel[msgspec.Struct]) -> None:
        async for report in reports:
            match report:
                case AgentReady() if self.run or self.context.retired:
                    continue
                case AgentReady():
                    self.ready = report
                case AgentGone():
                    self.context.count_failure()
                    redacted = self._with_host(self.context.log.without_quotes(report.reason))
                    LOGGER.warning("agent %s: %s", self.context.name, redacted)
                    report = AgentGone(agent=report.agent, reason=self._with_host(report.reason))
                    self.ready = None
                case DependenciesChecked():
                    self._checks.pop(report.check, None)
                case RunCopied():
                    if not await self._fetch(report.root):
                        report = RunCopied(run=report.run, error=NOT_COPIED, final=report.final)
                    if report.final and self._move is Move.FREEZING:
                        self._move = Move.NONE if report.error else Move.FROZEN
                case RunSaved() if not await self._fetch(report.files, report.state):
                    continue
                case RunEnded():
                    if not await self._fetch(report.files, report.output_files, report.state):
                        report = RunEnded(run=report.run, error=NOT_COPIED, lost=True, log=report.log)
                    if self.run is not None:  # add the refused hosts, which only the node's gateway knows
                        if report.lack is not None:
                            self.context.shared.note_request(report.lack)
                        warning = self.run.with_refusals(report.warning)
                        report = msgspec.structs.replace(report, warning=warning)
                    await self._forget(report.run)
                case DropRun():
                    await self._forget(report.run)
                    continue
            self.context.report(report)

    async def _fetch(self, *roots: bytes | None) -> bool:
        try:
            await self._channel.fetch(*roots)
        except ZenmeshError as error:
            LOGGER.error("agent %s: %s: %s", self.context.name, NOT_COPIED, error)
            return False
        return True

    async def _forget(self, run: str) -> None:
        if self.run is not None and self.run.order.run == run:
            await self.run.close()
            self.run, self._move = None, Move.NONE
            self.context.changes.notify()
