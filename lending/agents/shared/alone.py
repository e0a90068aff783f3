"""Runs the tasks that cannot share a process, one at a time, in an ordinary process beside the shared one.

Such a task has a repository, or has crashed a shared process before. If it waited for that process to become empty,
it would hold up all other tasks, and would never start if its own parent were among them.
"""

from __future__ import annotations

import msgspec
import trio
from msgspec.structs import replace

from lending.agents.context import AgentContext, Notifier, PoolContext
from lending.agents.run.lines import LinesAgent
from lending.protocol.effects.agent_io import AgentGone, AgentReady, RunEnded

IDLE_S = 10.0  # how long the process waits for another task before it exits
SLACK_S = 3.0  # a lease and the time limit of a run that did not wait end within this time of each other
CUT_SHORT = "the task's lease ended early, because the task had to wait for a process of its own"


class AloneQueue:
    """Lends an ordinary agent to one slot after another. Its process runs only while it is needed."""

    def __init__(self, name: str, shared: PoolContext) -> None:
        self.agent: LinesAgent | None = None
        self.problem = ""  # why the agent has failed to start
        self.first_deadline = 0.0  # the deadline that the current run had before it waited
        self._name = name
        self._shared = shared
        self._queue: dict[Notifier, None] = {}  # the waiting slots; the first one may use the agent
        self._changes = Notifier()
        self._is_retired = False

    def enter(self, slot: Notifier) -> None:
        """Add a slot to the queue. It is notified when `agent_for` may have a new result."""
        self._queue[slot] = None
        self._changes.notify()

    def leave(self, slot: Notifier) -> None:
        del self._queue[slot]
        self._notify()

    def is_first(self, slot: Notifier) -> bool:
        return next(iter(self._queue)) is slot

    def agent_for(self, slot: Notifier) -> LinesAgent | None:
        """Return the agent if it is ready and it is the slot's turn."""
        agent = self.agent
        return agent if agent and agent.ready and not agent.context.retired and self.is_first(slot) else None

    def retire(self) -> None:
        """Make `live` return. The queue must be empty."""
        self._is_retired = True
        self._changes.notify()

    async def live(self) -> None:
        """Run the agent whenever a slot needs it, until `retire` is called."""
        while True:
            await self._changes.until(lambda: self._queue or self._is_retired)
            if self._is_retired:
                return
            context, self.problem = AgentContext(self._name, self._shared), ""
            context.report = self._report
            async with trio.open_nursery() as nursery:
                self.agent = LinesAgent(context, None, nursery)
                nursery.start_soon(self._retire_when_idle, context)
                await self.agent.live()
            self.agent = None

    async def _retire_when_idle(self, context: AgentContext) -> None:
        while self._queue:
            await self._changes.until(lambda: not self._queue)
            await self._changes.within(IDLE_S, lambda: self._queue or self._is_retired)
        context.retire()

    def _report(self, report: msgspec.Struct) -> None:
        """Forward the reports about a run. The node does not know this agent, so its own state is kept here."""
        if isinstance(report, AgentReady):
            self.problem = ""
        elif isinstance(report, RunEnded) and report.value is None and self._is_cut_short():
            self._shared.host.report(replace(report, error=CUT_SHORT, lost=True, interrupted=True))
        elif not isinstance(report, AgentGone):
            self._shared.host.report(report)
        elif self.agent is not None and not self.agent.was_ready():
            self.problem = report.reason
        self._notify()

    def _is_cut_short(self) -> bool:
        """Return True if the run's lease has ended before its time limit, because the run had to wait."""
        run = self.agent.run if self.agent else None
        if run is None or not run.reason or run.aborted:
            return False
        return self.first_deadline - SLACK_S < trio.current_time() < run.deadline - SLACK_S

    def _notify(self) -> None:
        self._changes.notify()
        if self._queue:
            next(iter(self._queue)).notify()
