"""Executes forwarded operations on the fleet's borrower, for members that prove that they know the fleet's secret.

A result can exceed both a message and a link's queue, so the caller fetches it one part at a time.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from functools import partial

import msgspec

from lending.protocol.commands.task_commands import TaskRemove
from lending.protocol.shared.calls.messages import FIRST_PART, PART, STABLE_BYTES, SharedCall, SharedReply
from lending.protocol.shared.host import FleetHost
from lending.protocol.shared.restrictions import refusal
from mesh.protocol.commands import SERVICE_OPERATIONS, Failure, FailureKind, Operation, Outcome
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Heard
from mesh.protocol.core.last_copy import LastCopy
from mesh.protocol.core.service import Inbound, Service
from mesh.protocol.outbox import Outbox
from mesh.protocol.parsing import BadRequest, Shared, parse
from mesh.protocol.peers.links import Link
from mesh.protocol.shared_log.service import SharedLog
from wire.ids import PeerId, sha256
from wire.time import Instant, seconds
from wire.types import KIB, MIB, MessageType
from zenmesh.codes import Code, Coded, code_in, plain
from zenmesh.common.shared_tasks import is_shareable

MAX_CALLS = 100_000  # in progress, from all machines
MAX_UNSENT = 256 * MIB  # of results whose callers are still fetching them
MAX_WHOLE = 64 * KIB  # of a larger result, only the start is sent unrequested, since many calls may be waiting for it
KEEP_RESULT = seconds(10)  # after the last request for one of its parts

_Key = tuple[PeerId, bytes]


class CallServer(Service):
    """Answers SHARED_CALL messages."""

    def __init__(self, context: Context, direct: Direct, log: SharedLog, host: FleetHost) -> None:
        self._context = context
        self._direct = direct
        self._log = log
        self._host = host
        self._executing: dict[_Key, int] = {}  # the host's number for each call
        self._removals: set[_Key] = set()  # these cannot be withdrawn, so a repetition waits for them
        self._results: dict[_Key, bytes] = {}
        self._last_result = LastCopy()

    def messages(self) -> Mapping[MessageType, Inbound]:
        return self._direct.table({MessageType.SHARED_CALL: Heard(SharedCall, self._on_call)})

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        for key in [key for key in (*self._executing, *self._results) if key[0] == link.peer]:
            if key not in self._removals:
                self._forget(key, now, out)

    def _on_call(self, peer: PeerId, call: SharedCall, now: Instant, out: Outbox) -> None:
        key, me, secret = (peer, call.id), self._context.me, self._log.secret
        if secret is None or not secret.proves(call.proof, peer, me.peer):
            why = f"this node's fleet secret differs from that of {me.name}: copy the same secret file to both"
            self._fail(key, Failure(kind=FailureKind.NO_QUORUM, message=why), now, out)
        elif not (call.operation or call.offset):
            self._forget(key, now, out)
        elif key in self._results:
            self._send_part(key, call.offset, now, out)
        elif key in self._executing:
            return
        elif call.offset or not self._host.is_serving:
            self._fail(key, Failure(kind=FailureKind.NO_QUORUM, message=self._log.waiting_reason(now)), now, out)
        elif isinstance(operation := self._admit(call), Failure):
            self._fail(key, operation, now, out)
        else:
            if isinstance(operation, TaskRemove):
                self._removals.add(key)
            identity = sha256(peer.encode(), call.id[:STABLE_BYTES], call.operation.encode())[:16]
            reply = partial(self._on_outcome, key)
            self._executing[key] = self._host.execute(peer, identity, operation, reply, now, out)

    def _admit(self, call: SharedCall) -> Operation | Failure:
        if len(self._executing) >= MAX_CALLS or sum(map(len, self._results.values())) >= MAX_UNSENT:
            why = f"{self._context.me.name} is handling too many requests for shared tasks: try again shortly"
            return Failure(kind=FailureKind.BUSY, message=why, retry_after_s=1.0)
        if call.operation not in SERVICE_OPERATIONS or not is_shareable(call.operation):
            return self._too_old(call.operation)
        try:
            operation = parse(call.operation, call.body)
        except BadRequest as error:  # the caller's node has accepted the request
            return self._too_old(f"this request ({error})")
        operation = operation.operation if isinstance(operation, Shared) else operation
        return refusal(operation) or operation

    def _too_old(self, what: str) -> Failure:
        why = f"{self._context.me.name}, which leads the shared tasks, does not support {what}: upgrade the voters"
        return Failure(kind=FailureKind.USAGE, message=Coded(Code.NODE_TOO_OLD, why))

    def _on_outcome(self, key: _Key, outcome: Outcome, now: Instant, out: Outbox) -> None:
        del self._executing[key]
        self._removals.discard(key)
        if isinstance(outcome, Failure):
            self._fail(key, outcome, now, out)
        else:
            self._results[key] = self._last_result.share(_encode(outcome.result))
            self._send_part(key, 0, now, out)

    def _send_part(self, key: _Key, offset: int, now: Instant, out: Outbox) -> None:
        (peer, id_), result = key, self._results[key]
        digest = sha256(result) if not offset and len(result) > MAX_WHOLE else None
        end = offset + (FIRST_PART if digest else PART)
        reply = SharedReply(id_, len(result), offset, result[offset:end], digest=digest)
        self._direct.send(peer, MessageType.SHARED_REPLY, reply, now, out)
        if end < len(result):
            self._context.timers.set(("shared result", key), now + KEEP_RESULT, partial(self._forget, key))
        else:
            self._forget(key, now, out)

    def _fail(self, key: _Key, failure: Failure, now: Instant, out: Outbox) -> None:
        reply = SharedReply(
            id=key[1],
            failure=int(failure.kind),
            message=str(failure.message),
            error_code=code_in(failure.message),
            retry_after_ms=None if failure.retry_after_s is None else round(failure.retry_after_s * 1000),
        )
        self._direct.send(key[0], MessageType.SHARED_REPLY, reply, now, out)

    def _forget(self, key: _Key, now: Instant, out: Outbox) -> None:
        self._results.pop(key, None)
        self._removals.discard(key)
        self._context.timers.cancel(("shared result", key))
        if (number := self._executing.pop(key, None)) is not None:
            self._host.withdraw(number, now, out)


def _encode(result: Mapping[str, object]) -> bytes:
    try:
        return msgspec.json.encode(dict(result), enc_hook=plain)
    except (ValueError, OverflowError):  # a stored text can contain a lone surrogate
        return json.dumps(result, default=lambda raw: json.loads(bytes(raw))).encode()
