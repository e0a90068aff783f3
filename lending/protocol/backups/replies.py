"""Delays a queen's replies until its backups have the change, and adds a warning if one of them does not."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from msgspec.structs import replace

from lending.protocol.borrower.api.reruns import TaskRetry
from lending.protocol.borrower.mailbox.operations import TaskSend
from lending.protocol.borrower.sessions.service import RemoveSession
from lending.protocol.coding.borrower.conversations.rewinding import RewindConversation
from lending.protocol.commands.plan_commands import CancelPlan, RunPlan
from lending.protocol.commands.task_commands import (
    BookAgents,
    CancelBatch,
    TaskAnswer,
    TaskSay,
    TaskStop,
    TaskSubmit,
    TaskSubmitMany,
)
from lending.protocol.plans.best_of import TaskCheck
from mesh.protocol.commands import Success
from mesh.protocol.effects import Reply
from mesh.protocol.outbox import Outbox
from wire.time import Instant
from zenmesh.codes import Code, Coded
from zenmesh.common.coded_rows import warning_fields, warnings_in

# These are identified by type, because a repeated request writes nothing, and one that waits is answered later.
# The response to a removal already lists the backups that have not confirmed it.
CHANGES = (
    *(TaskSubmit, TaskSubmitMany, TaskRetry, TaskCheck, TaskStop, CancelBatch, TaskSend, TaskAnswer, TaskSay),
    *(RemoveSession, RewindConversation, RunPlan, CancelPlan, BookAgents),
)
BEHIND = Coded(
    Code.BACKUP_BEHIND,
    "a backup has not received this change, so a takeover could lose it: see `zenmesh backup list`",
)


class _Held(NamedTuple):
    position: int
    until: Instant
    reply: Reply
    is_change: bool


class HeldReplies:
    """The `position` arguments are sequence numbers of the queen's journal records."""

    def __init__(self) -> None:
        self._changes: set[int] = set()  # the unanswered requests that change the work
        self._held: deque[_Held] = deque()

    def __bool__(self) -> bool:
        return bool(self._held)

    def note_request(self, out: Outbox) -> bool:
        """Note the request that this step handles, if any. Return True if the step replies to a change."""
        if out.request is not None and isinstance(out.request[1], CHANGES):
            self._changes.add(out.request[0])
        return bool(self._changes) and any(
            type(one) is Reply and one.request_id in self._changes for one in out.effects
        )

    def hold(self, position: int, until: Instant, out: Outbox, *, only_changes: bool) -> None:
        """Hold this step's replies until the record at `position` is replicated, or until the time `until`."""
        effects, out.effects = out.effects, []
        for effect in effects:
            # A reply with `until` acknowledges a shared memory write.
            if type(effect) is not Reply or effect.until is not None:
                out.add(effect)
            elif (is_change := effect.request_id in self._changes) or not only_changes:
                self._changes.discard(effect.request_id)
                self._held.append(_Held(position, until, effect, is_change))
            else:
                out.add(effect)

    def release(self, position: int, is_missing: Callable[[int], bool], now: Instant, out: Outbox) -> None:
        """Send the replies up to `position`, and those that are due. `is_missing` tests whether a backup lags."""
        while self._held and (self._held[0].position <= position or self._held[0].until <= now):
            held = self._held.popleft()
            out.add(_with_warning(held.reply) if held.is_change and is_missing(held.position) else held.reply)


def _with_warning(reply: Reply) -> Reply:
    if not isinstance(reply.outcome, Success) or (result := reply.outcome.result).get("shared"):
        return reply  # the voters store a shared task
    return replace(reply, outcome=Success(result={**result, **warning_fields([*warnings_in(result), BEHIND])}))
