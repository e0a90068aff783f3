"""The slots of shared processes. To the node, a slot is an ordinary agent that runs one task at a time."""

from __future__ import annotations

from collections.abc import Callable

import trio
from msgspec.structs import replace

from lending.agents.context import LOGGER, AgentContext, Notifier, PoolContext, first_error
from lending.agents.run.dialogue import Dialogue
from lending.agents.run.lines import MOVE_DRAIN_S, LinesAgent, Move
from lending.agents.run.run import Run
from lending.agents.shared.alone import SLACK_S, AloneQueue
from lending.agents.shared.dialogue import TaskDialogue
from lending.agents.shared.process import INTERRUPTED, SharedProcess
from lending.agents.shared.suspects import Suspects
from lending.common.log import AgentLog
from lending.protocol.commands.task_commands import MAX_DEPTH
from lending.protocol.effects.agent_io import AgentGone, RunCopied, RunTask
from lending.sandbox.program import View
from lending.workspaces.task_workspace import TaskWorkspace

UNATTENDED_S = 0.5  # a task without output costs no nursery until then; less than the delay of its first checkpoint
NOT_STARTED = "the task did not start, because other tasks were using the agent's process"
CUT_SHORT = "the task ran out of time, because it had to wait while the cause of a crash was being isolated"


class SlotGroup:
    """A shared process and its slots. `number` is unique among the running groups of the type."""

    def __init__(self, type_: str, number: int, shared: PoolContext, suspects: Suspects) -> None:
        self.number = number
        self.process = SharedProcess(AgentContext(f"{type_}@process-{number}", shared), suspects)
        # A task shares no queue with its subtasks, or it would wait for one that is behind it.
        roles = ["alone", *(f"caller{depth}" for depth in range(MAX_DEPTH + 1))]
        self.alone = [AloneQueue(f"{type_}@{role}-{number}", shared) for role in roles]
        self.slots: set[Slot] = set()
        self.process.on_change = self._refresh_slots

    @property
    def logs(self) -> list[AgentLog]:
        return [self.process.context.log, *(queue.agent.context.log for queue in self.alone if queue.agent)]

    def queue_for(self, order: RunTask) -> AloneQueue:
        """Return the queue of a task that runs alone."""
        return self.alone[1 + min(order.subtask_depth, MAX_DEPTH) if order.calls else 0]

    def detach(self, slot: Slot) -> None:
        """Remove a slot. After the last one, the processes exit and `live` returns."""
        self.slots.remove(slot)
        if not self.slots:
            self.process.context.retire()
            for queue in self.alone:
                queue.retire()

    async def live(self) -> None:
        """Run the processes. After an unexpected error, the slots fail, so that they restart with a new group."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.process.live)
                for queue in self.alone:
                    nursery.start_soon(queue.live)
        except* Exception as group:  # agents are untrusted, and must never be able to crash the node
            LOGGER.error("unexpected error in agent %s", self.process.context.name, exc_info=group)
            self.process.context.retire()
            for slot in self.slots:
                slot.crash(first_error(group))

    def _refresh_slots(self) -> None:
        for slot in self.slots:
            slot.context.changes.notify()


class _SlotContext(AgentContext):
    """A slot's context. It shares everything with that of its process, except its name, log and task."""

    def __init__(self, name: str, process: AgentContext) -> None:
        vars(self).update(vars(process))
        self.name, self.changes = name, Notifier()
        self.log = AgentLog(self.host.directory / f"{name}.log")
        self._process_view = process.view

    @property
    def view(self) -> View:  # type: ignore[override]
        view, name = self._process_view, self.workspace.task.name
        return View(view.work, view.task / name, view.out / name, view.state / name)


