"""Delivers messages to subscribers from the replicated ring buffers (`mesh.protocol.replication.message_ring`).

The node stores nothing for a subscriber. Each request carries a cursor with a position for every swarm that has
published. So a subscriber can resume after any restart, and a subscriber that stops reading costs nothing.

A swarm's terms are delivered in order. Anti-entropy may fetch a new term's log before the end of the previous term's
log. Delivery then waits for the missing part, and reports a gap if it does not arrive.
"""

from __future__ import annotations

import heapq
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from itertools import takewhile
from typing import Annotated, NamedTuple

from msgspec import Meta

from crdt.ops import Author, decode_entry
from mesh.protocol.commands import Failure, FailureKind, ServiceOperation, at_most, operation
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import OnCommand, Service
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.long_polls import LongPolls
from mesh.protocol.replication.message_ring import Chunk, newest_first, oldest_first
from wire.ids import SwarmId
from wire.time import Instant
from zenmesh import results

PAGE_BYTES = 512 * 1024
_ITEM_BYTES = 64  # the JSON around a message's fields

_POSITION = re.compile(r"([0-9a-f]{16})-([0-9a-f]{1,16})-([0-9a-f]{1,16})-([0-9a-f]{1,16})")


@operation("messages/read")
@dataclass(frozen=True, slots=True, kw_only=True)
class ReadMessages(ServiceOperation):
    """Return the messages after a cursor. To subscribe, repeat the request with the cursor from each response."""

    prefix: str = ""
    """Only return messages whose topic starts with this prefix."""
    cursor: Annotated[str, at_most(256 * 1024)] | None = None
    """The `cursor` of a previous response or message. If null, start with the next message that arrives."""
    replay: bool = False
    """If `cursor` is null, start with the oldest retained messages instead."""
    wait_s: Annotated[float, Meta(ge=0, le=3600)] = 0.0
    """How long to wait if there is no new message, in seconds."""

    def patience_s(self) -> float:
        return self.wait_s


class Position(NamedTuple):
    """A subscriber's position in one swarm's messages.

    `number` is the next message to read in `term`. That message is in the batch with timestamp `stamp`, or in a later
    batch.
    """

    term: int = 0
    stamp: int = 0
    number: int = 0


class Cursor:
    """A subscriber's position in each swarm's messages. Unlisted swarms are read from the beginning."""

    def __init__(self, federation: bytes) -> None:
        self._positions: dict[str, Position] = {}
        self._parts = {"": federation[:4].hex()}

    def __str__(self) -> str:
        return ".".join(self._parts.values())

    def load(self, text: str) -> None:
        """Set the positions from a cursor's text. Raises ValueError."""
        federation, *parts = text.split(".")
        if federation != self._parts[""]:
            raise ValueError("it is damaged, or belongs to another federation")
        for part in parts:
            if not (found := _POSITION.fullmatch(part)):
                raise ValueError("it is damaged")
            self.move(bytes.fromhex(found[1]), Position(*(int(number, 16) for number in found.groups()[1:])))

    def at(self, swarm: bytes) -> Position:
        return self._positions.get(swarm[:8].hex(), Position())

    def move(self, swarm: bytes, position: Position) -> None:
        name = swarm[:8].hex()
        self._positions[name] = position
        self._parts[name] = f"{name}-{position.term:x}-{position.stamp:x}-{position.number:x}"


class Unread(NamedTuple):
    """A chunk that a subscriber has not fully read. Chunks from different swarms are merged in `stamp` order."""

    stamp: int
    author: Author
    chunk: Chunk
    follows_loss: bool  # the end of an earlier term is missing


