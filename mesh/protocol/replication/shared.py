"""Shared memory: values, sets and counters that all swarms can write. `crdt.shared` describes how they merge.

A key holds one of the three kinds at a time, and a write of another kind is rejected. If two swarms write different
kinds concurrently, only one kind is visible. The hidden kind appears once the visible kind is removed.

The writes of a member that leaves or is expelled stay until somebody removes them, so a membership change never
changes a counter's value.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from consensus.governance.state import WRITE_POLICY
from crdt.counts import id_of
from crdt.ops import Op, OpKind, encode_op
from crdt.shared import COUNTS, SETS, VALUES, Kind
from mesh.protocol.commands import Failure, FailureKind, Operation, ServiceOperation, Success, operation
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import OnCommand, Service
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.memory import page, parse_json
from mesh.protocol.replication.writer import Finish, Write, Writer
from wire.errors import UsageError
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
@dataclass(frozen=True, slots=True, kw_only=True)
class SharedPut(ServiceOperation):
    """Write the shared JSON value at `key`. The last writer wins."""

    key: str
    """The shared key to write."""
    value: bytes
    """The value to store."""
    replicated: bool = False
    """Wait until enough other members have stored the write, not only until it is on this node's disk."""


@operation("shared/add")
@dataclass(frozen=True, slots=True, kw_only=True)
class SharedAdd(ServiceOperation):
    """Add the JSON value `element` to the shared set at `key`."""

    key: str
    """The set's key."""
    element: bytes
    """The value to add."""
    replicated: bool = False
    """Wait until enough other members have stored the write, not only until it is on this node's disk."""


@operation("shared/discard")
@dataclass(frozen=True, slots=True, kw_only=True)
class SharedDiscard(ServiceOperation):
    """Remove the JSON value `element` from the shared set at `key`, if it is present."""

    key: str
    """The set's key."""
    element: bytes
    """The value to remove."""
    replicated: bool = False
    """Wait until enough other members have stored the write, not only until it is on this node's disk."""


@operation("shared/increment")
@dataclass(frozen=True, slots=True, kw_only=True)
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
@dataclass(frozen=True, slots=True, kw_only=True)
class SharedRemove(ServiceOperation):
    """Remove the shared value, set or counter at `key`."""

    key: str
    """The shared key to remove."""
    replicated: bool = False
    """Wait until enough other members have stored the write, not only until it is on this node's disk."""


class _RemoveIfPresent(SharedRemove):
    """A removal that also succeeds if the key is missing. The control API does not expose it."""


@operation("shared/get")
@dataclass(frozen=True, slots=True, kw_only=True)
class SharedGet(ServiceOperation):
    """Get the kind and contents of the shared value, set or counter at `key`."""

    key: str
    """The shared key to read."""


@operation("shared/list")
@dataclass(frozen=True, slots=True, kw_only=True)
class SharedList(ServiceOperation):
    """List the shared keys, grouped by kind."""

    prefix: str = ""
    """Only list keys that start with this prefix."""
    limit: Annotated[int, Meta(ge=1, le=1_000_000)] | None = None
    """The maximum number of keys per page. If null, return all keys."""
    after: str | None = None
    """The `next` cursor of the previous page."""


