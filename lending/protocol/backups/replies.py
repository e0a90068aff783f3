"""Delays a queen's replies until its backups have everything that it has written so far.

A reply is treated as the acknowledgement of a change unless its operation is known not to be one. It is sent once the
backups have confirmed, and fails if they cannot. This includes `task/wait`, because users act on a task's outcome.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection
from enum import Enum, auto
from typing import NamedTuple

from msgspec.structs import replace

from lending.protocol.effects.call_io import ForTask
from mesh.protocol.commands import SERVICE_OPERATIONS, Failure, FailureKind, Success
from mesh.protocol.effects import Reply
from mesh.protocol.outbox import Outbox
from wire.time import Instant
from zenmesh.codes import Code, Coded

# These wait for a healthy backup, but never fail, so that an operator can inspect a queen that is cut off.
READS = (
    *("task/show", "task/list", "task/find", "task/input", "task/output", "task/logs", "task/events", "task/steps"),
    *("task/stream", "task/stream-many", "task/tree", "task/messages", "task/review", "task/standby", "task/counts"),
    *("question/list", "session/show", "session/list", "conversation/show", "conversation/list"),
    *("plan/show", "plan/list", "request/sent", "project/askable", "agents", "agents/schema", "leases"),
    *("shared/get", "shared/list"),
)
# A replaced queen refuses all other changes. It has cancelled its tasks, but they continue at its successor.
AFTER_REPLACEMENT = ("task/wait", "task/wait-many", "task/rm", "conversation/rm")
_REPLACED = Failure(
    kind=FailureKind.REJECTED,
    message=Coded(Code.NOT_QUEEN, "NotLeader: another node took over as queen: send the request to that node"),
)


class Kind(Enum):
    """How a request's reply depends on the backups."""

    CHANGE = auto()
    READ = auto()
    UNRELATED = auto()


class _Held(NamedTuple):
    position: int
    since: Instant
    reply: Reply


class HeldReplies:
    """The `position` arguments count the queen's changes. `operations` are those that can touch replicated state."""

    def __init__(self, operations: Collection[type], lease: Callable[[Instant], Instant | None]) -> None:
        self._lease = lease
        reads = {SERVICE_OPERATIONS[path] for path in READS}
        self._kinds = {one: Kind.READ if one in reads else Kind.CHANGE for one in operations}
        self._kinds[ForTask] = Kind.UNRELATED  # the message that carries the reply to the agent is held instead
        self._unanswered: dict[int, Kind] = {}  # by request ID, except for changes
        self._changes: deque[_Held] = deque()
        self._reads: deque[_Held] = deque()

    def __bool__(self) -> bool:
        return bool(self._changes or self._reads)

    @property
    def waiting_since(self) -> Instant | None:
        """When the oldest acknowledgement was held back."""
        return self._changes[0].since if self._changes else None

    def note_request(self, has_written: bool, out: Outbox) -> None:
        """Note the request that this step handles, if any. `has_written` is True if it wrote a replicated record."""
        if out.request is not None:
            kind = self._kinds.get(type(out.request[1]), Kind.CHANGE if has_written else Kind.UNRELATED)
            if kind is not Kind.CHANGE:
                self._unanswered[out.request[0]] = kind

    def acknowledges(self, out: Outbox) -> bool:
        """Return True if this step replies to a change."""
        return any(type(one) is Reply and one.request_id not in self._unanswered for one in out.effects)

    def hold(self, position: int, now: Instant, out: Outbox) -> None:
        """Take the replies out of this step, and hold them until the change at `position` is replicated."""
        effects, out.effects = out.effects, []
        for effect in effects:
            if type(effect) is Reply:
                kind = self._unanswered.pop(effect.request_id, Kind.CHANGE)
                if kind is not Kind.UNRELATED and isinstance(effect.outcome, Success):
                    (self._reads if kind is Kind.READ else self._changes).append(_Held(position, now, effect))
                    continue
            out.add(effect)

    def release(self, position: int, reads_since: Instant, now: Instant, out: Outbox) -> None:
        """Send the replies up to `position`, and the replies to reads that have waited since `reads_since`."""
        while self._changes and self._changes[0].position <= position:
            reply = self._changes.popleft().reply
            out.add(reply if reply.until is None else replace(reply, until=self._lease(now)))
        while self._reads and (self._reads[0].position <= position or self._reads[0].since <= reads_since):
            out.add(self._reads.popleft().reply)

    def fail(self, failure: Failure, out: Outbox) -> None:
        """Fail the held acknowledgements, and answer the held reads."""
        while self._changes:
            out.reply(self._changes.popleft().reply.request_id, failure)
        while self._reads:
            out.add(self._reads.popleft().reply)

    def refuse_change(self, out: Outbox) -> None:
        """At a replaced queen, replace the reply to this step's request with a refusal."""
        if out.request is None or self._kinds.get(kind := type(out.request[1])) is not Kind.CHANGE:
            return
        if kind not in (SERVICE_OPERATIONS[path] for path in AFTER_REPLACEMENT):
            for index, one in enumerate(out.effects):
                if type(one) is Reply and one.request_id == out.request[0]:
                    names_queen = isinstance(one.outcome, Failure) and "NotLeader" in one.outcome.message
                    out.effects[index] = one if names_queen else replace(one, outcome=_REPLACED)

    def let_pass(self, out: Outbox) -> None:
        """Hold nothing, but keep track of the requests: one of them may be answered after a backup was added."""
        self.note_request(False, out)
        for effect in out.effects if self._unanswered else ():
            if type(effect) is Reply:
                self._unanswered.pop(effect.request_id, None)
