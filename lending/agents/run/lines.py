"""Long-running agents that process one task after another. `dialogue.py` defines their messages.

An agent alternates between two phases. While its process is running, `_serve` gives it runs. While no process is
running, the files cannot change. `_settle` uses this phase to restore a run that has moved here, copy a run that is
moving away, or report the end of a run whose process had to exit. If a run is still unfinished after this phase, the
next process resumes it. A coding agent's process does not exit at the end of a turn, but is paused and kept for the
next turn (see `workspaces/warm.py`).

After `warm_s` seconds without a run, a coding agent *rests*: it is available, but has no process until a run is
expected. An agent must have started successfully at least once before it can rest. Otherwise, a failure to start
would go unnoticed.

An idle process may serve any borrower, so it never runs in an image or with a project's environment variables. If a
run needs an image or such variables, the idle process is replaced. The process is also replaced if the run has
services, because the services need the run's files and must start before the process. This does not apply to the
coding agent adapter, which starts the services itself.
"""

from __future__ import annotations

import math
from enum import Enum, auto
from functools import partial

import msgspec
import trio

from lending.agents.context import LOGGER, MAX_ERROR, AgentContext, Backoff, is_json
from lending.agents.run.dialogue import Dialogue
from lending.agents.run.run import Run
from lending.agents.run.standby import Standbys
from lending.coding.project_services import script
from lending.common.threads import in_thread
from lending.protocol.effects.agent_io import AgentGone, AgentReady, AnswerEffect, ExpectRun, RunCopied, RunTask
from lending.sandbox.processes import Process
from lending.sandbox.program import keeps_process
from wire.errors import ZenmeshError
from zenmesh import files

LOAD_S = 30.0  # the startup timeout; a program that is not ready by then may not implement the contract
RELEASE_LOAD_S = 300.0  # a Python function implements it, but may import a framework or load a model
PROVED_S = 10.0  # a process that was ready this long counts as healthy when it exits
FIRST_IDLE_S = 3.0  # the first process of a coding agent waits this long, since tasks may be queued for it
QUICK_S = 0.01  # limits and live output start only after this time, which saves work for very short tasks
SLOW_S = 0.25  # after a task that took this long, the next is not expected to be short
DRAIN_S = 2.0
MOVE_DRAIN_S = 10.0  # how long an agent that is being moved has to finish its step
ANSWER_S = 5.0  # how long the borrower has to answer an effect request before a move
MAX_INPUT = 16 << 20  # bytes of JSON; limited because the input is held in the node's memory
RUN_ENDED = "the run has ended"


class Move(Enum):
    """The progress of moving a run to another node."""

    NONE = auto()
    FREEZING = auto()  # the node waits for the final copy
    FROZEN = auto()  # the agent waits for the node's decision
    DROPPED = auto()


def load_timeout(context: AgentContext) -> float:
    """Return how many seconds the agent's process has to become ready. A project's code is never given longer."""
    return RELEASE_LOAD_S if context.pool.release and context.setup.of_project is None else LOAD_S


def not_ready_reason(context: AgentContext) -> str:
    """Describe a process that has exceeded the startup timeout."""
    timeout = load_timeout(context)
    reason = (
        f'the agent is running, but has not sent {{"op": "ready"}} after {timeout:.0f} s; does it flush its output?'
    )
    return reason + (f" Its last line was: {context.log.last}" if context.log.last else "")


