"""Notifies clients when keys change in the shared memory, or in one swarm's memory.

Once a client has started a watch, the node keeps a bounded journal of the keys that batches modify. A cursor is a
position in that journal. Sometimes the journal does not show which keys changed, for example after a restart or after
a snapshot is installed. The client then receives all matching keys, and must compare them with its own copy.

Waiting watches are indexed by key or prefix, so a write costs nothing for the watches that it does not match.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import takewhile
from typing import Annotated

import msgspec
from msgspec import Meta

from crdt.clock_corrections import CLOCK
from crdt.ops import Author, decode_op
from crdt.shared import COUNTS, SETS, VALUES
from mesh.protocol.commands import Failure, ServiceOperation, operation
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import OnCommand, Service
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.long_polls import LongPolls
from mesh.protocol.replication.memory import COLLECTION, find_swarm
from mesh.protocol.replication.shared import SharedMemory, raw_json
from wire.ids import SwarmId
from wire.time import SECOND, Instant
from zenmesh import results

JOURNAL = 4096  # keys
PAGE_BYTES = 512 * 1024
MAX_KEYS = 1024  # per request

_Pattern = tuple[SwarmId | None, str, bool]  # the namespace, the prefix, and whether it must match exactly


@operation("memory/watch")
class WatchMemory(ServiceOperation):
    """Return the keys that changed after a cursor. To watch, repeat the request with each response's cursor."""

    prefix: str = ""
    """Only watch keys that start with this prefix."""
    exact: bool = False
    """Only watch the key that equals `prefix`."""
    swarm: str | None = None
    """The name or ID of the swarm whose namespace to watch. If null, watch the shared keys."""
    cursor: str | None = None
    """The `cursor` of the previous response. If null, return all matching keys."""
    wait_s: Annotated[float, Meta(ge=0, le=3600)] = 0.0
    """How long to wait if nothing has changed, in seconds."""
    keys: Annotated[tuple[str, ...], Meta(max_length=MAX_KEYS)] | None = None
    """If `cursor` is null, return only these keys. Use this to fetch the `omitted` keys of a response."""


@dataclass(slots=True)
class _Watch:
    command: WatchMemory
    swarm: SwarmId | None  # None for the shared keys
    position: int  # in the journal; -1 if unknown
    is_idle: bool = False  # it is waiting, and no matching key has changed since `position`

    def matches(self, key: str) -> bool:
        return key == self.command.prefix if self.command.exact else key.startswith(self.command.prefix)


