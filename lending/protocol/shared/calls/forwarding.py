"""Forwards this node's operations on shared tasks to the leader, and repeats them until a leader answers.

A call is sent again when the leader changes, when the link to it returns, when it cannot serve yet, and when no reply
arrives. That is safe because every leader recognizes a repetition (`receipts`).
"""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

import msgspec

from lending.protocol.commands.task_commands import TaskAnswer, TaskRemove, TaskSubmit, TaskSubmitMany
from lending.protocol.shared.calls.messages import STABLE_BYTES, SharedCall, SharedReply
from lending.protocol.shared.calls.receipts import REPEAT_WITHIN
from lending.protocol.shared.restrictions import files_of, refusal, too_old_for_files
from lending.protocol.transfers.files import Files
from mesh.protocol.commands import Failure, FailureKind, Operation, Outcome, Success
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Heard
from mesh.protocol.core.reachability import QuorumState, reach
from mesh.protocol.core.service import Inbound, OnCommand, OnNotice, Service
from mesh.protocol.events import RequestWithdrawn
from mesh.protocol.outbox import Outbox
from mesh.protocol.parsing import Shared, encode
from mesh.protocol.peers.links import Link
from mesh.protocol.shared_log.interface import LeaderChanged
from mesh.protocol.shared_log.service import SharedLog
from wire.errors import DecodeError
from wire.ids import PeerId
from wire.time import SECOND, Instant, seconds
from wire.types import MessageType
from zenmesh.codes import Code, Coded, code_in
from zenmesh.common.keys import RANDOM_BYTES, default_key, is_default_key

FAILOVER = seconds(20)  # how long a call waits for a leader while a majority is reachable
BRIEFLY = seconds(2)  # the same without a majority, and for a long poll, whose client repeats it and has a timeout
RESEND = seconds(5)  # after the time that an operation itself may wait
KEEP_UPLOADS = seconds(3600)  # at least, after a submission: the later parts of a batch have the same files
FIRST_PAUSE, LAST_PAUSE = seconds(0.05), seconds(0.5)

_FIELDS = msgspec.json.Decoder(dict[str, msgspec.Raw])
_ID_REQUIRED = Failure(
    kind=FailureKind.USAGE,
    message=Coded(
        Code.NODE_TOO_OLD,
        "the leader of the shared tasks runs zenmesh 0.11, which could apply this answer to a later question: specify"
        " the question with --question (in Python: id), or upgrade the voters",
    ),
)


@dataclass(slots=True, kw_only=True)
class _Call:
    request_id: int
    shared: Shared
    id: bytes
    due: Instant  # when the operation's own wait ends
    expires: Instant  # after this, the leader may have forgotten the call
    leader: PeerId | None = None  # set while that node is executing the call
    received: bytearray = field(default_factory=bytearray)
    digest: bytes | None = None  # of the large result that this call is fetching, also for other calls
    pause: int = FIRST_PAUSE
    problem: str = ""  # the last leader's reason for not serving the call
    offer: tuple[bytes, PeerId] | None = None  # its files, and the leader that may fetch them


