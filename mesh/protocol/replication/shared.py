"""Shared memory: values, sets and counters that all swarms can write. `crdt.shared` describes how they merge.

A key holds one of the three kinds at a time, and a write of another kind is rejected. If two swarms write different
kinds concurrently, only one kind is visible. The hidden kind appears once the visible kind is removed.

The writes of a member that leaves or is expelled stay until somebody removes them, so a membership change never
changes a counter's value.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from functools import partial
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from consensus.chain import Chain
from consensus.governance.state import WRITE_POLICY
from crdt.counts import id_of
from crdt.ops import Op, OpKind, encode_op
from crdt.replica import Replica
from crdt.shared import COUNTS, SETS, VALUES, Kind
from mesh.protocol.commands import Failure, FailureKind, ServiceOperation, Success, TaskWrite, operation
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import OnCommand, Service
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.memory import page, parse_json
from mesh.protocol.replication.writer import Finish, Write, Writer
from wire.errors import ProposalTooLarge, UsageError
from wire.time import Instant
from zenmesh import results
from zenmesh.codes import Code, Coded

MAX_STEP = 10**15  # limit for one increment, since a swarm's total must fit in 63 bits
MAX_SHOWN = (1 << 63) - 1  # only a Byzantine member can cause a larger sum

_NO_WRITE = "federation policy only allows this swarm to write its own entries, not shared values"
_KINDS = {
    Kind.COUNT: "a counter (use `memory incr`)",
    Kind.SET: "a set (use `memory add` or `memory discard`)",
    Kind.VALUE: "a value (use `memory put --shared`)",
}


@operation("shared/put")
class SharedPut(ServiceOperation):
    """Write the shared JSON value at `key`. The last writer wins."""

    key: str
    """The shared key to write."""
    value: bytes
    """The value to store."""
    replicated: bool = False
    """Wait until enough other members have stored the write, not only until it is on this node's disk."""


@operation("shared/add")
class SharedAdd(ServiceOperation):
    """Add the JSON value `element` to the shared set at `key`."""

    key: str
    """The set's key."""
    element: bytes
    """The value to add."""
    replicated: bool = False
    """Wait until enough other members have stored the write, not only until it is on this node's disk."""


@operation("shared/discard")
class SharedDiscard(ServiceOperation):
    """Remove the JSON value `element` from the shared set at `key`, if it is present."""

    key: str
    """The set's key."""
    element: bytes
    """The value to remove."""
    replicated: bool = False
    """Wait until enough other members have stored the write, not only until it is on this node's disk."""


@operation("shared/increment")
class SharedIncrement(ServiceOperation):
    """Add to the shared counter at `key`."""

    key: str
    """The counter's key."""
    by: Annotated[int, Meta(ge=-MAX_STEP, le=MAX_STEP)] = 1
    """The amount to add. Use a negative number to subtract."""
    id: Annotated[str, Meta(min_length=1, max_length=128)] | None = None
    """An idempotency key. Repeating a request with the same ID has no further effect."""
    replicated: bool = False
    """Wait until enough other members have stored the write, not only until it is on this node's disk."""


@operation("shared/remove")
class SharedRemove(ServiceOperation):
    """Remove the shared value, set or counter at `key`."""

    key: str
    """The shared key to remove."""
    replicated: bool = False
    """Wait until enough other members have stored the write, not only until it is on this node's disk."""


@operation("shared/get")
class SharedGet(ServiceOperation):
    """Get the kind and contents of the shared value, set or counter at `key`."""

    key: str
    """The shared key to read."""


@operation("shared/list")
class SharedList(ServiceOperation):
    """List the shared keys, grouped by kind."""

    prefix: str = ""
    """Only list keys that start with this prefix."""
    limit: Annotated[int, Meta(ge=1, le=1_000_000)] | None = None
    """The maximum number of keys per page. If null, return all keys."""
    after: str | None = None
    """The `next` cursor of the previous page."""


_SharedWrite = SharedPut | SharedAdd | SharedDiscard | SharedIncrement | SharedRemove