class Slot(LinesAgent):
    """One slot of a shared process. It inherits how a task is given to a process, moved and finished."""

    def __init__(self, name: str, group: SlotGroup, nursery: trio.Nursery) -> None:
        super().__init__(_SlotContext(name, group.process.context), None, nursery)
        self.alone: LinesAgent | None = None  # the agent that is running this slot's task, if the task runs alone
        self._group, self._process = group, group.process
        self._uses_state = True  # the working directory belongs to all tasks, so it never moves
        self._problem = ""  # as last reported
        self._scope = trio.CancelScope()
        self._error: BaseException | None = None
        group.slots.add(self)

    def begin(self, order: RunTask) -> None:
        self.context.workspace = TaskWorkspace(self._process.context.workspace, self.context.name)
        self._dialogue = None
        super().begin(order)

    def crash(self, error: BaseException) -> None:
        """Make `live` raise `error`."""
        self._error = error
        self._scope.cancel()

    async def live(self) -> None:
        """Run tasks until the slot is retired."""
        try:
            with self._scope:
                while (run := await self._await_run()) is not None:
                    order = run.order
                    is_alone = order.repo or order.changes is not None or self._process.suspects.runs_alone(order)
                    await (self._run_alone(run) if is_alone else self._run_shared(run))
            if self._error is not None:
                raise self._error
        finally:
            self._group.detach(self)

    async def _await_run(self) -> Run | None:
        """Report the state of the process as this slot's state, until a run arrives or the slot is retired."""
        context, process = self.context, self._process

        def has_changed() -> bool:
            is_stale = (self.ready is None) != (process.ready is None) or self._problem != process.problem
            return is_stale or self.run is not None or context.retired

        while self.run is None and not context.retired:
            self._problem = process.problem
            if process.ready is not None:
                self._report_free(replace(process.ready, agent=context.name))
            elif process.problem:
                self.ready = None
                context.report(AgentGone(agent=context.name, reason=process.problem))
            await self._until(has_changed)
        return self.run

    async def _wait_to_start(self, run: Run, can_start: Callable[[], object], problem: Callable[[], str]) -> bool:
        """Wait until `can_start` returns true. If the run ends first, set its outcome and return False."""
        while not (run.outcome or can_start()):
            if problem():
                run.fail(problem(), lost=True)
            elif run.reason or trio.current_time() >= run.deadline:
                run.interrupt(NOT_STARTED)
            elif self._move is Move.FREEZING:
                self._move = Move.NONE
                self.context.report(RunCopied(run=run.order.run, error="the task has not started yet", final=True))
            else:
                await self._within(
                    run.deadline - trio.current_time(),
                    lambda: can_start() or problem() or run.reason or self._move is Move.FREEZING,
                )
        return run.outcome is None

    # in the shared process

    async def _run_shared(self, run: Run) -> None:
        process, space = self._process, self.context.workspace
        assert isinstance(space, TaskWorkspace), "`begin` has created the workspace"
        has_joined = is_node_stopping = False
        arrived = trio.current_time()
        try:
            while self.run is run:
                if await self._await_process(run) and not has_joined:
                    process.join(run)
                    has_joined = True
                    is_late = trio.current_time() - arrived > SLACK_S
                    run.has_waited = is_late and bool(process.suspects.find(run.order))
                if run.outcome is None and not run.is_arriving:
                    await self._work_shared(run, space)
                if run.outcome is None:
                    await self._settle(run, "")
                    continue
                if run.has_waited and _has_timed_out(run):  # the time that it has waited must not cost it a retry
                    run.outcome = replace(run.outcome, error=CUT_SHORT, lost=True, interrupted=True)
                await self._finish(run)
        except BaseException as error:
            is_node_stopping = not isinstance(error, Exception)
            raise
        finally:
            if has_joined and not is_node_stopping:  # the node keeps the task's saved progress when it starts again
                space.remove()
            process.leave(run)

    async def _await_process(self, run: Run) -> bool:
        process, changes = self._process, self.context.changes
        process.waiting.add(changes)
        try:
            return await self._wait_to_start(run, lambda: process.admits(run), lambda: process.problem)
        finally:
            process.waiting.remove(changes)

    def _create_directories(self, run: Run, space: TaskWorkspace) -> None:
        try:
            space.create()
        except OSError as error:
            run.cannot_begin(error)
            self._process.restart(f"cannot use the agent's directory: {error.strerror}")

    async def _work_shared(self, run: Run, space: TaskWorkspace) -> None:
        """Give the task to the process, and wait until it has an outcome or has stopped for a move."""
        shared, order, context = self._process.dialogue, run.order, self.context
        if shared is None or shared.ready is None:
            run.interrupt(INTERRUPTED)
            return
        run.use_state(shared.ready.version, shared.uses_state)
        if not shared.creates_directories or order.files or order.state or order.want_files or order.project:
            self._create_directories(run, space)
        context.process_sockets = self._process.context.workspace.sockets
        try:
            space.use_sockets(context.process_sockets, create=run.socket is not None or order.after is not None)
        except OSError as error:
            run.cannot_begin(error)
        if (value := await self._input(run)) is not None and run.outcome is None:
            await run.open()
        if self._process.dialogue is not shared and (run.outcome is None or (run.outcome.lost and not run.reason)):
            run.outcome = None  # opening may have failed, because the sockets are removed with their process
            run.interrupt(INTERRUPTED)
        if value is None or run.outcome:
            return
        dialogue = self._dialogue = shared.tasks[order.task] = TaskDialogue(
            context, shared, run, space, self._nursery
        )
        try:
            await self._give(run, dialogue, value)
        except Exception:
            dialogue.process.kill()  # the process may still be working on the task
            raise
        finally:
            del shared.tasks[order.task]

    async def _wait_unattended(self, run: Run, dialogue: Dialogue, began: float) -> None:
        """Wait longer than an ordinary agent, because even an empty task is slow in a busy process.

        The disk limit is enforced meanwhile, by the process.
        """
        deadline = run.deadline

        def is_over() -> object:
            is_stopping = run.reason or dialogue.ended or self._move is not Move.NONE
            return run.outcome or is_stopping or run.live.is_pending or run.deadline != deadline

        run.is_unattended = True
        try:
            await self._within(min(UNATTENDED_S, deadline - began), is_over)
            if run.outcome is None and run.live.is_pending:
                await super()._wait_unattended(run, dialogue, began)
        finally:
            run.is_unattended = False

    async def _drain(self, dialogue: Dialogue) -> None:
        """Stop only this slot's task, so that it can move."""
        run = self.run

        def has_stopped() -> object:
            return dialogue.ended or run is None or run.outcome

        if not has_stopped():
            dialogue.drain(MOVE_DRAIN_S)
        if not await self._within(MOVE_DRAIN_S, has_stopped):
            self.context.log.note(f"the task did not stop within {MOVE_DRAIN_S:.0f} s, so its process was killed")
            dialogue.process.kill()
            await self._until(has_stopped)

    # in a process of its own

    async def _run_alone(self, run: Run) -> None:
        queue, changes = self._group.queue_for(run.order), self.context.changes
        queue.enter(changes)
        try:
            await self._wait_to_start(run, lambda: queue.agent_for(changes), lambda: queue.problem)
            if run.reason:
                run.interrupt(NOT_STARTED)
            if run.outcome or (agent := queue.agent_for(changes)) is None:
                await self._finish(run)
                return
            agent.context.log.flush()
            agent.context.log.owner = run.order.owner
            queue.first_deadline = run.deadline
            agent.take_over(run, self._move)
            self.alone, self.run = agent, agent.run
            await agent.context.changes.until(lambda: agent.run is None)
            self.run = None
        finally:
            self.alone = None
            queue.leave(changes)


def _has_timed_out(run: Run) -> bool:
    has_failed = run.outcome is not None and run.outcome.value is None
    return has_failed and bool(run.reason) and not run.aborted and trio.current_time() > run.deadline - SLACK_S
