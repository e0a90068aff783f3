"""Requires a fleet's users to choose whether their keys and sessions are shared.

An unshared key pays once on each machine that receives it, and an unshared session has a state on each. Sharing is
not the default either, because it changes `task.caller`, quotas and limits.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress

from lending.protocol.borrower.api.replies import Refused
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.commands.task_commands import TaskSubmit, TaskSubmitMany
from lending.protocol.config import config_of
from lending.protocol.effects.archive_io import SESSION_PREFIX, Search
from lending.protocol.shared.restrictions import refusal
from mesh.protocol.commands import FailureKind
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import OnCommand, Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.outbox import Outbox
from mesh.protocol.parsing import Shared
from wire.errors import StoreError
from wire.time import Instant
from zenmesh.codes import Code, Coded
from zenmesh.common.keys import is_default_key

MAX_SEARCHED = 20_000  # of the newest tasks, at the first start

_RISK = "another machine of this fleet would run the same key again, and have its own state for the same session"
_UNDECIDED = Coded(
    Code.SHARED_UNDECIDED,
    f"specify whether this task is shared. Unless it is, {_RISK}. We recommend --shared, or `shared = true` in"
    " config.toml. To keep the task on this machine, use --no-shared",
)
_KEPT = Coded(
    Code.SHARED_UNDECIDED,
    f"keys and sessions are not shared, because this node had unshared ones when it was upgraded: {_RISK}. To share"
    " them, set `shared = true` in config.toml, which starts each session with an empty state. To keep them on this"
    " machine, set `shared = false`",
)


class KeyChoice(Service):
    """Decides where a submission goes if it has a user's key or a session, but not the field `shared`."""

    name = "key-choice"
    only_kind = RecordKind.HAD_KEYS

    def __init__(self, context: Context, store: TaskStore, forward: OnCommand) -> None:
        self._context = context
        self._store = store
        self._forward = forward
        self._had_keys: bool | None = None  # when it first started without a choice

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.HAD_KEYS:
            self._had_keys = any(body)
        return kind is RecordKind.HAD_KEYS

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return () if self._had_keys is None else [(RecordKind.HAD_KEYS, bytes([self._had_keys]))]

    def begin(self, now: Instant, out: Outbox) -> None:
        if self._had_keys is None and config_of(self._context).shared is None:
            with suppress(StoreError):  # the next start searches again
                sessions = self._store.session_keys(SESSION_PREFIX, "", MAX_SEARCHED)
                tasks = self._store.search(Search(top_level=True), MAX_SEARCHED)
                # The key of a hosted agent's session ends with its caller.
                self._had_keys = any(key.endswith("\x1e") for key in sessions) or any(map(_has_users_key, tasks))
                self.save_snapshot(out)

    def warnings(self, now: Instant) -> Iterator[str]:
        if self._had_keys and self._needs_choice():
            yield _KEPT

    def divert(self, request_id: int, operation: TaskSubmit | TaskSubmitMany, now: Instant, out: Outbox) -> bool:
        """Forward a submission and return True, if it is shared by default. Raises Refused and StoreError."""
        if operation.shared is not None or config_of(self._context).shared is False:
            return False
        if not ((keys := _users_keys(operation)) or operation.session) or refusal(operation):
            return False
        if self._needs_choice() and not self._had_keys:
            raise Refused(FailureKind.USAGE, _UNDECIDED)
        # A shared task would repeat the actions of a key from before the choice.
        if not config_of(self._context).shared or any(map(self._store.with_key, keys)):
            return False
        self._forward(request_id, Shared(operation), now, out)
        return True

    def _needs_choice(self) -> bool:
        others = (swarm for swarm in self._context.fleet_machines if swarm != self._context.me.swarm)
        return config_of(self._context).shared is None and any(map(self._context.chain.member, others))


def _users_keys(operation: TaskSubmit | TaskSubmitMany) -> list[str]:
    if isinstance(operation, TaskSubmit):
        keys = [operation.key]
    else:  # the keys of a batch are derived from its name
        keys = [] if is_default_key(operation.batch or "") else [item.key for item in operation.items]
    return [key for key in keys if key and not is_default_key(key)]


def _has_users_key(task: Task) -> bool:
    if task.terms.request or task.started_by or task.in_plan or task.requested or task.want_files:
        return False
    is_generated = task.key == task.id or is_default_key(task.in_batch or task.key)
    return bool(task.terms.session) or not is_generated