class SharedMemory(Service):
    """Answers the `shared/*` operations."""

    name = "shared"

    def __init__(self, context: Context, writer: Writer) -> None:
        self._context = context
        self._writer = writer
        self._shared = context.replica.shared

    def commands(self) -> Mapping[type, OnCommand]:
        table: dict[type, OnCommand] = {
            SharedPut: self._put,
            SharedAdd: self._add,
            SharedDiscard: self._discard,
            SharedIncrement: self._increment,
            SharedRemove: self._remove,
            SharedGet: self._get,
            SharedList: self._list,
        }
        return {kind: _answered(handler) for kind, handler in table.items()}

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """Reapply the write restrictions, because a new policy may have changed a swarm's `write` permission."""
        chain = self._context.chain
        if chain.standing.policies:
            swarms = chain.state.membership.everyone
            limits = {swarm: limit for swarm in swarms if (limit := chain.standing.write_limit(swarm))}
            self._shared.restrict(limits, self._context.replica.logs.values())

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

    def is_paused(self, now: Instant) -> bool:
        """Return True if writes are temporarily rejected, for example just after a crash."""
        return self._writer.is_paused(now)

    def repetition_of(self, operation: Operation) -> Operation:
        """Return an operation that safely repeats `operation`, or `operation` itself if it is idempotent.

        A repeated write is still a write, so that it waits for replication if the original did.
        """
        if isinstance(operation, SharedIncrement):
            return replace(operation, by=0)
        if isinstance(operation, SharedRemove):
            return _RemoveIfPresent(key=operation.key, replicated=operation.replicated)
        return operation

    def _put(self, request_id: int, operation: SharedPut, now: Instant, out: Outbox) -> None:
        canonical(operation.value)  # only validates; the original text is stored
        op = _put_of(VALUES, operation.key, operation.value)
        self._write(Kind.VALUE, Write(op=op, request_id=request_id, replicated=operation.replicated), now, out)

    def _add(self, request_id: int, operation: SharedAdd, now: Instant, out: Outbox) -> None:
        element = canonical(operation.element)
        op = Op(collection=SETS, key=operation.key, kind=OpKind.ADD, value=element, observed=())
        self._write(Kind.SET, Write(op=op, request_id=request_id, replicated=operation.replicated), now, out)

    def _discard(self, request_id: int, operation: SharedDiscard, now: Instant, out: Outbox) -> None:
        op = self._shared.discard(self._context.me.author, operation.key, canonical(operation.element))
        self._write(Kind.SET, Write(op=op, request_id=request_id, replicated=operation.replicated), now, out)

    def _increment(self, request_id: int, operation: SharedIncrement, now: Instant, out: Outbox) -> None:
        key, id_ = operation.key, b"" if operation.id is None else id_of(operation.id)

        def finish(before: Op | None, stamp: int) -> Op:
            current = None if before is None else before.value
            author = self._context.me.author
            return _put_of(COUNTS, key, self._shared.add(author, key, operation.by, stamp, id_, current))

        write = Write(
            op=_put_of(COUNTS, key),
            request_id=request_id,
            replicated=operation.replicated,
            finish=finish,
            on_written=lambda: {"value": self._count(key)},
        )
        self._write(Kind.COUNT, write, now, out)

    def _remove(self, request_id: int, operation: SharedRemove, now: Instant, out: Outbox) -> None:
        key, author = operation.key, self._context.me.author
        kind = self._shared.kind(key, self._context.latest_stamp(now))
        if kind is None and isinstance(operation, _RemoveIfPresent):
            kind = Kind.VALUE
        match kind:
            case None:
                out.reply(request_id, _missing(key))
                return
            case Kind.VALUE:
                op, finish = self._shared.delete(author, key), None
            case Kind.SET:
                op, finish = _put_of(SETS, key), self._clear
            case Kind.COUNT:
                op, finish = _put_of(COUNTS, key), self._uncount
        write = Write(op=op, request_id=request_id, replicated=operation.replicated, finish=finish and finish(key))
        self._write(kind, write, now, out)

    def _clear(self, key: str) -> Finish:
        return lambda before, stamp: _put_of(SETS, key, self._shared.clear(key))

    def _uncount(self, key: str) -> Finish:
        def finish(before: Op | None, stamp: int) -> Op:
            current = None if before is None else before.value
            return _put_of(COUNTS, key, self._shared.uncount(self._context.me.author, key, current))

        return finish

    def _write(self, kind: Kind, write: Write, now: Instant, out: Outbox) -> None:
        """Submit `write`, which stores a value of type `kind`.

        Raises UsageError if the write is invalid, or its key already holds another kind.
        """
        if self._context.chain.standing.write_limit(self._context.me.swarm):
            refusal = Failure(kind=FailureKind.REJECTED, message=f"cannot write: {_NO_WRITE}")
            out.reply(write.request_id, refusal)
            return
        key = write.op.key
        encode_op(write.op)
        current = self._shared.kind(key, self._context.latest_stamp(now))
        if current not in (None, kind):
            remedy = "remove it first with `memory rm --shared`, or use another key"
            raise UsageError(f"cannot write: {key!r} is {_KINDS[current]}; to change its type, {remedy}")
        self._writer.submit(write, out)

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
            out.reply(request_id, Failure(kind=FailureKind.USAGE, message=str(error)))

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


def _missing(key: str) -> Failure:
    message = f"key {key!r} not found in this node's copy of the shared memory"
    return Failure(kind=FailureKind.FAILED, message=message)