class Watches(Service):
    """Answers the `memory/watch` operation."""

    def __init__(self, context: Context, polls: LongPolls, shared: SharedMemory) -> None:
        self._context = context
        self._polls = polls
        self._shared = shared
        self._journal: OrderedDict[tuple[SwarmId | None, str], int] = OrderedDict()  # each key's last change
        self._start = 0  # the journal contains every change after this position
        self._waiting: dict[_Pattern, dict[int, _Watch]] = {}
        self._prefix_lengths: Counter[int] = Counter()
        self._position = 0  # of the journal's end
        self._version: int | None = None  # of the replica, when its timestamps were last checked
        self._run = f"{context.me.boot_nonce[:8].hex()}-"  # positions are valid only until the node restarts
        self._policies = dict(context.chain.standing.policies)

    def commands(self) -> Mapping[type, OnCommand]:
        return {WatchMemory: self._serve}

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        if self._policies != self._context.chain.standing.policies:  # a policy can hide a swarm's writes
            self._policies = dict(self._context.chain.standing.policies)
            self._reset()

    def end_step(self, now: Instant, out: Outbox) -> None:
        if self._waiting and self._version != self._context.replica.version:
            self._version = self._context.replica.version
            self._follow_clock(now)

    def _serve(self, request_id: int, command: WatchMemory, now: Instant, out: Outbox) -> None:
        swarm = None if command.swarm is None else find_swarm(command.swarm, self._context)
        if isinstance(swarm, Failure):
            out.reply(request_id, swarm)
            return
        self._context.replica.on_change = self._record
        run, dash, number = (command.cursor or "").partition("-")
        position = int(number) if run + dash == self._run and number.isdecimal() and len(number) < 20 else -1
        watch = _Watch(command, swarm, position)
        index = partial(self._index, request_id, watch)
        self._polls.serve(request_id, partial(self._read, watch), command.wait_s, now, out, index)

    def _index(self, request_id: int, watch: _Watch) -> Callable[[], None]:
        """Add a waiting watch to the index, and return a function that removes it."""
        pattern = watch.swarm, watch.command.prefix, watch.command.exact
        length = Counter(() if watch.command.exact else [len(watch.command.prefix)])
        self._waiting.setdefault(pattern, {})[request_id] = watch
        self._prefix_lengths += length

        def remove() -> None:
            self._prefix_lengths -= length
            del self._waiting[pattern][request_id]
            if not self._waiting[pattern]:
                del self._waiting[pattern]

        return remove

    def _record(self, author: Author, ops: Sequence[bytes] | None) -> None:
        if ops is None:
            self._reset()
        for op in map(decode_op, ops or ()):
            if op.collection == CLOCK:
                self._reset()
            elif op.collection in (COLLECTION, VALUES, SETS, COUNTS):
                self._record_key(author.swarm if op.collection == COLLECTION else None, op.key)

    def _record_key(self, swarm: SwarmId | None, key: str) -> None:
        prefixes = ((swarm, key[:length], False) for length in self._prefix_lengths)
        for pattern in ((swarm, key, True), *prefixes):
            for request_id, watch in self._waiting.get(pattern, {}).items():
                self._catch_up(watch)
                self._polls.wake(request_id)
        self._position += 1
        self._journal[swarm, key] = self._position
        self._journal.move_to_end((swarm, key))
        if len(self._journal) > JOURNAL:
            self._start = self._journal.popitem(last=False)[1]

    def _catch_up(self, watch: _Watch) -> None:
        """Move an idle watch past the changes that did not match it."""
        if watch.is_idle:
            watch.position, watch.is_idle = self._position, False

    def _reset(self) -> None:
        """Invalidate all cursors, because any key may have changed."""
        for watches in self._waiting.values():
            for watch in watches.values():
                watch.is_idle = False
        self._journal.clear()
        self._start = self._position = self._position + 1
        self._polls.wake_all()

    def _read(self, watch: _Watch, now: Instant) -> tuple[results.MemoryChanges, bool]:
        self._follow_clock(now)
        self._catch_up(watch)
        complete = not self._start <= watch.position <= self._position
        keys = self._all_keys(watch, now) if complete else self._changed_keys(watch)
        watch.position, watch.is_idle = self._position, True
        cursor = f"{self._run}{self._position}"
        changes = results.MemoryChanges(values={}, removed=[], omitted=[], complete=complete, cursor=cursor)
        size = 0
        for key in keys:
            if size >= PAGE_BYTES:
                changes["omitted"].append(key)
            elif (text := self._json_at(watch.swarm, key, now)) is not None:
                changes["values"][key] = msgspec.Raw(text)
                size += len(key) + len(text)
            elif not complete:
                changes["removed"].append(key)
        return changes, complete or bool(keys)

    def _changed_keys(self, watch: _Watch) -> list[str]:
        if watch.command.exact:
            key = watch.command.prefix
            return [key] if self._journal.get((watch.swarm, key), 0) > watch.position else []
        changes = takewhile(lambda change: change[1] > watch.position, reversed(self._journal.items()))
        return [key for (swarm, key), _ in changes if swarm == watch.swarm and watch.matches(key)][::-1]

    def _follow_clock(self, now: Instant) -> None:
        """If any log has timestamps in the future, schedule a recheck of all keys in one second.

        The writes in such a log become visible as time passes, without any new batch.
        """
        context = self._context
        if context.timers.when("watches") is None and any(context.ahead_ms(one, now) for one in context.replica.logs):
            context.timers.set("watches", now + SECOND, self._on_timer)

    def _on_timer(self, now: Instant, out: Outbox) -> None:
        self._reset()

    def _all_keys(self, watch: _Watch, now: Instant) -> Iterable[str]:
        replica, prefix = self._context.replica, watch.command.prefix
        if watch.command.keys is not None and watch.command.cursor is None:
            return dict.fromkeys(filter(watch.matches, watch.command.keys))
        if watch.command.exact:
            return [prefix]
        if watch.swarm is None:
            return [key for key, _ in replica.shared.keys(prefix, self._context.latest_stamp(now))]
        return [key for key, _ in replica.items(watch.swarm, COLLECTION, prefix)]

    def _json_at(self, swarm: SwarmId | None, key: str, now: Instant) -> bytes | None:
        if swarm is None:
            found = self._shared.read(key, now)
            return None if found is None else msgspec.json.encode(found["value"])
        entry = self._context.replica.get(swarm, COLLECTION, key)
        return None if entry is None else msgspec.json.encode(raw_json(entry.value))