class SharedMemory(Service):
    """Answers the `shared/*` operations."""

    name = "shared"

    def __init__(self, context: Context, writer: Writer) -> None:
        self._context = context
        self._writer = writer
        self._shared = context.replica.shared

    def commands(self) -> Mapping[type, OnCommand]:
        table: dict[type, OnCommand] = {
            **dict.fromkeys((SharedPut, SharedAdd, SharedDiscard, SharedIncrement, SharedRemove), self._write),
            TaskWrite: lambda request_id, call, now, out: self._write(request_id, call.operation, now, out, call),
            SharedGet: self._get,
            SharedList: self._list,
        }
        return {kind: _answered(handler) for kind, handler in table.items()}

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """Reapply the write restrictions, because a new policy may have changed a swarm's `write` permission."""
        apply_write_limits(self._context.chain, self._context.replica)

    def status(self, now: Instant) -> Mapping[str, object]:
        return {"memory_usage": memory_usage(self._context.replica)}

    def warnings(self, now: Instant) -> Iterator[str]:
        standing = self._context.chain.standing
        if standing.write_limit(self._context.me.swarm):
            yield Coded(Code.MEMORY_CLOSED, _NO_WRITE)
        if any(not policy.write and not policy.positions for policy in standing.policies.values()):
            yield (
                Coded(
                    Code.OLD_RULES,
                    "a policy with `write: false` has no effect: propose it again once the federation uses rules"
                    f" version {WRITE_POLICY} (`set_protocol_version`)",
                )
            )

    # writing

    def _write(
        self, request_id: int, operation: _SharedWrite, now: Instant, out: Outbox, call: TaskWrite | None = None
    ) -> None:
        """Submit a write. Raises UsageError if it is invalid, or its key already holds another kind."""
        key = operation.key
        write = partial(
            Write,
            request_id=request_id,
            replicated=operation.replicated,
            call=call,
            on_written=lambda: {"value": self._count(key)} if isinstance(operation, SharedIncrement) else {},
        )
        if call is not None and self._writer.receipts.is_written(call):
            self._writer.submit(write(op=_put_of(VALUES, key), repeated=True), out)  # may still wait for replication
            return
        current = self._shared.kind(key, self._context.latest_stamp(now))
        if current is None and isinstance(operation, SharedRemove):
            out.reply(request_id, _missing(key))
            return
        kind, op, finish = self._build_op(operation, current)
        if self._context.chain.standing.write_limit(self._context.me.swarm):
            out.reply(request_id, Failure.rejected(f"cannot write: {_NO_WRITE}"))
            return
        encode_op(op)
        if current not in (None, kind):
            remedy = "remove it first with `memory rm --shared`, or use another key"
            raise UsageError(f"cannot write: {key!r} is {_KINDS[current]}; to change its type, {remedy}")
        self._writer.submit(write(op=op, finish=finish), out)

    def _build_op(self, operation: _SharedWrite, current: Kind | None) -> tuple[Kind, Op, Finish | None]:
        """Return the kind of value that `operation` changes, and the `op` and `finish` fields of its `Write`."""
        key, author = operation.key, self._context.me.author
        match operation:
            case SharedPut():
                canonical(operation.value)  # only validates; the original text is stored
                return Kind.VALUE, _put_of(VALUES, key, operation.value), None
            case SharedAdd():
                return Kind.SET, Op(SETS, key, OpKind.ADD, canonical(operation.element), ()), None
            case SharedDiscard():
                return Kind.SET, self._shared.discard(author, key, canonical(operation.element)), None
            case SharedIncrement():
                return Kind.COUNT, _put_of(COUNTS, key), self._increment(operation)
            case SharedRemove() if current is Kind.SET:
                return Kind.SET, _put_of(SETS, key), self._clear(key)
            case SharedRemove() if current is Kind.COUNT:
                return Kind.COUNT, _put_of(COUNTS, key), self._uncount(key)
            case SharedRemove():
                return Kind.VALUE, self._shared.delete(author, key), None

    def _increment(self, operation: SharedIncrement) -> Finish:
        key, id_ = operation.key, b"" if operation.id is None else id_of(operation.id)

        def finish(before: Op | None, stamp: int) -> Op:
            current = None if before is None else before.value
            author = self._context.me.author
            return _summary_op(COUNTS, key, self._shared.add(author, key, operation.by, stamp, id_, current))

        return finish

    def _clear(self, key: str) -> Finish:
        return lambda before, stamp: _summary_op(SETS, key, self._shared.clear(key))

    def _uncount(self, key: str) -> Finish:
        def finish(before: Op | None, stamp: int) -> Op:
            current = None if before is None else before.value
            return _summary_op(COUNTS, key, self._shared.uncount(self._context.me.author, key, current))

        return finish

    # reading

    def _get(self, request_id: int, operation: SharedGet, now: Instant, out: Outbox) -> None:
        found = self.read(operation.key, now)
        out.reply(request_id, _missing(operation.key) if found is None else Success(result=found))

    def read(self, key: str, now: Instant) -> results.SharedValue | None:
        """Return the value, set or counter at `key`, or None if there is none."""
        latest = self._context.latest_stamp(now)
        kind = self._shared.kind(key, latest)
        value: object
        match kind:
            case None:
                return None
            case Kind.VALUE:
                value = raw_json(self._shared.value(key, latest) or b"")
            case Kind.SET:
                value = [raw_json(element) for element in self._shared.elements(key, latest)]
            case Kind.COUNT:
                value = self._count(key)
        return results.SharedValue(key=key, kind=kind.value, value=value)

    def _list(self, request_id: int, operation: SharedList, now: Instant, out: Outbox) -> None:
        rows = self._shared.keys(operation.prefix, self._context.latest_stamp(now), operation.after)
        out.reply(request_id, page(rows, (kind.value for kind in Kind), operation.prefix, operation.limit))

    def _count(self, key: str) -> int:
        return max(-MAX_SHOWN, min(MAX_SHOWN, self._shared.count(key)))