class Forwarding(Service):
    """Handles `Shared` operations."""

    def __init__(self, context: Context, direct: Direct, log: SharedLog, files: Files) -> None:
        self._files = files
        self._uploaded: dict[bytes, Instant] = {}  # when each directory was last submitted
        self._accepted: set[bytes] = set()  # those that the voters have, and that no batch will submit again
        self._context = context
        self._direct = direct
        self._log = log
        self._calls: dict[bytes, _Call] = {}
        self._by_request: dict[int, _Call] = {}
        self._joined: dict[
            bytes, list[int]
        ] = {}  # by the digest of a result being fetched: the other requests for it

    def commands(self) -> Mapping[type, OnCommand]:
        return {Shared: self._accept}

    def messages(self) -> Mapping[MessageType, Inbound]:
        return self._direct.table({MessageType.SHARED_REPLY: Heard(SharedReply, self._on_reply)})

    def notices(self) -> Mapping[type[msgspec.Struct], OnNotice]:
        return {LeaderChanged: lambda notice, now, out: self._send_all(now), RequestWithdrawn: self._withdraw}

    def begin(self, now: Instant, out: Outbox) -> None:
        if self._log.secret is not None:  # a deletion includes the unneeded files from before a restart
            self._context.timers.set(
                "erase earlier uploads", now + KEEP_UPLOADS, partial(self._files.delete, (), None)
            )

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        if self._calls and (leader := self._log.leader()) is not None and leader.peer == link.peer:
            self._send_all(now)

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        self.linked(link, now, out)

    def _accept(self, request_id: int, shared: Shared, now: Instant, out: Outbox) -> None:
        obstacle = self._log.obstacle(now)
        if shared.not_found is not None and (obstacle or self._log.leader() is None):
            out.reply(request_id, shared.not_found)
            return
        if failure := refusal(shared.operation):
            out.reply(request_id, shared.not_found or failure)
        elif obstacle:
            out.reply(request_id, Failure(kind=FailureKind.REJECTED, message=Coded(Code.NOT_SHAREABLE, obstacle)))
        else:
            operation = _with_keys(shared.operation, lambda: default_key(self._context.rng.bytes(RANDOM_BYTES)))
            due = now + seconds(getattr(operation, "wait_s", 0))
            expires = now + seconds(operation.patience_s()) + REPEAT_WITHIN
            shared, id_ = Shared(operation, shared.not_found), self._context.rng.bytes(16)
            call = _Call(request_id=request_id, shared=shared, id=id_, due=due, expires=expires)
            self._calls[call.id] = self._by_request[request_id] = call
            self._send(call, now, out)

    def _send_all(self, now: Instant) -> None:
        for call in self._calls.values():
            self._plan(call, now, self._send)

    def _plan(self, call: _Call, at: Instant, step: Callable[[_Call, Instant, Outbox], None]) -> None:
        self._context.timers.set(("shared call", call.request_id), at, partial(step, call))

    def _send(self, call: _Call, now: Instant, out: Outbox) -> None:
        operation = call.shared.operation
        if now >= call.expires:
            self._fail(call, call.problem or self._log.waiting_reason(now), now, out)
            return
        if call.received:  # the rest of that result is lost, and a new result must not be mixed with it
            del self._calls[call.id]
            call.id = call.id[:STABLE_BYTES] + self._context.rng.bytes(16 - STABLE_BYTES)
            self._stop_fetching(call)
            self._calls[call.id] = call
        left_s = max(0, math.ceil((call.due - now) / SECOND))
        if getattr(operation, "wait_s", left_s) != left_s:
            waiting: Any = operation
            operation = replace(waiting, wait_s=left_s)
        leader = self._log.leader()
        call.leader = leader.peer if leader is not None else None
        if call.leader and self._context.links.runs_previous_release(call.leader):
            if isinstance(operation, TaskAnswer) and operation.id is None:
                self._finish(call, _ID_REQUIRED, out)
                return
            if isinstance(operation, TaskSubmit | TaskSubmitMany):  # it would answer other input with the old result
                operation = replace(operation, strict_key=True)
        if (root := files_of(operation)) is not None and call.leader is not None:
            if self._context.links.runs_previous_release(call.leader):
                self._finish(call, too_old_for_files(self._context.name_of_peer(call.leader)), out)
                return
            self._offer(call, (root, call.leader))
            self._uploaded[root] = now
            self._accepted.discard(root)
            if self._context.timers.when("erase uploads") is None:
                self._erase_uploads(now, out)
        if self._tell(call, now, out, *encode(operation)):
            self._plan(call, now + seconds(operation.patience_s()) + RESEND, self._on_silence)
            return
        if leader is not None:  # in a large fleet, a machine is not connected to every voter
            self._context.dialer.visit([leader.peer], out)
        self._pause(call, "", now, out)

    def _offer(self, call: _Call, offer: tuple[bytes, PeerId] | None) -> None:
        if offer is not None:
            self._files.offer(*offer)
        if call.offer is not None:
            self._files.withdraw(*call.offer)
        call.offer = offer

    def _erase_uploads(self, now: Instant, out: Outbox) -> None:
        """Delete this node's copies of submitted files, since it may never learn that their task was removed."""
        if old := [root for root, since in self._uploaded.items() if now >= since + KEEP_UPLOADS]:
            self._uploaded = {root: since for root, since in self._uploaded.items() if now < since + KEEP_UPLOADS}
            self._accepted.difference_update(old)
            self._files.delete(old, None, now, out)  # a voter or a lender keeps those that it needs
        if self._uploaded:
            self._context.timers.set("erase uploads", now + KEEP_UPLOADS, self._erase_uploads)

    def _tell(
        self, call: _Call, now: Instant, out: Outbox, operation: str = "", body: bytes = b"", offset: int = 0
    ) -> bool:
        """Send SHARED_CALL to the call's leader. Return False if it is not reachable."""
        if call.leader is None or (secret := self._log.secret) is None:
            return False
        message = SharedCall(secret.proof(self._context.me.peer, call.leader), call.id, operation, body, offset)
        return self._direct.send(call.leader, MessageType.SHARED_CALL, message, now, out)

    def _on_silence(self, call: _Call, now: Instant, out: Outbox) -> None:
        if not self._give_up(call, now, out):
            self._send(call, now, out)

    def _pause(self, call: _Call, problem: str, now: Instant, out: Outbox) -> None:
        call.leader, call.problem = None, problem
        self._log.want(now, out)
        if not self._give_up(call, now, out):
            self._plan(call, now + call.pause, self._send)
            call.pause = min(2 * call.pause, LAST_PAUSE)

    def _give_up(self, call: _Call, now: Instant, out: Outbox) -> bool:
        """Fail the call if it has waited long enough, and return whether it has."""
        operation, late = call.shared.operation, now - call.due
        is_poll = hasattr(operation, "wait_s") and not isinstance(operation, TaskSubmit)
        if late < BRIEFLY:
            return False
        if late < FAILOVER and not is_poll and reach(self._context, now).state is not QuorumState.MINORITY:
            return False
        self._fail(call, self._log.obstacle(now) or call.problem or self._log.waiting_reason(now), now, out)
        return True

    def _fail(self, call: _Call, why: str, now: Instant, out: Outbox) -> None:
        what = "this node does not have that task, and " * (call.shared.not_found is not None)
        message = Coded(Code.SHARED_UNAVAILABLE, f"{what}shared tasks are unavailable: {why}")
        self._tell(call, now, out)
        self._finish(call, Failure(kind=FailureKind.NO_QUORUM, message=message, retry_after_s=1.0), out)

    def _on_reply(self, peer: PeerId, reply: SharedReply, now: Instant, out: Outbox) -> None:
        call = self._calls.get(reply.id)
        if call is None or call.leader != peer:
            return
        if reply.failure == FailureKind.NO_QUORUM:
            self._pause(call, reply.message, now, out)
        elif reply.failure:
            failure = _failure_in(reply)
            is_unknown = code_in(failure.message) == Code.UNKNOWN_TASK
            self._finish(call, (is_unknown and call.shared.not_found) or failure, out)
        elif reply.offset != len(call.received):
            return  # a duplicate
        elif reply.offset + len(reply.part) >= reply.size:
            outcome = Success(result=_decode(bytes(call.received) + reply.part))
            for request_id in (call.request_id, *self._stop_fetching(call)):
                if (waiting := self._by_request.get(request_id)) is not None:
                    self._finish(waiting, outcome, out)
                    self._note_success(waiting.shared.operation, now, out)
        elif reply.digest is not None and reply.digest in self._joined:
            self._joined[reply.digest].append(call.request_id)
            self._tell(call, now, out)
            self._plan(call, now + RESEND, self._on_silence)  # in case the other call is withdrawn, or fails
        else:
            if reply.digest is not None:
                call.digest, self._joined[reply.digest] = reply.digest, []
            call.received += reply.part
            self._tell(call, now, out, offset=len(call.received))
            self._plan(call, now + RESEND, self._on_silence)

    def _note_success(self, operation: Operation, now: Instant, out: Outbox) -> None:
        if isinstance(operation, TaskSubmit) and (root := files_of(operation)):
            self._accepted.add(root)
        elif isinstance(operation, TaskRemove) and self._accepted:
            self._files.delete(sorted(self._accepted), None, now, out)

    def _stop_fetching(self, call: _Call) -> list[int]:
        """Discard a call's partial result, and return the other requests that were waiting for it."""
        joined = [] if call.digest is None else self._joined.pop(call.digest)
        call.received, call.digest = bytearray(), None
        return joined

    def _withdraw(self, notice: RequestWithdrawn, now: Instant, out: Outbox) -> None:
        if (call := self._by_request.get(notice.request_id)) is not None:
            self._tell(call, now, out)
            self._forget(call)

    def _finish(self, call: _Call, outcome: Outcome, out: Outbox) -> None:
        self._forget(call)
        out.reply(call.request_id, outcome)

    def _forget(self, call: _Call) -> None:
        self._stop_fetching(call)
        self._offer(call, None)
        del self._calls[call.id], self._by_request[call.request_id]
        self._context.timers.cancel(("shared call", call.request_id))


