"""The shared form of the `lines` contract, in which every message names its task.

    agent → {"op": "ready", "state": true, "concurrency": 100}           it supports this form
    node  → {"op": "start", "resume": false, "agent": "…", "concurrency": 100, "activity": "…"}
    node  → {"op": "task", "id": "t1", …, "socket": "…", "after": "…"}   up to `concurrency` at a time
    agent → {"op": "effect", "task": "t1", "key": "mail-17"}
    node  → {"op": "cancel", "task": "t1"}                               also before a move

The Python library adds `"creates_directories": true` to `ready`. The node then creates a task's directories only if
it has files to put there or to collect.

`SharedDialogue` reads the process's output, and passes each message to the `TaskDialogue` of its task. That class
inherits all handlers from `Dialogue`, so both forms support the same messages.
"""

from __future__ import annotations

import re
import weakref
from typing import cast

import trio

from lending.agents.context import AgentContext
from lending.agents.run.dialogue import Dialogue, _Line
from lending.agents.run.run import Run
from lending.sandbox.processes import Ended, Process
from lending.sandbox.program import AFTER_FILE, TASK_SOCKET
from lending.workspaces.task_workspace import TaskWorkspace

_TASK = re.compile(rb"""["']task["']\s*:\s*["']([\w.-]+)["']""")
_HEAD = 4096  # the bytes of an invalid line that are searched for its task
_UNREAD_SHARE = 8  # many tasks may start together, so a shared process may have this many times more unread input
_BATCH_FROM = 4  # tasks; with fewer, each message is written immediately


class SharedDialogue(Dialogue):
    """The session with a shared process. Output that names no task is written to the process's own log."""

    def __init__(self, context: AgentContext, process: Process, nursery: trio.Nursery) -> None:
        super().__init__(context, process, nursery)
        self.tasks: dict[str, TaskDialogue] = {}  # the tasks that the process is working on, by ID
        self.killed_for: TaskDialogue | None = None  # the first task because of which the node killed the process
        self.view = context.view
        self.sockets = str(context.setup.sockets_view(context.workspace.sockets))  # as the process sees it

    @property
    def has_timed_action(self) -> bool:
        return any(task.has_timed_action for task in self.tasks.values())

    def _addressee(self, said: _Line) -> Dialogue:
        if not said.task and said.op in ("result", "error", "effect", "done", "release") and self.tasks:
            self._kill(f'the agent\'s {said.op} message must include "task", because it runs many tasks')
        return self.tasks.get(said.task, self) if isinstance(said.task, str) else self

    def _task_of_line(self, line: bytes) -> TaskDialogue | None:
        found = _TASK.search(line[:_HEAD]) or _TASK.search(line[-_HEAD:])
        return self.tasks.get(found[1].decode()) if found else None

    def _run_of_line(self, line: bytes) -> Run | None:
        dialogue = self._task_of_line(line)
        return None if dialogue is None else dialogue._run

    def _can_skip(self, line: bytes) -> Run | None:
        if re.search(rb'"op"\s*:\s*"(result|error)"', line):
            return self._run_of_line(line)
        self.killed_for = self.killed_for or self._task_of_line(line)  # the task is still running, so it needs a kill
        return None


class TaskDialogue(Dialogue):
    """The messages about one task in a shared process.

    `ended` is set when the process has stopped working on the task without an outcome: either the task has stopped
    for a move, or the process has exited.
    """

    def __init__(
        self, context: AgentContext, shared: SharedDialogue, run: Run, workspace: TaskWorkspace, nursery: trio.Nursery
    ) -> None:
        super().__init__(context, cast(Process, _ProcessShare(shared, self)), nursery)
        self.run, self.workspace = run, workspace
        self._shared = shared

    def say(self, op: str, **members: object) -> None:
        if op != "task":
            members.setdefault("task", self.run.order.task)
        super().say(op, **members)

    def _paths(self) -> dict[str, str]:
        view, name, sockets = (
            self._shared.view,
            self.workspace.name,
            f"{self._shared.sockets}/{self.workspace.suffix}",
        )
        return {
            "dir": f"{view.task}/{name}",
            "out": f"{view.out}/{name}",
            "state": f"{view.state}/{name}",
            "socket": f"{sockets}/{TASK_SOCKET}",
            "after": f"{sockets}/{AFTER_FILE}",
        }

    def drain(self, within_s: float) -> None:
        """Ask the agent to stop this task, so that it can move."""
        self.leaving = True
        self.say("cancel")

    def end(self, ended: Ended) -> None:
        self.ended = self.ended or ended
        self._context.changes.notify()

    def _ended_by(self, said: _Line) -> Run | None:
        if self.leaving and said.op == "error" and not self.run.reason:
            self.take_back()
            self.end(Ended(0))
        return self._run


class _ProcessShare:
    """A shared process, as one of its runs sees it. It has the part of `Process` that a run uses."""

    is_paused = False

    def __init__(self, shared: SharedDialogue, task: TaskDialogue) -> None:
        self._shared = shared
        self._task = weakref.ref(task)  # with a cycle, only the garbage collector could free a run

    def write(self, data: bytes) -> None:
        process = self._shared.process
        (process.write if len(self._shared.tasks) < _BATCH_FROM else process.write_soon)(data)

    @property
    def unsent(self) -> int:
        return self._shared.process.unsent // _UNREAD_SHARE

    def kill(self) -> None:
        self._shared.killed_for = self._shared.killed_for or self._task()
        self._shared.process.kill()

    async def pause(self) -> bool:
        """Return False: pausing the process would also pause the other tasks."""
        return False

    async def resume(self) -> None:
        pass

    async def until_active(self) -> None:
        """Never return: disk usage is monitored once for the whole process."""
        await trio.sleep_forever()

    def forget_activity(self) -> None:
        pass
