"""Federated memory: each swarm writes to its own namespace, and can read every swarm's namespace.

Values are JSON texts, stored as UTF-8 in the `memory` collection of the owner's log. They are opaque to replication,
and are parsed only when a client reads or writes them.
"""

from __future__ import annotations

import heapq
import json
import math
from collections.abc import Iterable, Iterator, Mapping
from itertools import groupby
from operator import itemgetter
from typing import NoReturn

from crdt.ops import Op, OpKind
from mesh.protocol.commands import (
    Failure,
    FailureKind,
    MemoryGet,
    MemoryList,
    MemoryPut,
    MemoryRemove,
    Outcome,
    Success,
    not_now,
)
from mesh.protocol.core.context import Context
from mesh.protocol.core.names import ambiguity, swarm_named
from mesh.protocol.core.service import OnCommand, Service, reply_immediately
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.signing import Signing
from mesh.protocol.replication.writer import Write, Writer
from wire.ids import SwarmId
from wire.time import Instant
from zenmesh import results
from zenmesh.common.nesting import check_nesting

COLLECTION = "memory"


class Memory(Service):
    """Handles the commands that read and write each swarm's own memory entries."""

    def __init__(self, context: Context, signing: Signing, writer: Writer) -> None:
        self._context = context
        self._signing = signing
        self._writer = writer

    def commands(self) -> Mapping[type, OnCommand]:
        return {
            MemoryPut: self._write,
            MemoryRemove: self._write,
            MemoryGet: reply_immediately(lambda operation, now, out: get(operation, self._context)),
            MemoryList: reply_immediately(lambda operation, now, out: list_keys(operation, self._context)),
        }

    def _write(self, request_id: int, operation: MemoryPut | MemoryRemove, now: Instant, out: Outbox) -> None:
        op = put_op(operation) if isinstance(operation, MemoryPut) else remove_op(operation, self._context)
        if isinstance(op, Failure):
            out.reply(request_id, op)
        elif reason := self._signing.read_only_reason(now):
            out.reply(request_id, not_now("cannot write", reason))
        else:
            self._writer.submit(Write(op=op, request_id=request_id, replicated=operation.replicated), out)


def parse_json(text: bytes) -> object:
    """Parse strict JSON. Raises ValueError, also for NaN, Infinity and 1e999, which Python would accept."""
    try:
        value = json.loads(text, parse_constant=_no_constant, parse_float=_finite)
    except RecursionError as error:
        raise ValueError("nested too deeply") from error
    check_nesting(text)
    return value


def _no_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not valid JSON")


def _finite(text: str) -> float:
    if math.isinf(number := float(text)):
        raise ValueError("a number is too large")
    return number


def put_op(operation: MemoryPut) -> Op | Failure:
    """Return the op that writes one value, or a failure if the key or value is invalid."""
    if not operation.key:
        return Failure.usage("the key must not be empty")
    try:
        parse_json(operation.value)
    except ValueError as error:
        text = f"the value is not valid JSON ({error}): strings must be quoted, for example '\"hello\"'"
        return Failure.usage(text)
    return Op(collection=COLLECTION, key=operation.key, kind=OpKind.PUT, value=operation.value, observed=())


def remove_op(operation: MemoryRemove, context: Context) -> Op | Failure:
    """Return the op that removes a key from this swarm's namespace, or a failure if it does not exist."""
    me = context.me
    entry = context.replica.get(me.swarm, COLLECTION, operation.key)
    if entry is None:
        message = f"key {operation.key!r} not found in the memory of {me.name}: a swarm can only remove its own keys"
        return _absent(message, operation.key, context)
    observed = context.replica.observed(me.author, COLLECTION, operation.key)
    return Op(collection=COLLECTION, key=operation.key, kind=OpKind.DEL, value=None, observed=observed)


def _absent(message: str, key: str, context: Context) -> Failure:
    if context.replica.shared.kind(key) is not None:
        message += "; a shared value exists with this key: use --shared"
    return Failure(kind=FailureKind.FAILED, message=message)


def get(operation: MemoryGet, context: Context) -> Outcome:
    """Return the value of a key in one swarm's namespace or, if no swarm is specified, `{swarm: value}` for all."""
    if operation.swarm is None:
        values = {}
        for swarm in context.replica.swarms():
            entry = context.replica.get(swarm, COLLECTION, operation.key)
            if entry is not None:
                values[context.name_of(swarm)] = parse_json_or_none(entry.value)
        if values:
            return Success(result=results.Values(key=operation.key, values=values))
        message = f"key {operation.key!r} not found in this node's copy of any swarm's memory"
        return _absent(message, operation.key, context)
    found = find_swarm(operation.swarm, context)
    if isinstance(found, Failure):
        return found
    entry = context.replica.get(found, COLLECTION, operation.key)
    if entry is None:
        message = f"key {operation.key!r} not found in this node's copy of the memory of {operation.swarm}"
        return Failure(kind=FailureKind.FAILED, message=message)
    return Success(
        result=results.Value(key=operation.key, swarm=context.name_of(found), value=parse_json_or_none(entry.value))
    )


def list_keys(operation: MemoryList, context: Context) -> Outcome:
    """Return the matching keys as `{swarm: [keys]}`, sorted."""
    swarms = context.replica.swarms()
    if operation.swarm is not None:
        swarm = find_swarm(operation.swarm, context)
        if isinstance(swarm, Failure):
            return swarm
        swarms = [swarm]

    def rows(swarm: SwarmId) -> Iterator[tuple[str, str]]:
        name = context.name_of(swarm)
        return ((key, name) for key, _ in context.replica.items(swarm, COLLECTION, operation.prefix, operation.after))

    groups = (context.name_of(one) for one in swarms if operation.swarm is not None or context.chain.member(one))
    return page(heapq.merge(*map(rows, swarms)), groups, operation.prefix, operation.limit)


def page(rows: Iterable[tuple[str, str]], groups: Iterable[str], prefix: str, limit: int | None) -> Success:
    """Build one page of a key listing from sorted (key, group) rows.

    The page has the first `limit` keys, arranged by group, and a `next` cursor if more keys follow. The groups
    in `groups` are included even if they are empty.
    """
    keys: dict[str, list[str]] = {group: [] for group in groups}
    last = ""
    for count, (key, same) in enumerate(groupby(rows, itemgetter(0))):
        if count == limit:
            return Success(result=results.Keys(prefix=prefix, keys=keys, next=last))
        for _, group in same:
            keys.setdefault(group, []).append(key)
        last = key
    return Success(result=results.Keys(prefix=prefix, keys=keys))


def parse_json_or_none(value: bytes) -> object:
    """Parse a JSON value, or return None if it is invalid. Other swarms may write any bytes."""
    try:
        return parse_json(value)
    except ValueError:
        return None


def find_swarm(text: str, context: Context) -> SwarmId | Failure:
    """Find a current or former member by name or hex ID. A swarm's entries remain after it has left."""
    member = context.chain.state.membership.everyone.get(swarm_named(context.chain, text))
    if member is None:
        names = ", ".join(m.name for m in context.chain.members())
        message = f"no member is named {text!r}; current members: {names}"
        return ambiguity(context.chain, text) or Failure.usage(message)
    return member.swarm