def _with_keys(operation: Operation, new_key: Callable[[], str]) -> Operation:
    """Give each task of a submission a key, by which a repetition finds it.

    A generated key recurs only when a client retries, so its task is not rerun even if it has failed in the meantime.
    """
    if isinstance(operation, TaskSubmit) and (operation.key is None or is_default_key(operation.key)):
        return replace(operation, key=operation.key or new_key(), rerun=False)
    if isinstance(operation, TaskSubmitMany):
        items = tuple(item if item.key else msgspec.structs.replace(item, key=new_key()) for item in operation.items)
        return replace(operation, items=items, rerun=operation.rerun and any(item.key for item in operation.items))
    return operation


def _failure_in(reply: SharedReply) -> Failure:
    return Failure(
        kind=FailureKind(reply.failure),
        message=Coded(reply.error_code, reply.message) if reply.error_code else reply.message,
        retry_after_s=None if reply.retry_after_ms is None else reply.retry_after_ms / 1000,
    )


def _decode(result: bytes) -> Mapping[str, object]:
    """Split a result into its fields. Their JSON text is kept, so that a user's numbers are not rewritten."""
    try:
        return _FIELDS.decode(result)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        try:  # msgspec rejects a lone surrogate
            return dict(json.loads(result))
        except (ValueError, TypeError, RecursionError) as error:
            raise DecodeError(f"the result of a shared call is not a JSON object: {error}") from error
