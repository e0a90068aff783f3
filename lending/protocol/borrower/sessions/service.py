"""The operations on sessions, and the step through which a worker reads and replaces its session's state."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Annotated

from msgspec import Meta, Raw

from lending.protocol.borrower.api.replies import Refused, refusable
from lending.protocol.borrower.api.service import BorrowerState, TaskService
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.reports import is_json
from lending.protocol.borrower.sessions.erasure import SessionErasure
from lending.protocol.borrower.sessions.records import Head
from lending.protocol.borrower.sessions.superseded import superseded_inputs
from lending.protocol.borrower.sessions.turns import SessionTurns
from lending.protocol.borrower.steps.durable_steps import StepLimit, Steps
from lending.protocol.commands.task_commands import SessionName, Type
from lending.protocol.effects.agent_io import StepResult
from lending.protocol.effects.archive_io import session_key, session_prefix, split_session_key
from lending.protocol.messages.large_steps import parse_reference
from lending.protocol.messages.step_messages import StepAnswer, StepRequest, StoredStep
from lending.protocol.messages.task_messages import User
from mesh.protocol.commands import FailureKind, ServiceOperation, operation
from mesh.protocol.core.names import NOBODY, swarm_named, unique_name
from mesh.protocol.core.service import OnCommand
from mesh.protocol.outbox import Outbox
from wire.ids import SwarmId
from wire.time import Instant
from zenmesh import results
from zenmesh.agent_contract import SESSION_STATE, SESSION_STATE_TOO_LARGE, SUPERSEDED
from zenmesh.codes import Code, Coded
from zenmesh.common.coded_rows import warning_fields

_STATE_MISSING = (
    "this node does not have the session's state, because it took over before its copy was complete: remove the"
    " session with `zenmesh session rm` to start again"
)
_STATE_CHANGED = "the session's state is no longer the one that this task started from"


@dataclass(frozen=True, slots=True, kw_only=True)
class _OnSession(ServiceOperation):
    type: Type
    """The agent type."""
    name: SessionName
    """The session's name."""
    caller: str | None = None
    """At the owner of a hosted agent: the swarm whose session it is."""


@operation("session/show")
class ShowSession(_OnSession):
    """Return a session with its state. A session that does not exist has no state and no tasks."""


@operation("session/rm")
class RemoveSession(_OnSession):
    """Erase a session's state from the disk, but not its tasks. Fails if the session has unfinished tasks."""


@operation("session/list")
class ListSessions(ServiceOperation):
    """List sessions without their state, ordered by type and name."""

    type: Type | None = None
    """Only list the sessions of this agent type."""
    prefix: User = ""
    """With `type`: only list the sessions whose names start with this text."""
    limit: Annotated[int, Meta(ge=1, le=1000)] = 100
    """The maximum number of sessions to return."""
    after: Annotated[str, Meta(max_length=512)] | None = None
    """The `next` cursor of the previous response."""