class Subscriptions(Service):
    """Answers the `messages/read` operation."""

    def __init__(self, context: Context, polls: LongPolls) -> None:
        self._context = context
        self._polls = polls
        self._incomplete_since: dict[Author, Instant] = {}  # ended terms that have held up a subscriber

    def commands(self) -> Mapping[type, OnCommand]:
        return {ReadMessages: self._serve}

    def _serve(self, request_id: int, command: ReadMessages, now: Instant, out: Outbox) -> None:
        cursor = Cursor(self._context.federation)
        if command.cursor is None:
            self._start(cursor, command.replay)
        else:
            try:
                cursor.load(command.cursor)
            except ValueError as error:
                out.reply(request_id, Failure(kind=FailureKind.USAGE, message=f"invalid cursor: {error}"))
                return
        self._polls.serve(request_id, partial(self._read, command.prefix, cursor), command.wait_s, now, out)

    def _start(self, cursor: Cursor, replay: bool) -> None:
        """Position `cursor` after each swarm's newest message.

        If `replay` is true, position the cursor before each swarm's oldest message instead.
        """
        for author, log in sorted(self._context.replica.logs.items(), reverse=replay):
            if chunk := next(oldest_first(log) if replay else newest_first(log), None):
                cursor.move(author.swarm, Position(author.term, chunk.stamp, chunk.first if replay else chunk.end))

    def _read(self, prefix: str, cursor: Cursor, now: Instant) -> tuple[results.MessagePage, bool]:
        """Return the next page of messages, and advance `cursor`.

        The cursor also advances past messages on other topics. Otherwise, a gap would be reported when those messages
        are deleted.
        """
        terms: dict[SwarmId, list[int]] = {}
        for swarm, term in sorted(self._context.replica.logs):
            terms.setdefault(swarm, []).append(term)
        unread = heapq.merge(*(self._unread(swarm, terms[swarm], cursor.at(swarm), now) for swarm in terms))
        items: list[results.Delivery] = []
        size, start = 0, str(cursor)
        for item in (item for one in unread for item in self._deliver(one, prefix, cursor)):
            items.append(item)
            size += _ITEM_BYTES + len(item["cursor"]) + len(item.get("topic", "")) + len(item.get("value", ""))
            if size >= PAGE_BYTES:
                break
        return results.MessagePage(items=items, start=start, cursor=str(cursor)), bool(items)

    def _unread(self, swarm: SwarmId, terms: list[int], at: Position, now: Instant) -> Iterator[Unread]:
        """Yield a swarm's chunks after the position `at`, in order."""
        limit, reached = self._context.chain.standing.write_limit(swarm), at.term
        for term in (term for term in terms if term >= at.term):
            author, after = Author(swarm, term), at[1:] if term == at.term else (0, 0)
            log = self._context.replica.logs[author]
            chunks = list(takewhile(partial(_is_after, after), newest_first(log)))
            if not chunks:
                continue
            missing = self._incomplete_terms(swarm, reached, term)
            since = [self._incomplete_since.setdefault(one, now) for one in missing]
            if since and now < max(since) + self._context.config.sync_deadline:
                return
            reached = term
            for index, chunk in enumerate(reversed(chunks)):
                if limit and decode_entry(chunk.entry, term).dot[:2] > limit:
                    return
                yield Unread(chunk.stamp, author, chunk, bool(missing) and index == 0)

    def _incomplete_terms(self, swarm: SwarmId, start: int, stop: int) -> list[Author]:
        """Return the swarm's terms in `range(start, stop)` whose logs this node has not fully received."""
        replica, member = self._context.replica, self._context.chain.state.membership.everyone.get(swarm)
        ended = [Author(swarm, term) for term in (member.terms if member else ()) if start <= term < stop]
        return [one for one in ended if replica.cut_of(one) != (head.seq if (head := replica.head(one)) else 0)]

    def _deliver(self, unread: Unread, prefix: str, cursor: Cursor) -> Iterator[results.Delivery]:
        """Yield a chunk's unread messages, preceded by a gap if there is one, and advance `cursor` past each item."""
        stamp, (swarm, term), chunk, follows_loss = unread
        at, name = cursor.at(swarm), self._context.name_of(swarm)
        if at.term != term:
            at = Position(term)
        if not _is_after(at[1:], chunk):
            return  # the publisher's keys are not in the order in which it wrote them
        start = max(chunk.first, at.number) if stamp == at.stamp else chunk.first
        if start != at.number or follows_loss:
            cursor.move(swarm, Position(term, stamp, start))
            missed = start - at.number if start > at.number and not follows_loss else None
            yield {"kind": "gap", "swarm": name, "missed": missed, "cursor": str(cursor)}
        values = chunk.values() if chunk.topic.startswith(prefix) else []
        for number, value in enumerate((values or [])[start - chunk.first :], start + 1):
            cursor.move(swarm, Position(term, stamp, number))
            yield {"kind": "message", "swarm": name, "topic": chunk.topic, "value": value, "cursor": str(cursor)}
        cursor.move(swarm, Position(term, stamp, chunk.end))
        if values is None:
            yield {"kind": "gap", "swarm": name, "missed": chunk.end - start, "cursor": str(cursor)}


def _is_after(position: tuple[int, ...], chunk: Chunk) -> bool:
    return (chunk.stamp, chunk.end) > position