class LinesAgent:
    """An agent that implements the `lines` contract. Its process is restarted when it exits."""

    def __init__(self, place: AgentContext, standbys: Standbys | None, nursery: trio.Nursery) -> None:
        self.context = place
        self.run: Run | None = None
        self.ready: AgentReady | None = None  # the report to send while the agent is idle
        self._standbys = standbys
        self._nursery = nursery
        self._dialogue: Dialogue | None = None  # the dialogue with the latest process
        self._last: Run | None = None  # the ended turn whose process is paused, with its files in place
        self._uses_state = False
        self._is_slow = False  # its last task took longer than SLOW_S
        # The latest process was stopped because the run needs a different image, environment, CA or services.
        self._gives_way = False
        # The open run's input, saved for a process that starts after its services.
        self._held_input: bytes | None = None
        self._move = Move.NONE
        self._expected: ExpectRun | None = None
        # The ready report of a coding agent's last process, unless that process failed.
        self._proof: AgentReady | None = None
        self._rests_at = -math.inf if place.pool.coding_agent else math.inf
        self._begins_rest = False  # the latest process was stopped because it was idle
        self._until, self._within = place.changes.until, place.changes.within

    # orders

    def expect(self, order: ExpectRun) -> None:
        """Record that a run is about to arrive, so that a process can be started for it in advance.

        If `order.comes` is False, the run has been withdrawn and is no longer expected.
        """
        if order.comes:
            self._expected = order
        elif self._expected is not None and self._expected.run == order.run:
            self._expected = None
        self.context.changes.notify()

    def begin(self, order: RunTask) -> None:
        """Start a task. The agent must be free."""
        self.run, self.ready, self._expected = Run(order, self.context), None, None
        self.context.log.begin()
        self._set_move(Move.NONE)

    def take_over(self, waiting: Run, move: Move) -> None:
        """Start the task of `waiting`, a run that another agent has received but has not opened."""
        self.begin(waiting.order)
        assert self.run is not None, "`begin` has created the run"
        self.run.limit(*waiting._limits)
        self._set_move(move)

    def copy(self) -> None:
        """Start copying the run's files for a move, while the agent keeps working."""
        assert self.run is not None, "the agent must have a run before its files are copied"
        self._nursery.start_soon(self._copy_early, self.run)

    def freeze(self) -> None:
        """Freeze the current run so that it can move to another node.

        The process finishes its current step and exits. The run's files are then copied, and the agent waits to learn
        whether the move succeeded.
        """
        if self._move is Move.NONE:
            self._set_move(Move.FREEZING)

    def thaw(self) -> None:
        """Resume the frozen run on this node."""
        if self._move is not Move.DROPPED:
            self._set_move(Move.NONE)

    def drop(self) -> None:
        """Discard the frozen run, because it continues on another node."""
        if self._move is not Move.NONE:
            self._set_move(Move.DROPPED)

    def answer(self, answer: AnswerEffect) -> None:
        """Tell the agent whether its effect is granted."""
        if self._dialogue is not None:
            self._dialogue.answer(answer)

    def _set_move(self, move: Move) -> None:
        self._move = move
        self.context.changes.notify()

    async def live(self) -> None:
        """Keep a process alive until the agent is retired."""
        try:
            await self._live()
        finally:
            self.context.shared.starts.leave(self.context)
            if self._last is not None:
                self._last.release()  # `Run.recover` keeps its workspace

    async def _live(self) -> None:
        backoff, context = Backoff(), self.context
        if context.pool.coding_agent:
            await Run.recover(context)
        await in_thread(context.workspace.reset)
        while await self._await_need():
            began, self._dialogue = trio.current_time(), None
            self._gives_way = self._begins_rest = False
            held, self._held_input = self._held_input, None
            failure = context.setup.obstacle()
            if not failure and await self._needs_process():
                failure = await self._run_process(held)
                context.shared.starts.leave(context)
            if failure:
                context.log.note(failure)
                self._proof = None
            if self._last is not None or self._begins_rest:  # the agent stays free, and a new run waits
                if self._last is not None:
                    await self._last.put_away(self.run)
                self._last = None
                await in_thread(context.workspace.reset)
                continue
            self.ready = None
            if self._gives_way:
                await in_thread(context.workspace.repair)
                continue
            # A crash during a run may be the fault of the task, so it resets the backoff.
            proved = self.was_ready() and (self.run is not None or trio.current_time() - began > PROVED_S)
            if self.run is not None:
                await self._settle(self.run, failure)
            if failure:
                pause = backoff.pause(proved=proved)
                context.record_restart(failure, pause)
                context.report(AgentGone(agent=context.name, reason=failure))
            await in_thread(context.workspace.reset if self.run is None else context.workspace.repair)
            if failure:
                await context.pause(pause)

    async def _await_need(self) -> bool:
        """Wait until the agent needs a process, and return True. Return False if the agent is retired first."""
        context = self.context

        def is_over() -> object:
            return self.run or context.retired or (self._expected and not self._expected.on_image)

        is_idle = not is_over() and trio.current_time() >= self._rests_at
        if is_idle and self._proof is not None and not context.setup.obstacle():
            self._report_free(self._proof)
            await self._until(is_over)
        return self.run is not None or not context.retired

    async def _needs_process(self) -> bool:
        """Return True if the agent should start a new process now.

        Return False if the current run has already failed, or if it has just moved to this node and its files have
        not been restored yet. As a side effect, this may apply the run's container image to future processes.
        """
        if self.run is None or self._proof is None:
            return True
        return not self.run.is_arriving and await self.run.enter_image()

    def _report_free(self, ready: AgentReady) -> None:
        if self.ready is None:
            self.ready = ready
            self.context.report(ready)

    def was_ready(self) -> bool:
        """Return True if the latest process has reported that it is ready."""
        return self._dialogue is not None and self._dialogue.ready is not None

    # while a process lives

    async def _run_process(self, held_input: bytes | None) -> str:
        """Start a process and serve it until it exits. Return the reason for an unexpected exit, or ""."""
        context, run = self.context, self.run
        chosen = context.setup.of_project
        try:
            if run is None or held_input is None:
                context.log.begin()
                process, heard = await self._next_process()
                serve = partial(self._serve, chosen=chosen)
            else:
                process, heard = await context.start(run.services, ZENMESH_EPOCH="1"), b""
                serve = partial(self._serve_behind_services, run=run, value=held_input)
        except OSError as error:
            return f"failed to start the agent: {error}"
        try:
            async with trio.open_nursery() as nursery:
                dialogue = self._dialogue = Dialogue(context, process, nursery)
                nursery.start_soon(dialogue.listen, heard)
                await serve(dialogue)
                failure = self._failure(dialogue)
                process.kill()
                await self._until(lambda: dialogue.ended)
                nursery.cancel_scope.cancel()
            return failure
        except* trio.Cancelled:
            await dialogue.shut_down(DRAIN_S)
            raise
        finally:
            await process.close()

    async def _next_process(self) -> tuple[Process, bytes]:
        """Return a standby process and its output so far. If there is no standby, start a new process."""
        context = self.context
        has_files = bool(context.pool.coding_agent) and self.run is not None and self.run.has_files
        standbys, image = None if context.setup.env else self._standbys, context.setup.image
        if standbys and (standby := await standbys.take(context.workspace, image, loaded=has_files)):
            return standby.process, standby.heard
        if self.run is None and not context.pool.coding_agent:  # a run can arrive only after the process is ready
            await context.shared.starts.wait(context)
        # A process that only verifies that the agent can start needs no preloading.
        if has_files or not (self._proof or self.run):
            return await context.start(ZENMESH_EPOCH="1"), b""
        return await context.start_preloaded(), b""

    def _failure(self, dialogue: Dialogue) -> str:
        ended, last = dialogue.ended, self.context.log.last
        answered = self.run is not None and self.run.outcome is not None and not keeps_process(self.context.pool)
        if dialogue.fault or ended is None or dialogue.leaving or answered:
            return dialogue.fault
        if dialogue.ready is None and ended.status == 0 and not ended.failure:
            return 'the agent exited without sending {"op": "ready"}: for a plain program, set mode = "once"'
        return (self.run.reason if self.run else "") or (f"{ended}: {last}" if last else str(ended))

    async def _serve(self, dialogue: Dialogue, chosen: object | None) -> None:
        """Give runs to the process until it exits or must be killed.

        `chosen` is the project settings that the process was started with. A run with different settings needs a new
        process.
        """
        context, space = self.context, self.context.workspace
        await (self._load_beside_files if context.pool.coding_agent and chosen is None else self._load)(dialogue)
        if dialogue.ready is None or (chosen is None and dialogue.process.is_paused):
            return
        # No project code may run while files are being written.
        if chosen is not None and not await dialogue.process.pause():
            return
        self._uses_state = dialogue.uses_state
        if context.pool.coding_agent:
            if self._proof is None:
                self._rests_at = max(self._rests_at, trio.current_time() + FIRST_IDLE_S)
            self._proof = dialogue.ready
        dialogue.say("start", resume=self.run is not None, agent=context.name)
        authority = context.authority
        while (run := await self._next_run(dialogue)) is not None and not run.is_arriving:
            if await run.enter_image() and (context.setup.of_project != chosen or context.authority != authority):
                self._gives_way = True
                return
            if self._last is not None and (run.outcome or not await run.take_over(self._last)):
                return
            self._last = None
            run.use_state(dialogue.ready.version, self._uses_state)
            await self._work(run, dialogue)
            if run.may_stay_warm and not dialogue.fault and await dialogue.process.pause():
                await self._settle_paused(run, dialogue)
                continue
            if run.outcome is None or not keeps_process(context.pool):
                return  # end the process: a borrower's code must not run during packing, or see the next task
            if space.has_guest and run.outcome.value is not None:
                space.keep_guest()
            await self._finish(run)
            if run.aborted:  # its temporary files are removed with the process
                break
            if run.order.files is not None or run.order.checkpoint is not None or not space.is_clean:
                await in_thread(space.clear)
                if space.has_guest or not space.is_clean:
                    break
        if not (dialogue.process.is_paused or self._begins_rest):
            await self._drain(dialogue)

    async def _serve_behind_services(self, dialogue: Dialogue, run: Run, value: bytes) -> None:
        """Serve a run whose project needs services, such as a database. The process serves only this one run.

        The process cannot report that it is ready until the services have started. The task is sent without waiting
        for that report, so that the run's limits also cover the startup of the services.
        """
        dialogue.say("start", resume=run.resumed, agent=self.context.name)
        await self._give(run, dialogue, value)
        if dialogue.ready is None and dialogue.ended and dialogue.ended.status == script.FAILED:
            run.fail(self.context.log.last.removeprefix("[zenmesh] "))

    async def _settle_paused(self, run: Run, dialogue: Dialogue) -> None:
        """Run the project's check command and finish the run, while the agent's process stays paused.

        The process is kept for the next turn. If the check fails and the agent is allowed to try a fix, the run is
        left unfinished.
        """
        dialogue.take_back()
        await run.close()
        await run.check()
        if run.outcome is not None:
            self._last, image = run, self.context.setup.image
            await self._finish(run, in_place=True)
            if self._standbys is not None:
                self._standbys.ask(image)  # so that another task does not wait for a process to start

    async def _load_beside_files(self, dialogue: Dialogue) -> None:
        """Wait for the agent's process to load, and write the run's repository to disk in the meantime.

        If the wait is cut short while a run is pending, the partly loaded process is paused.
        """
        context = self.context

        async def load() -> None:
            await self._load(dialogue)
            if dialogue.ready is None and self.run is not None:
                await dialogue.process.pause()
            context.is_loading = False
            context.changes.notify()

        context.is_loading = True
        async with trio.open_nursery() as nursery:
            nursery.start_soon(load)
            await self._until(lambda: self.run or not context.is_loading)
            if self.run is not None and context.is_loading:
                await self.run.fill_early()

    async def _load(self, dialogue: Dialogue) -> None:
        """Wait until the process is ready, has ended, or is not needed any more."""
        context = self.context

        def is_over() -> object:
            run = self.run  # a run may arrive meanwhile: an agent stays available while it replaces a warm process
            moves = self._move is not Move.NONE and run is not None and (run.has_files or run.is_arriving)
            return dialogue.ready or dialogue.ended or (context.retired if run is None else run.reason or moves)

        is_in_time = await self._within(load_timeout(context), is_over)
        context.shared.starts.leave(context)
        if is_in_time:
            return
        reason = not_ready_reason(context)
        LOGGER.warning("agent %s: %s", context.name, context.log.without_quotes(reason))
        if (run := self.run) is None:
            self.ready = None
            context.report(AgentGone(agent=context.name, reason=reason))
            await self._until(is_over)
        elif context.setup.of_project is not None:  # the project's code may run, and nothing watches its disk yet
            run.stop(f"the agent did not start within {LOAD_S:.0f} s using the project's `image` and `env` settings")
        elif not await self._within(run.deadline - trio.current_time(), is_over):
            run.time_out()

    async def _next_run(self, dialogue: Dialogue) -> Run | None:
        """Report the agent as free, and wait for a run. Return None if this process will not receive another."""

        def is_over() -> object:
            return self.run or dialogue.ended or self.context.retired or (self._last and not self._last.is_warm)

        if dialogue.ready is not None and not is_over():
            self._report_free(dialogue.ready)
            await self._within(self._rests_at - trio.current_time(), is_over)
            await self._until(lambda: is_over() or self._expected is None)
            self._begins_rest = not is_over()
            if self._last is None and not self._begins_rest:
                self.ready = None
        return None if dialogue.ended else self.run

    async def _work(self, run: Run, dialogue: Dialogue) -> None:
        """Run the task on the process until the run has an outcome or the process exits."""
        value = await self._input(run)
        if value is None or not await run.open():
            return
        if run.services and not self.context.pool.coding_agent:
            self._held_input, self._gives_way = value, True
            return
        await dialogue.process.resume()
        await self._give(run, dialogue, value)

    async def _give(self, run: Run, dialogue: Dialogue, value: bytes) -> None:
        # Any recorded activity belongs to the previous run, which has been measured.
        dialogue.process.forget_activity()
        dialogue.give(run, value)
        began = trio.current_time()
        if run.socket is None:
            await self._wait_unattended(run, dialogue, began)
        if run.outcome is None:
            await self._attend(run, dialogue, began)
        self._is_slow = trio.current_time() - began > SLOW_S
        if dialogue.fault:
            run.fail(dialogue.fault)

    async def _wait_unattended(self, run: Run, dialogue: Dialogue, began: float) -> None:
        """Wait for the outcome of a short task. Return as soon as the run needs to be attended."""
        if self._is_slow:
            return
        left_s = began + QUICK_S - trio.current_time()
        await self._within(left_s, lambda: run.outcome or run.reason or self._move is not Move.NONE)

    async def _attend(self, run: Run, dialogue: Dialogue, began: float) -> None:
        async with run.attended(dialogue.process, dialogue.cancel, began):
            while not (run.outcome or dialogue.ended):
                await self._until(lambda: run.outcome or dialogue.ended or self._move is not Move.NONE)
                if not (run.outcome or dialogue.ended):
                    await self._drain_for_move(run, dialogue)

    async def _input(self, run: Run) -> bytes | None:
        """Return the task's input as JSON text. If the input is unusable, fail the run and return None."""
        order, value = run.order, run.order.input
        if order.input_files is None and not order.raw:
            return value
        try:
            if order.input_files is not None:
                value = await in_thread(self._read_input, order.input_files)
            if order.raw and len(value) <= MAX_INPUT:
                value = msgspec.json.encode(value.decode())
        except UnicodeDecodeError:
            run.fail("this agent accepts only text, and the input is not valid UTF-8: send it as a file with --dir")
        except (ZenmeshError, OSError) as error:
            run.cannot_begin(error)
        if len(value) > MAX_INPUT:
            run.fail(f"this agent accepts at most {MAX_INPUT >> 20} MiB of input: send it as a file with --dir")
        elif not order.raw and not is_json(value):
            run.fail("the task's input is not valid JSON")
        return None if run.outcome else value

    def _read_input(self, root: bytes) -> bytes:
        value = bytearray()
        for part in files.read_file(root, self.context.host.chunks):
            value += part
            if len(value) > MAX_INPUT:
                break
        return bytes(value)

    async def _drain_for_move(self, run: Run, dialogue: Dialogue) -> None:
        """Ask the agent's process to exit so that its run can move to another node.

        First wait for the borrower to answer the agent's pending requests to perform effects (once-only actions). If
        the answers do not arrive in time, the move fails. Without this wait, the borrower could grant an effect to a
        process that has already exited, and the effect would never be performed.
        """
        dialogue.hold_effects()
        if await self._within(ANSWER_S, lambda: not dialogue.asked or dialogue.ended or run.outcome):
            await self._drain(dialogue)
            return
        self._move = Move.NONE
        dialogue.release_effects()
        error = "the agent is still waiting for the borrower's permission to run a once-only action"
        self.context.report(RunCopied(run=run.order.run, error=error, final=True))

    async def _drain(self, dialogue: Dialogue) -> None:
        if dialogue.ended is not None:
            return
        dialogue.drain(MOVE_DRAIN_S)
        if await self._within(MOVE_DRAIN_S, lambda: dialogue.ended):
            return
        late = (
            f"the agent did not exit within {MOVE_DRAIN_S:.0f} s of the drain message and was killed, possibly during"
            " a write"
        )
        LOGGER.warning("agent %s: %s", self.context.name, late)
        self.context.log.note(late)
        dialogue.process.kill()
        await self._until(lambda: dialogue.ended)

    # while no process runs

    async def _settle(self, run: Run, failure: str) -> None:
        """After a process exits, end its run, move the run to another node, or leave it for the next process."""
        await run.close()
        if not failure:
            await run.check()
        if failure:
            run.fail(failure, lost=True)
        elif run.order.checkpoint is not None and not run.has_files:
            await run.restore(run.order.checkpoint, with_work=not self._uses_state)
        elif run.outcome is None and run.returns_changes:
            await in_thread(self.context.workspace.save_baseline)
        while self._move is Move.FREEZING and not (run.outcome or run.reason):
            self._move = Move.FROZEN
            self.context.report(await self._copy(run, final=True))
            await self._until(lambda: self._move is not Move.FROZEN or run.reason)
        if self._move is Move.DROPPED:
            self.run = None
            self.context.leave_image()
            self.context.changes.notify()
        elif run.outcome or run.reason:
            run.fail(run.reason)
            await self._finish(run)

    # in both phases

    async def _finish(self, run: Run, *, in_place: bool = False) -> None:
        await run.finish(in_place=in_place)
        if self._move is Move.FREEZING:
            self.context.report(RunCopied(run=run.order.run, error=RUN_ENDED, final=True))
        self.run = None
        if self.context.pool.coding_agent:
            self._rests_at = trio.current_time() + self.context.pool.warm_s
        self._set_move(Move.NONE)

    async def _copy_early(self, run: Run) -> None:
        await self._until(lambda: run.has_files or self.run is not run)
        copied = await self._copy(run, final=False)
        if self.run is not run:  # the copy may hold files of the next task
            copied = RunCopied(run=run.order.run, error=RUN_ENDED)
        self.context.report(copied)

    async def _copy(self, run: Run, *, final: bool) -> RunCopied:
        space, name = self.context.workspace, run.order.run
        left_out: list[str] = []
        checkpoint = partial(space.checkpoint, left_out.append, run.caps, with_work=not self._uses_state)
        try:
            root, size = await in_thread(checkpoint)
        except (ZenmeshError, OSError) as error:
            return RunCopied(run=name, error=space.without_paths(str(error))[:MAX_ERROR], final=final)
        if final:
            run.note(left_out)
            run.live.flush()
        return RunCopied(run=name, root=root, size=size, final=final)