class Sessions(TaskService):
    """Has no records of its own. See `records.py`."""

    def __init__(self, borrower: BorrowerState, turns: SessionTurns, steps: Steps) -> None:
        super().__init__(borrower)
        self._turns = turns
        self._steps = steps
        self._erasure = SessionErasure(self._context, self._store)
        steps.on_session_state = self._answer_step

    def commands(self) -> Mapping[type, OnCommand]:
        return {
            ShowSession: refusable(self._show),
            RemoveSession: refusable(self._remove),
            ListSessions: refusable(self._list),
        }

    def end_step(self, now: Instant, out: Outbox) -> None:
        self._erasure.end_step(now)

    def _answer_step(self, task: Task, request: StepRequest, count: int, now: Instant, out: Outbox) -> StepAnswer:
        """Answer the run that holds `task`. `count` is as in `StepAnswer`. Raises StoreError."""
        answer = partial(StepAnswer, request.run, request.number, count=count)
        if not task.terms.turn:
            return answer(error="the task has no session")
        if request.name == SUPERSEDED:
            return answer(StoredStep(StepResult(superseded_inputs(self._store, task), kind="session"), count, 0))
        if request.result is not None:
            if parse_reference(state := request.result.value):
                return answer(error=SESSION_STATE_TOO_LARGE)
            if not is_json(state):
                return answer(error="the session's state is not valid JSON")
            self._turns.offer_state(task, state)
            return answer()
        if task.cleans_up and (stored := self._steps.get(task, SESSION_STATE)) is not None:
            return answer(stored)
        if (start := self._turns.read_state(task)) is None:
            return answer(error=_STATE_CHANGED if task.cleans_up else _STATE_MISSING)
        if task.cleans_up:  # if the cleanup fails, its retry must replay from this state after later turns
            with suppress(StepLimit):
                self._steps.put(task, SESSION_STATE, StepResult(start, kind="session"), now, out)
        return answer(StoredStep(StepResult(start, kind="session"), count, 0))

    def _show(self, request_id: int, asked: ShowSession, now: Instant, out: Outbox) -> None:
        head = self._turns.records.read_head(key := self._key(asked))
        if (state := self._turns.records.read_state(key, head)) is None:
            raise Refused(FailureKind.FAILED, _STATE_MISSING)
        self._answers.reply(request_id, {**self._row(key, head), "state": Raw(state)}, now, out)

    def _remove(self, request_id: int, asked: RemoveSession, now: Instant, out: Outbox) -> None:
        if self._context.backup() is not None:
            why = "NotLeader: this node is a backup: remove the session on the queen's node"
            raise Refused(FailureKind.REJECTED, Coded(Code.NOT_QUEEN, why))
        if tasks := self._turns.open_tasks(key := self._key(asked)):
            why = f"the session {asked.name!r} is busy with {tasks[0].label}: cancel its tasks, or wait for them"
            raise Refused(FailureKind.REJECTED, Coded(Code.SESSION_BUSY, why))
        result = results.RemovedSession(removed=self._turns.remove(key, now, out))
        warnings = [self._kept_by(owner, asked) for owner in self._turns.read_head(key).removed_from]

        def reply(error: str, then: Instant, late: Outbox) -> None:
            if error:
                warnings.append(Coded(Code.ARCHIVE_TROUBLE, f"the state will be erased from the disk later: {error}"))
            self._answers.reply(request_id, {**result, **(warning_fields(warnings) if warnings else {})}, then, late)

        if self._store.is_shared:  # its receipt needs the result now, and each voter erases its own files
            reply("", now, out)
        else:
            self._erasure.erase(now, out, reply)

    def _kept_by(self, owner: bytes, asked: RemoveSession) -> str:
        name, me = (unique_name(self._context.chain, SwarmId(one)) for one in (owner, self._context.me.swarm))
        command = shlex.join([asked.type, asked.name, "--caller", me])
        why = f"{name} keeps the state until the session's next task"
        return Coded(Code.COPIES_REMAIN, f"{why}: ask {name} to run `zenmesh session rm {command}`")

    def _list(self, request_id: int, asked: ListSessions, now: Instant, out: Outbox) -> None:
        if asked.prefix and asked.type is None:
            raise Refused(FailureKind.USAGE, "a prefix requires an agent type")
        prefix, after = session_prefix(asked.type, asked.prefix), asked.after or ""
        busy = (key for key in self._turns.busy_keys() if key.startswith(prefix) and key > after)
        keys = sorted({*busy, *self._store.session_keys(prefix, after, asked.limit + 1)})
        rows = (self._row(key, self._turns.records.read_head(key)) for key in keys[: asked.limit])
        found = [row for row in rows if row["last_task"] or row["tasks"]]  # the others were removed
        cursor = keys[asked.limit - 1] if len(keys) > asked.limit else None
        self._answers.reply(request_id, results.SessionList(sessions=found, next=cursor), now, out)

    def _key(self, asked: _OnSession) -> str:
        caller = b"" if asked.caller is None else swarm_named(self._context.chain, asked.caller)
        if caller == NOBODY:
            raise Refused(FailureKind.USAGE, f"no member is named {asked.caller!r}: see `zenmesh members`")
        return session_key(asked.type, asked.name, caller)

    def _row(self, key: str, head: Head) -> results.SessionInfo:
        type_, name, caller = split_session_key(key)
        return {
            "type": type_,
            "name": name,
            "caller": unique_name(self._context.chain, SwarmId(caller)) if caller else None,
            "hosted_by": unique_name(self._context.chain, SwarmId(head.owner)) if head.owner else None,
            "shared": self._store.is_shared,
            "tasks": [task.id for task in self._turns.open_tasks(key)],
            "last_task": head.task or None,
            "updated_ms": head.updated_ms if head.task else None,
            "state_bytes": head.size,
        }