def apply_write_limits(chain: Chain, replica: Replica) -> None:
    """Hide the shared writes that the federation's policies forbid."""
    if chain.standing.policies:
        swarms = chain.state.membership.everyone
        limits = {swarm: limit for swarm in swarms if (limit := chain.standing.write_limit(swarm))}
        replica.shared.restrict(limits, replica.logs.values())


def memory_usage(replica: Replica) -> results.MemoryUsage:
    logs = replica.logs.values()
    return results.MemoryUsage(entries=sum(len(log.entries) for log in logs), bytes=sum(log.size for log in logs))


def canonical(text: bytes) -> bytes:
    """Normalize a JSON text, so that set elements compare equal regardless of key order and whitespace.

    Raises UsageError if it is not valid JSON, or contains a number or string that cannot be stored.
    """
    try:
        value = parse_json(text)
        return json.dumps(value, ensure_ascii=False, allow_nan=False, sort_keys=True, separators=(",", ":")).encode()
    except ValueError as error:
        raise UsageError(f"cannot write: invalid or unsupported JSON ({error})") from error


def _answered(handler: OnCommand) -> OnCommand:
    """Wrap `handler` so that a UsageError becomes a failure reply."""

    def handle(request_id: int, operation: Any, now: Instant, out: Outbox) -> None:
        try:
            handler(request_id, operation, now, out)
        except UsageError as error:
            out.reply(request_id, Failure.usage(str(error)))

    return handle


def raw_json(value: bytes) -> object:
    """Return a JSON text unchanged, or None if it is invalid."""
    try:
        parse_json(value)
    except ValueError:
        return None
    return msgspec.Raw(value)


def _put_of(collection: str, key: str, value: bytes = b"") -> Op:
    return Op(collection=collection, key=key, kind=OpKind.PUT, value=value, observed=())


def _summary_op(collection: str, key: str, value: bytes) -> Op:
    """Return a PUT of a value that lists a key's contributors. Raises UsageError if they do not fit in an entry."""
    try:
        encode_op(op := _put_of(collection, key, value))
    except ProposalTooLarge:
        raise UsageError(f"cannot write: too many swarms have contributed to {key!r}: use another key") from None
    return op


def _missing(key: str) -> Failure:
    message = f"key {key!r} not found in this node's copy of the shared memory"
    return Failure(kind=FailureKind.FAILED, message=message)
