"""Runs a task's setup and check commands on a set of changes, in this node's own closed sandbox.

Each check is a subtask that runs on the built-in pool, which is started when the first check needs it. A check is
therefore queued, restarted and cancelled like any task, and `task logs` shows its output. `zenmesh project check`
submits such a task directly.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct
from msgspec.structs import replace

from lending.protocol.borrower.api.derivation import derive
from lending.protocol.borrower.api.service import BorrowerState, TaskService
from lending.protocol.borrower.notices import CheckSubmitted, TaskEnded
from lending.protocol.borrower.records.task import Task
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.effects.agent_io import After
from lending.protocol.effects.check_io import CheckerStarted, StartChecker
from mesh.protocol.core.service import OnNotice
from mesh.protocol.effects import Instruct
from mesh.protocol.outbox import Outbox
from wire.time import Instant
from zenmesh.codes import Code, Coded
from zenmesh.common.checker import CHECKER
from zenmesh.common.settings import Derived

NO_SANDBOX = "this machine has no closed sandbox: "  # followed by the reason


class Checks(TaskService):
    """Creates the tasks that run checks, and asks the runtime to start their pool."""

    def __init__(self, borrower: BorrowerState) -> None:
        super().__init__(borrower)
        self._unconfirmed: list[Task] = []  # checks waiting for `CheckerStarted`

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {
            CheckSubmitted: lambda notice, now, out: self._need_pool(notice.task, out),
            CheckerStarted: self._on_started,
            TaskEnded: self._on_ended,
        }

    def begin(self, now: Instant, out: Outbox) -> None:
        for task in self._store.all_active():
            if task.type == CHECKER:
                self._need_pool(task, out)

    def of(
        self,
        parent: Task,
        what: str,
        source: Task,
        changes: bytes | None,
        now: Instant,
        out: Outbox,
        *,
        only_setup: bool = False,
    ) -> Task:
        """Return the task that checks `changes`, applied to the files of `source`.

        `what` identifies the check within `parent`. The first call queues the task, and later calls return the same
        task.
        """
        key = f"{parent.id}/{what}"
        if (known := self._store.with_key(key)) is not None:
            return known
        check = Task(
            id=self._context.rng.bytes(16).hex(),
            number=0,
            key=key,
            type=CHECKER,
            input=f"check {what}".encode(),
            raw=True,
            submitted_ms=self._context.wall_ms(now),
            files=source.files,
            repo=True,
            history=source.history,
            swarms=(self._context.me.swarm,),
            batch=True,  # so it has no conversation and no workspace
            parent=parent.id,
            after=(source.id,),
            given=After(changes=changes),
        )
        derive(Derived.CHECK_RUN, check, parent)
        if only_setup and check.project:
            check.project, check.after = replace(check.project, check=""), ()
        check.describe()
        parent.subtasks += 1
        self._tasks.add(check, now, out)
        self._store.save(parent, now)
        self._need_pool(check, out)
        self._tasks.may_begin(now, out)
        return check

    def _need_pool(self, check: Task, out: Outbox) -> None:
        if not self._unconfirmed:
            out.add(Instruct(order=StartChecker()))
        self._unconfirmed.append(check)

    def _on_started(self, started: CheckerStarted, now: Instant, out: Outbox) -> None:
        checks, self._unconfirmed = self._unconfirmed, []
        if not started.problem:
            return
        for check in checks:
            error = Coded(Code.NO_SANDBOX, NO_SANDBOX + started.problem)
            self._tasks.terminate(check, TaskState.FAILED, error, now, out)

    def _on_ended(self, notice: TaskEnded, now: Instant, out: Outbox) -> None:
        if notice.task.type == CHECKER and notice.task.parent:
            self._store.mark_fetched(notice.task, now)  # otherwise the archive could never remove it
