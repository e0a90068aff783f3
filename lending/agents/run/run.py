"""The parts of a run that all modes share: its files, gateway, socket and limits, and the report of its end.

    if await run.open():                      # files, gateway, socket, the project's setup
        async with run.attended(process, …):  # time, disk, live output, calls
            …                                 # the mode sets run.outcome
    await run.check()                         # it may clear the outcome: then open it again
    await run.finish()                        # packs the results, then reports RunEnded

`states.py` defines the states that these calls move it through.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import cached_property, partial

import trio
from msgspec.structs import replace

from lending.agents.calls import TaskSocket
from lending.agents.context import LOGGER, MAX_ERROR, MAX_VALUE, STOP_S, AgentContext, first_error
from lending.agents.run import earlier, steps
from lending.agents.run.causes import cause_of
from lending.agents.run.durable_steps import DurableSteps
from lending.agents.run.git_steps import ASKED, ONE_COMMIT, REVIEWED, GitSteps
from lending.agents.run.image import enter_image
from lending.agents.run.live import LiveOutput
from lending.agents.run.mid_turn import checkpoint, save_meanwhile
from lending.agents.run.project import ProjectSteps, failure, on_one_line
from lending.agents.run.run_files import RunFiles, keep_workspace
from lending.agents.run.saved_progress import pack_progress, restore_progress, save_progress
from lending.agents.run.states import NEXT, RunState, Start
from lending.agents.run.talk import BorrowerInput
from lending.common.threads import in_thread
from lending.gateway.control import uses_gateway
from lending.gateway.messages import NOT_ASKED, UpstreamError
from lending.gateway.refused import with_refused
from lending.gateway.waits import SLOW
from lending.protocol.common.task_events import Wait
from lending.protocol.costs.spending import NO_LIMITS, NO_USAGE, Limits, Quota
from lending.protocol.effects.agent_io import (
    Awaited,
    Check,
    Mode,
    Project,
    RunEnded,
    RunProgress,
    RunSaved,
    RunTask,
    RunUsage,
    TellRun,
)
from lending.sandbox.images.lender import mismatch_in
from lending.sandbox.images.manifests import BadImage
from lending.sandbox.processes import Ended, Process
from lending.sandbox.program import TASK_SOCKET
from lending.sandbox.supervisor import LOOK_S
from lending.workspaces import recovery
from lending.workspaces.interrupted import attempt_name
from wire.errors import ZenmeshError
from zenmesh import files
from zenmesh.coding.presets import PRESETS
from zenmesh.common.log_notes import NOTE_TAG
from zenmesh.files.git.returned import tree_id
from zenmesh.files.lender.untouched import Untouched
from zenmesh.files.trees.errors import UnusableChange

MEASURE_S = LOOK_S  # the minimum interval between measurements of an agent's disk usage
MEASURE_SHARE = 10  # the interval is also at least this many times the duration of the last measurement
ENTRY_S = 5e-6  # the estimate for one file, until there is a measurement
FIX_THE_CAUSE = "Fix the cause, and do not weaken the check. Then answer the whole request again."
SLOW_MODEL = "the model is responding slowly"
_NO_PROJECT = Project()


class Run:
    """The state of one `RunTask`, from its arrival until it ends or moves to another node."""

    def __init__(self, order: RunTask, place: AgentContext) -> None:
        self.order = order
        self.state = RunState.NEW
        self.start: Start | None = None  # None until it has files
        self.outcome: RunEnded | None = None  # the result, before any files are attached
        self.reason = ""  # why the node is stopping the run
        self.is_failing = False  # `reason` is a failure of this attempt, so a later attempt is a retry
        self.is_out_of_quota = False  # the gateway refuses its requests, and a later attempt continues it
        self.has_waited = False  # it has spent part of its time limit waiting for other tasks
        self._commit = ""  # the commit of the copy of `knows`
        self.aborted = False  # this machine cannot continue the run, but another one may
        self.uses_state = False  # its agent can resume from its saved state
        self.attempt = ""  # the run's name in `Interrupted`, if only `state` and `out` need to be kept
        self.was_given = False  # a process has received the task
        self.is_unattended = False  # a shared process is working on it, but `attended` is not needed yet
        self.resumed = False  # another process or attempt began the run; `open` sets this for each process
        self.deadline = trio.current_time() + order.duration_s
        self.notes: list[str] = []  # text that a coding agent receives before its prompt
        self.feedback = ""  # text that a coding agent receives in place of its prompt
        self.is_command = False  # the prompt is a coding agent's slash command, which may not need the model
        self.live = LiveOutput(order.run, place.report, place.host.streams, place.changes.notify)
        self.talk = BorrowerInput(order, place)
        self.steps = DurableSteps(order, place.report)
        self.socket: TaskSocket | None = None
        if order.calls and place.host.call_server is not None:
            self.socket = TaskSocket(order.run, place.host.call_server, place.report)
        self.refused: list[str] = []  # the hosts that the gateway blocked
        self._refused_packages: list[str] = []  # a message for each package that an index refused
        self._gateway_error = ""  # why the gateway did not open
        self._context = place
        self._limits = order.max_tokens, order.quota, order.allowed
        self._spent = NO_USAGE
        self._files = RunFiles(order, place)
        self._is_complete = False  # True once `_complete_order` has added the project's files and commands
        self._rounds = 0  # how often a failed check went back to the agent
        self._check_yields = False  # a check is running that the borrower's next message will interrupt
        self._is_model_slow = False  # as currently shown in the task's note
        self._upstream_error: UpstreamError | None = None
        self._unanswered = ""  # why the model did not finish the turn, regardless of what the agent reports

    # Most tasks need neither of the next two. Both refer to the run, so only the garbage collector could free it.

    @cached_property
    def _git(self) -> GitSteps:
        return GitSteps(self._context, self.note)

    @cached_property
    def _project(self) -> ProjectSteps:
        return ProjectSteps(self.order, self._context, self._files, self.live, self._step, self.note)

    @property
    def _commands(self) -> Project:
        return self.order.project or _NO_PROJECT

    @property
    def _may_need_setup(self) -> bool:
        return bool(self.order.project or self.order.repo or self._files.is_warm or self._context.setup.image)

    @property
    def has_files(self) -> bool:
        """Whether the run's directories have been populated."""
        return self.start is not None

    @property
    def is_arriving(self) -> bool:
        """Whether the run has moved to this node and its files have not been restored yet."""
        return self.order.checkpoint is not None and not self.has_files

    @property
    def working(self) -> bool:
        """Whether a process is currently working on the run."""
        return self.state is RunState.WORKING or self.is_unattended

    @property
    def returns_changes(self) -> bool:
        """Whether the run's result is the changes made in the `task` directory, rather than the files in `out`."""
        return self.order.repo or self._context.pool.mode is not Mode.LINES

    @property
    def caps(self) -> files.Caps:
        """Return the size limits that apply when the run's files are packed."""
        return self._files.caps

    @property
    def services(self) -> tuple[str, ...]:
        """A command prefix that runs the project's services alongside a command, or () if there are no services."""
        return self._project.with_services() if self._commands.services else ()

    @property
    def is_untouched(self) -> bool:
        """Whether no agent has worked on the run's files yet, in this turn or an earlier turn."""
        return not (self.resumed or self._files.continues_conversation)

    @property
    def may_stay_warm(self) -> bool:
        """Whether the agent's process can be kept for the conversation's next turn, given this run's outcome."""
        order, context = self.order, self._context
        has_next = order.saves and bool(order.conversation) and self.outcome is not None and not self.outcome.lost
        return has_next and context.setup.stays_warm and not (self.aborted or self._upstream_error or context.retired)

    @property
    def is_warm(self) -> bool:
        """Whether the run has ended but its files remain in the agent's directories for the next turn."""
        return self._files.hold is not None and not self._files.hold.is_recalled

    # ending the run

    def stop(self, reason: str = "the run was stopped", *, is_failure: bool = False) -> None:
        """Ask the agent to end the run. The agent is killed if it does not stop in time.

        `is_failure` lets the next attempt run failed steps again, instead of replaying their exceptions.
        """
        if not self.reason:
            self.reason, self.is_failing = reason, is_failure
        self._context.changes.notify()

    def time_out(self) -> None:
        """Stop the run because its deadline has passed."""
        self.stop(f"the run timed out after {self.order.duration_s} s", is_failure=not self.has_waited)

    def abort(self, reason: str) -> None:
        """Kill the run immediately and report it as lost, so that the borrower can retry."""
        self.aborted = True
        self.stop(reason)

    def end(self, outcome: RunEnded) -> None:
        """Set the run's outcome, unless it already has one."""
        self.outcome = self.outcome or outcome
        self._context.changes.notify()

    def fail(self, error: str, *, lost: bool = False, retry_after_s: float = 0) -> None:
        """Fail the run with `error`.

        If the run was already being stopped, the reason for stopping is reported instead.
        """
        if self.reason:
            error, lost = self.reason, self.aborted
        self.end(RunEnded(run=self.order.run, error=error[:MAX_ERROR], lost=lost, retry_after_s=retry_after_s))

    def interrupt(self, error: str) -> None:
        """End the run because of other tasks in its shared process. The borrower retries without using a retry."""
        self.end(RunEnded(run=self.order.run, error=error[:MAX_ERROR], lost=True, interrupted=True))

    def suspend(self, awaited: Awaited) -> None:
        """End the run without a result, because the agent is waiting. A run that is being stopped fails instead."""
        if self.reason:
            self.fail(self.reason)
        self.end(RunEnded(run=self.order.run, error="the agent is waiting", lost=True, suspended=awaited))

    def cannot_begin(self, error: Exception) -> None:
        """Fail a run that could not be started because of `error`."""
        why = self._context.workspace.without_paths(str(error))
        self.fail(f"failed to start the run: {why}", lost=not isinstance(error, UnusableChange | BadImage))

    def limit(self, max_tokens: int | None, quota: Quota | None = None, allowed: Limits = NO_LIMITS) -> None:
        """Update the run's token limit, the budget released so far (`allowed`), and the borrower's daily quota."""
        self._limits = max_tokens, quota, allowed
        if self._context.shared.gateway is not None:
            self._context.shared.gateway.limit(self.order.run, max_tokens, quota, allowed)

    def tell(self, order: TellRun) -> None:
        """Apply an update from the borrower."""
        if order.duration_s is not None:
            self.deadline = trio.current_time() + order.duration_s
        self.talk.tell(order)

    def use_state(self, version: str, uses_state: bool) -> None:
        """Record whether the agent, which has this `version`, can resume the run from its saved state."""
        self.uses_state = uses_state
        # Changes in `task` are kept only in checkpoints. A cleanup must not skip the code that registers handlers.
        if uses_state and not (self.returns_changes or self.order.cleanup):
            self.attempt = attempt_name(self.order, self._context.pool.type, version)

    # lifecycle

    def _enter(self, state: RunState) -> None:
        assert state in NEXT[self.state], f"run {self.order.run} cannot go from {self.state.name} to {state.name}"
        self.state = state

    def _filled(self, start: Start) -> None:
        self._enter(RunState.FILLED)
        self.start = start

    @staticmethod
    async def recover(context: AgentContext) -> None:
        """Report the run that was interrupted when the node last exited, together with its work so far.

        Call this before the agent's process starts.
        """
        noted = await in_thread(recovery.noted, context.workspace.side)
        if isinstance(noted, recovery.Running):
            run = Run(noted.order, context)
            context.workspace.baseline, run._files.about = noted.baseline, noted.about
            run._filled(Start.RECOVERED)
            run.talk.planning = recovery.was_planning(context.workspace.side)
            await in_thread(context.workspace.repair)
            noted = await run._with_files(RunEnded(run=noted.order.run, error="the lender's node stopped", lost=True))
            run._enter(RunState.ENDED)
        elif left := await in_thread(recovery.take_left, context.workspace.side):
            await keep_workspace(context, left)
        if noted is not None:
            context.host.recovered.append(noted)
            context.report(noted)

    async def restore(self, checkpoint: bytes, *, with_work: bool) -> None:
        """Restore the agent's directories from a checkpoint. Call this before the agent's process starts."""
        try:
            await in_thread(self._files.check_room, checkpoint)
            await in_thread(partial(self._context.workspace.restore, checkpoint, with_work=with_work))
            self._filled(Start.MOVED)
        except (ZenmeshError, OSError) as error:
            self.cannot_begin(error)

    async def enter_image(self) -> bool:
        """Apply the project's requirements and container image to processes started from now on.

        Return False if the run has already ended, or if it fails in this step.
        """
        context = self._context
        if self.outcome is None and context.setup is context.shared.setup:
            try:
                project = (await self._complete_order()).project
                if project is not None and (unmet := await context.meet_needs(project, self.order.files)):
                    lack, error = unmet
                    self.end(RunEnded(run=self.order.run, error=error[:MAX_ERROR], lack=lack))
                elif project is not None and project.image:
                    await self._until_stopped(
                        partial(enter_image, self._context, self.order, project.image, self._say)
                    )
            except (ZenmeshError, OSError) as error:
                self.cannot_begin(error)
        return self.outcome is None

    async def _until_stopped(self, work: Callable[[], Awaitable[None]]) -> None:
        """Run `work`. If the run is stopped or times out first, cancel it and set the outcome."""

        async def watch(scope: trio.CancelScope) -> None:
            await self._until_reason()
            self.fail(self.reason)
            scope.cancel()

        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(watch, nursery.cancel_scope)
                await work()
                nursery.cancel_scope.cancel()
        except ExceptionGroup as group:
            raise first_error(group) from None

    def _say(self, sentence: str) -> None:
        self.note([sentence])
        self.live.flush()

    async def take_over(self, last: Run) -> bool:
        """Try to reuse the files of `last`, the previous turn, which are still in the agent's directories.

        This works only if this run is the next turn of the same conversation. Return True on success. If this returns
        False, the caller must call `last.put_away` to move those files to the cache.
        """
        try:
            await self._complete_order()
            if not await self._files.take_over(last._files, last._git):
                return False
        except (ZenmeshError, OSError) as error:
            LOGGER.info("restarting agent %s for task %s: %s", self._context.name, self.order.task, error)
            return False
        self._git.take_over(last._git)
        self._filled(Start.WARM)
        return True

    async def put_away(self, next_run: Run | None = None) -> None:
        """Move the files that this finished run left in the agent's directories to the cache.

        The agent's process must have exited.
        """
        if next_run is not None and await next_run._files.reuses_tree_of(self._files):
            await self._files.put_away(lambda: not (next_run.has_files or next_run.outcome))
        else:
            await self._files.put_away()

    def release(self) -> None:
        """Release this finished run's hold on the conversation's workspace, so that other agents do not wait for
        it.
        """
        self._files.release()

    async def fill_early(self) -> None:
        """Write the run's files to the agent's directories while the agent's process is still loading.

        This is an optimization, and is skipped in two cases:

        - The project sets an image or environment variables, so the loading process will have to be replaced.
        - The files come from a checkpoint or from the lender's own project.
        """
        order = self.order
        project = self._commands
        needs_more = order.works_on or order.checkpoint or project.image or project.env
        if order.repo and order.files and not (needs_more or self.has_files or self.outcome or self.talk.refusal):
            # A pool that does not meet the requirements must not begin the conversation.
            if not await self.enter_image():
                return
            self._context.workspace.owner = order.owner
            try:
                self._filled(await self._receive())
            except (ZenmeshError, OSError) as error:
                self.cannot_begin(error)

    async def open(self) -> bool:
        """Prepare everything that the agent needs. If the run cannot start, set its outcome and return False."""
        order, context = self.order, self._context
        context.workspace.owner = order.owner
        if self.talk.refusal:
            self.fail(self.talk.refusal)
            return False
        if not await self.enter_image():
            return False
        try:
            order = await self._complete_order()
            if (start := self.start) is None:
                self._filled(start := await self._receive())
            else:
                await in_thread(context.workspace.load_baseline)
            self.resumed = start.resumes or self.state is RunState.OPEN
            is_set_up = start is Start.MOVED or self.state is RunState.OPEN
            self._enter(RunState.OPEN)
            if self.attempt:
                context.workspace.begin_attempt(self.attempt)
            context.changes.notify()
            self._commit = await context.shared.update_knows()
            if self.socket is not None:
                self.socket.open(context.workspace.sockets / TASK_SOCKET)
            is_shared = context.process_sockets is not None
            if order.after is not None or not is_shared:
                earlier.write(order.after, context.workspace.sockets)
            if order.after and order.state is None and not (self.resumed or order.checkpoint):
                self.notes += earlier.notes(order.after)
            await self._open_gateway()
            if uses_gateway(context.setup.pool) and not is_shared:  # a shared process gets them when it starts
                await self._project.write_settings()
            if self._may_need_setup and not (is_set_up or self.outcome or self.reason):
                await self._set_up()
            if order.saves:
                recovery.note_planning(context.workspace.side, self.talk.planning)
                running = recovery.Running(order, context.workspace.baseline, self._files.about)
                await in_thread(recovery.note, context.workspace.side, running)
            if context.pool.coding_agent:
                left_out: list[str] = []
                await self.talk.prepare(left_out.append)
                self.note(left_out)
        except (ZenmeshError, OSError) as error:
            self.cannot_begin(error)
        if self.reason:
            self.fail(self.reason)
        elif self._commands.trial:
            self.end(RunEnded(run=order.run, value=b"null"))
        return self.outcome is None

    @asynccontextmanager
    async def attended(
        self, process: Process, ask_to_stop: Callable[[], Awaitable[None]], began: float | None = None
    ) -> AsyncIterator[None]:
        """Serve the run's socket, save checkpoints and enforce limits while the agent's `process` is working.

        `began` is the time at which the process received the task, if that was earlier.
        """
        async with self._limited(process, ask_to_stop) as nursery:
            if self.socket is not None:
                nursery.start_soon(self.socket.serve)
            if self.order.saves_meanwhile and self.order.saves:
                nursery.start_soon(self._save_meanwhile)
            elif self.order.saves_meanwhile and self.uses_state:
                nursery.start_soon(save_progress, self._pack_progress, self._context, process, began)
            yield

    @asynccontextmanager
    async def _limited(
        self, process: Process, ask_to_stop: Callable[[], Awaitable[None]]
    ) -> AsyncIterator[trio.Nursery]:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._enforce, process, ask_to_stop)
            nursery.start_soon(self.live.send)
            if self._context.pool.disk_mib:
                nursery.start_soon(self._watch_disk, process)
            self._enter(RunState.WORKING)
            try:
                yield nursery
            finally:
                self._enter(RunState.OPEN)
            nursery.cancel_scope.cancel()

    async def close(self) -> None:
        """Close the socket and the gateway, and report the last output and usage. This is idempotent."""
        if self.socket is not None:
            self.socket.close()
        gateway, has_failed = self._context.shared.gateway, not self._has_handled_errors()
        if gateway is not None and (failure := await gateway.close(self.order.run, has_failed=has_failed)):
            if failure.of_task:
                needs_no_model = self.is_command or self._commands.trial
                self._unanswered = "" if needs_no_model and failure == NOT_ASKED else failure.reason
            elif failure.limit or has_failed:
                self._on_upstream_error(failure)
        self.live.flush()

    def _has_handled_errors(self) -> bool:
        """Return True if a `lines` agent has returned a result or is waiting, for example after using a fallback."""
        if self.outcome is None or self._context.pool.mode is not Mode.LINES:
            return False
        return self.outcome.value is not None or self.outcome.suspended is not None

    async def finish(self, *, in_place: bool = False) -> None:
        """End the run, and report its outcome to the node along with its files and saved state.

        Set `in_place` if the agent's process is paused and kept for the next turn. The files then remain in the
        agent's directories.
        """
        await self.close()
        assert self.outcome is not None, "the run's outcome must be set before the run finishes"
        ended = replace(self.outcome, commit=self._commit, written=self.live.stream.whole())
        if self.live.stream.error:  # the agent may have sent its result before it could be stopped
            ended = replace(ended, value=None, error=self.live.stream.error, lost=False)
        # A run that has moved here may load its baseline only later.
        untouched = (
            self._context.workspace.untouched() if self.returns_changes and self.order.checkpoint is None else None
        )
        if (failure := self._upstream_error) is not None:  # some agents report a refusal of their model as success
            ended = self._failed_upstream(ended, failure)
        elif not ended.lost and (excess := await self._disk_excess(untouched)):
            self.aborted = True
            ended = replace(ended, value=None, error=excess, lost=True)
        elif ended.value is not None and self._unanswered:
            ended = replace(ended, value=None, error=self._unanswered)
        elif ended.value == b'""' and self._context.pool.mode is Mode.ACP:
            ended = replace(ended, value=None, error="the agent ended its turn without an answer")
        if ended.suspended and self.order.saves_meanwhile and self.uses_state and self._context.workspace.has_state:
            with suppress(ZenmeshError, OSError):  # the task resumes from its previous checkpoint
                if saved := await self._pack_progress():
                    self._context.report(saved)
        if self.has_files and (self.order.saves or not ended.lost):
            ended = await self._with_files(ended, untouched, in_place=in_place)
        if self.attempt and ended.value is None and (ended.lost or self.reason) and not self.aborted:
            await in_thread(self._context.workspace.keep_attempt, self._context.host.interrupted)
        elif self.attempt:
            self._context.workspace.end_attempt()
        ended = replace(ended, packed=tuple(dict.fromkeys(self._files.packed)))
        if ended.error and self._context.setup.image:
            ended = replace(ended, error=(ended.error + mismatch_in(self._context.log.tail()))[:MAX_ERROR])
        setup_warning = self._project.setup_warning if self._may_need_setup else ""
        warning = self.with_refusals("; ".join(filter(None, (setup_warning, ended.warning))))
        self._enter(RunState.ENDED)
        self._context.leave_image()
        self._context.report(
            replace(ended, log=self._context.log.tail(), warning=warning, heard=tuple(self.talk.heard))
        )

    def with_refusals(self, warning: str) -> str:
        """Append the blocked hosts and refused packages to a warning for the borrower."""
        packages = dict.fromkeys(self._refused_packages)
        return with_refused("; ".join(filter(None, (*packages, warning))), self.refused)

    def tell_agent(self, sentence: str) -> None:
        """Queue a note that is sent to the agent before its prompt. Only coding agents receive these notes."""
        self.notes.append(sentence)

    def note(self, sentences: list[str]) -> None:
        """Write notes to the borrower's live output and to the log. For example, a note may list omitted files."""
        for sentence in map(self._context.workspace.without_paths, sentences):
            self._context.log.note(sentence)
            self.live.write("stderr", f"{NOTE_TAG}{sentence}\n".encode(errors="replace"))

    async def _complete_order(self) -> RunTask:
        """Return the run's order, completing it first if the task works on the lender's own project.

        Such an order arrives without files or commands, so they are added from that project. Raises ZenmeshError.
        """
        context = self._context
        if not self.order.works_on or self._is_complete:
            return self.order
        if context.shared.own is None:
            raise ZenmeshError("the lender has stopped offering agents for its own project")
        order = await context.shared.own.completed(self.order, context.report)
        self.order, self._files, self._is_complete = order, RunFiles(order, context), True
        vars(self).pop("_project", None)
        return order

    async def _receive(self) -> Start:
        """Populate the agent's directories from the borrower's files and the cache.

        Return `Start.INTERRUPTED` if the run resumes an interrupted attempt, and `Start.FRESH` otherwise.
        """
        order = self.order
        await self._files.receive()
        if order.repo and order.files and not await self._git.restore(order.files, order.changes):
            note = ASKED if order.read_only else REVIEWED if order.works_on else ONE_COMMIT
            self.notes += [] if self._files.continues_conversation else [note]
        if order.repo:  # a repository task receives its saved progress as `state` and `changes`
            return Start.FRESH if order.progress is None else Start.INTERRUPTED
        return Start.INTERRUPTED if self.attempt and await self._resume_attempt() else Start.FRESH

    async def _resume_attempt(self) -> bool:
        """Restore the `state` and `out` directories from an earlier attempt's saved progress.

        Return False if there is no usable saved progress.
        """
        order, context = self.order, self._context
        interrupted = context.host.interrupted
        is_here = interrupted.find(self.attempt) and interrupted.take(self.attempt, context.workspace.kept)
        if is_here and (order.was_here or order.progress is None):
            await in_thread(context.workspace.resume_attempt, context.workspace.kept)
            return True
        if order.progress is None:
            return False
        if not (is_restored := await in_thread(restore_progress, order.progress, context, self._files)):
            self.note(["the task's saved progress cannot be restored on this node, so it starts from the beginning"])
        return is_restored

    # results

    async def _with_files(
        self, ended: RunEnded, untouched: Untouched | None = None, *, in_place: bool = False
    ) -> RunEnded:
        order, space, store = self.order, self._context.workspace, self._context.host.chunks
        left_out: list[str] = []
        packed, discards = False, self.talk.planning or order.read_only
        try:
            if order.checkpoint is not None:  # the run may have been stopped before it was opened
                await in_thread(space.load_baseline)
            if ended.value is not None and len(ended.value) > MAX_VALUE:
                root = await in_thread(files.pack_file, "output", ended.value, store)
                ended = replace(ended, value=b"null", output_files=root)
            if (order.want_files or order.saves) and self.returns_changes:
                ended = replace(ended, files=await self._pack_changes(left_out.append, untouched))
                await in_thread(self._project.name_hidden_changes, left_out.append)
            elif order.want_files:
                ended = replace(ended, files=await in_thread(space.pack, space.out, left_out.append, self.caps))
            is_recorded = self._context.shared.gateway is not None or self._context.pool.project
            if ended.files and is_recorded:
                ended = await in_thread(self._files.with_changed_paths, ended)
            if (order.conversation or order.saves) and space.has_state:
                state = await in_thread(self._files.pack_state, left_out.append)
                size = 0 if state is None else await in_thread(files.size_of, state, store)
                ended = replace(ended, state=state, state_size=size)
            if order.works_on and ended.value is not None and ended.files and not discards:
                from lending.coding.projects.works_on import change_of  # most nodes never need it

                about = left_out.append, ended.check, list(map(space.without_paths, left_out))
                ended = replace(ended, change=await in_thread(change_of, order, ended.files, store, *about))
            packed = True
        except (ZenmeshError, OSError) as error:
            left_out.append(why := f"cannot send the result's files: {space.without_paths(str(error))}"[:MAX_ERROR])
            ended = replace(ended, value=None, error=ended.error or why)
        self.note(left_out)
        self.live.flush()
        before = None if order.works_on else order.changes  # reporting no change would withdraw the open review
        reported = replace(ended, files=before) if discards else ended
        if order.saves:
            await in_thread(recovery.note, space.side, reported)
        if packed and not self.aborted:
            has_next = bool(order.conversation) or (order.saves and ended.value is None)
            await self._files.keep(ended, workspace=has_next, in_place=in_place)
        return reported

    async def _save_meanwhile(self) -> None:
        """Save periodic checkpoints while the agent is working.

        The first checkpoint waits until the agent has reported whether it is in plan mode. File changes made in plan
        mode must not be saved, and an agent may write files as soon as it starts.
        """
        await self._context.changes.until(lambda: self.talk.knows_mode)
        await save_meanwhile(self.order.run, self._files, self._save_changes, self._context.report)

    async def _pack_progress(self) -> RunSaved | None:
        """Pack what a `lines` agent needs to resume at another lender. Return None if it has saved nothing."""
        run = self.order.run
        if not self.order.repo:
            return RunSaved(run=run, files=None, state=await in_thread(pack_progress, self._context, self._files))
        if (state := await in_thread(self._files.pack_state, LOGGER.debug)) is None:
            return None
        return RunSaved(run=run, files=await self._pack_changes(LOGGER.debug), state=state)

    async def _save_changes(self, tell: Callable[[str], None]) -> bytes | None:
        """Pack the agent's file changes so far for a checkpoint, and return their root chunk ID.

        In plan mode, return the changes that existed when the run started, and ignore any new ones. Editing files is
        not allowed in plan mode, but some agents do it anyway.
        """
        return self.order.changes if self.talk.planning else await self._pack_changes(tell)

    async def _pack_changes(self, tell: Callable[[str], None], untouched: Untouched | None = None) -> bytes:
        if self.order.repo:
            await self._git.collect()
        return await in_thread(self._files.pack_changes, tell, untouched)

    # the project's commands

    async def _set_up(self) -> None:
        """Run the project's setup command. If it fails on a new task, the task fails.

        In a coding agent's later turns, the failure is only reported to the agent, because the agent may have caused
        the problem and may be able to fix it.
        """
        commands, was_warm = self._commands, self._files.is_warm
        if self.order.repo and (news := self._files.workspace_note):
            self.tell_agent(news)
        failed = await self._project.set_up()
        if self.reason:
            return
        if failed is not None and not (self._files.continues_conversation and self._context.pool.mode is Mode.ACP):
            cause = cause_of(failed.output, self.refused)
            if self._refused_packages:  # pip and uv report such a package as missing
                cause = f", after {self._refused_packages[0]}{cause}"
            self.fail(
                f"the setup `{on_one_line(commands.setup)}` failed with exit status {failed.exit_status}{cause}"
            )
        elif failed is not None:
            self.note([f"the setup failed with exit status {failed.exit_status}; the agent will be informed"])
            self.tell_agent(failure("setup", commands.setup, failed))
        elif self._project.setup_warning:
            self.tell_agent(f"Note: {self._project.setup_warning}.")
        elif commands.setup and not was_warm:
            self.tell_agent(f"The project's setup has already run: `{commands.setup}`.")
        if commands.services and not was_warm:
            self.tell_agent(self._project.about_services())
        if commands.check and not self._files.continues_conversation:
            when = "After your answer" if self.order.chat.checks == "always" else "If you change files"
            self.tell_agent(f"{when}, the project's check will run and must pass: `{commands.check}`.")

    async def check(self) -> None:
        """Run the project's check command after the agent has answered.

        If the check fails and the agent gets another round to fix it, the run's outcome is cleared so that the run
        continues.
        """
        commands, ended = self._commands, self.outcome
        plans = (self.talk.planning or self.talk.rejected) and self.order.chat.checks != "only"
        if not commands.check or ended is None or ended.value is None or plans:
            return
        await self.close()
        if self._upstream_error or self._unanswered or (ended.value == b'""' and self._context.pool.mode is Mode.ACP):
            return
        in_chat = self.order.chat.checks == "changes" and self._context.pool.mode is Mode.ACP
        if in_chat and not await self._needs_check(ended):
            return
        self.outcome, check, self._check_yields = None, None, in_chat
        try:
            await self._open_gateway()  # for the allowed hosts
            if not (self.outcome or self.reason):
                await self._git.collect()  # an ignored file is returned if the agent has committed it
                check = replace(await self._project.check(), rounds=self._rounds)
        except (ZenmeshError, OSError) as error:
            self.fail(f"failed to start the check: {self._context.workspace.without_paths(str(error))}", lost=True)
        await self.close()
        self._unanswered, self._check_yields = "", False  # a check does not require a model response
        what, command = ("check", commands.check) if self._project.is_set_up else ("setup", commands.setup)
        if check is None or self.reason:
            self.fail(self.reason)
        elif not check.exit_status:
            self.outcome = replace(ended, check=check)
        elif (
            in_chat and self.talk.has_undelivered_messages
        ):  # the user's message becomes the next turn, which includes these changes
            self.note([f"your message interrupted the {what}; it will run again after the agent replies"])
            self.outcome = ended
        elif self._context.pool.mode is Mode.ACP and self._rounds < commands.check_rounds and not commands.trial:
            self._rounds += 1
            rounds = f"{self._rounds} of {commands.check_rounds}"
            self.note([f"the {what} failed, so the agent is asked to fix it (round {rounds}){_last(check)}"])
            told = [f"Note: {sentence}." for sentence in self._project.notes]
            self.feedback = "\n\n".join([failure(what, command, check), *told, FIX_THE_CAUSE])
        else:
            why = f"the {what} `{on_one_line(command)}` failed with exit status {check.exit_status}"
            self.outcome = replace(ended, check=check, error=why)

    async def _needs_check(self, ended: RunEnded) -> bool:
        """Return True if the project's check command needs to run on the changes from this chat turn.

        The check is skipped if there are no changes, or if the same files have already passed it. Before returning
        True, this may send a checkpoint, so that the user can read the changes while the check runs.
        """
        order, passed = self.order, self.order.chat.passed
        await self._git.collect()
        tree = await in_thread(self._files.tree)
        if passed is not None and tree == passed.passed_on:
            self.outcome = replace(ended, check=passed)
            return False
        if tree == tree_id(order.files or b"", {}):
            return False
        if order.saves_meanwhile and (saved := await checkpoint(order.run, self._files, self._save_changes)):
            self._context.report(saved)
        return True

    async def _step(self, command: tuple[str, ...], show: steps.Show) -> Ended:
        with self._context.workspace.with_empty_tmp() as space:  # a fresh checkout has no temporary files
            async with steps.started(self._context, command, space) as process:
                async with self._limited(process, process.terminate) as nursery:
                    if self._check_yields:
                        nursery.start_soon(self._yield_to_words, process)
                    ended = await steps.follow(process, show)
        return Ended(ended.status, self.reason or ended.failure)  # some programs exit with 0 when they are stopped

    async def _yield_to_words(self, process: Process) -> None:
        await self._context.changes.until(lambda: self.talk.has_undelivered_messages)
        process.kill()

    # the gateway

    async def _open_gateway(self) -> None:
        gateway, granted = self._context.shared.gateway, self._limits
        if gateway is None or not uses_gateway(self._context.setup.pool):
            return
        self._unanswered = ""
        try:
            await gateway.open(
                self.order.run,
                self._context.process_sockets or self._context.workspace.sockets,
                tag=self.order.task if self._context.process_sockets else "",
                max_tokens=granted[0],
                quota=granted[1],
                allowed=granted[2],
                max_micro_usd=self.order.max_micro_usd,
                spent=self._spent,
                on_spent=self._on_spent,
                on_trouble=self._on_upstream_error,
                on_wait=self._on_wait,
                model=self.order.model,
                on_refused=self.refused.append,
                on_refused_package=self._refused_packages.append,
                pool=self._context.setup.pool,
            )
        except OSError as error:
            self._gateway_error = str(error)
            self.end(RunEnded(run=self.order.run, error=f"failed to start the run: {error}", lost=True, trouble=True))
        if self._limits != granted:  # the limits changed while the gateway was opening
            self.limit(*self._limits)

    def _on_wait(self, wait: Wait) -> None:
        """Emit a wait event.

        A slow model is also shown in the task's progress note, for clients that do not follow the task's events.
        """
        self.live.emit(wait)
        is_slow = wait == SLOW and self._context.pool.mode is Mode.ACP  # other agents write their own notes
        if is_slow != self._is_model_slow:
            self._is_model_slow = is_slow
            self._context.report(RunProgress(run=self.order.run, permille=0, note=SLOW_MODEL if is_slow else ""))

    def _on_spent(self, report: RunUsage) -> None:
        self._spent = report.usage
        self._context.report(report)

    def _failed_upstream(self, ended: RunEnded, failure: UpstreamError) -> RunEnded:
        """Return a copy of the outcome `ended`, updated to report the model server error `failure`.

        Model server errors are normally attributed to the lender. However, if the error is permanent and the task may
        have selected the model itself, the task fails and the lender's pool is not paused.
        """
        ended = replace(ended, value=None, error=failure.reason)
        if failure.never_passes and self._may_have_chosen_model():
            return replace(ended, lost=False)
        if failure.of_request:
            return replace(ended, lost=not failure.is_repeated)
        ended = replace(ended, retry_after_s=failure.retry_after_s, never_passes=failure.never_passes)
        return replace(ended, lost=not failure.limit, trouble=not failure.limit, out_of_tokens=failure.limit)

    def _may_have_chosen_model(self) -> bool:
        """Return True if the model may have been chosen by someone other than the lender.

        The choice can come from the task's options, the agent program, an earlier turn or the project's settings.
        """
        order, pool = self.order, self._context.pool
        if order.model or pool.models:
            return bool(order.model)
        if not pool.preset or order.state is not None:
            return True
        settings = PRESETS[pool.preset].project.settings
        return bool(settings) and os.path.lexists(self._context.workspace.task / settings)

    def _on_upstream_error(self, failure: UpstreamError) -> None:
        if not failure.of_task:
            self._upstream_error = failure if failure.of_request else self._upstream_error or failure
        self.is_out_of_quota |= failure.of_quota
        self.stop(failure.reason, is_failure=not failure.of_quota)

    # limits

    async def _enforce(self, process: Process, ask_to_stop: Callable[[], Awaitable[None]]) -> None:
        changes = self._context.changes
        await self._until_reason()
        if not self.aborted:
            await ask_to_stop()
            await changes.within(STOP_S, lambda: self.aborted)
        process.kill()

    async def _until_reason(self) -> None:
        """Wait until the run is stopped or times out."""
        while not self.reason:
            if not await self._until_deadline(self.deadline):
                self.time_out()

    async def _until_deadline(self, deadline: float) -> bool:
        """Wait until `deadline`, and return False.

        Return True early if the run is stopped or its deadline changes.
        """
        left_s = deadline - trio.current_time()
        return await self._context.changes.within(left_s, lambda: self.reason or self.deadline != deadline)

    async def _watch_disk(self, process: Process) -> None:
        took = ENTRY_S * len(self._context.workspace.baseline.stamps)  # so it does not slow the agent's start
        while not self.aborted:
            if MEASURE_SHARE * took > MEASURE_S:  # otherwise the supervisor's polling sets the pace
                await trio.sleep(MEASURE_SHARE * took)
            await process.until_active()
            began = trio.current_time()
            if excess := await self._disk_excess():
                self.abort(excess)
            took = trio.current_time() - began

    async def _disk_excess(self, untouched: Untouched | None = None) -> str:
        most, space = self._context.pool.disk_mib, self._context.workspace
        with suppress(ZenmeshError, OSError):  # the agent moved directories during the measurement
            if most and not space.is_small and await in_thread(space.disk_usage, untouched) > most << 20:
                return f"the task exceeded the disk limit of {most} MiB"
        return ""


def _last(outcome: Check) -> str:
    """Return ": " and the last line of a command's output, or "" if there is no output."""
    return "".join(f": {line.strip()[:300]}" for line in outcome.output.strip().splitlines()[-1:])
