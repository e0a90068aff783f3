"""Delivers messages to subscribers from the replicated ring buffers (`mesh.protocol.replication.message_ring`).

The node stores nothing for a subscriber. Each request carries a cursor with its position in each swarm's messages
(`mesh.protocol.replication.cursors`). So a subscriber can resume after any restart, and a subscriber that stops
reading costs nothing.

A swarm's terms are delivered in order. Anti-entropy may fetch a new term's log before the end of the previous term's
log. Delivery then waits for the missing part, and reports a gap if it does not arrive.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import takewhile
from typing import Annotated, NamedTuple

from msgspec import Meta

from crdt.ops import Author, decode_entry
from mesh.protocol.commands import Failure, ServiceOperation, at_most, operation
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import OnCommand, Service
from mesh.protocol.lifecycle import Lifecycle
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.cursors import BEGINNING, Cursor, short_id
from mesh.protocol.replication.long_polls import LongPolls
from mesh.protocol.replication.message_ring import Chunk, newest_first
from mesh.protocol.replication.position_sketch import Position
from mesh.protocol.replication.ring_index import Ring, RingIndex
from wire.ids import SwarmId
from wire.time import Instant
from zenmesh import results

PAGE_BYTES = 512 * 1024
_ITEM_BYTES = 128  # a message's ID, and the JSON around its fields
FORMER_MEMBERS = "former members"  # the `swarm` of a gap whose publishers are unknown


@operation("messages/read")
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


@dataclass(slots=True)
class _Request:
    prefix: str
    cursor: Cursor
    is_expanded: bool  # the positions that the cursor does not list are known
    caught_up: tuple[Mapping[str, Ring], results.MessagePage] | None = None  # its page while these rings are current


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
        self._index = RingIndex(context)
        self._incomplete_since: dict[Author, Instant] = {}  # ended terms that have held up a subscriber

    def commands(self) -> Mapping[type, OnCommand]:
        return {ReadMessages: self._serve}

    def _serve(self, request_id: int, command: ReadMessages, now: Instant, out: Outbox) -> None:
        cursor = Cursor(self._context.federation)
        if command.cursor is None:
            self._start(cursor, command.replay, now)
        else:
            try:
                cursor.load(command.cursor)
            except ValueError as error:
                out.reply(request_id, Failure.usage(f"invalid cursor: {error}"))
                return
        request = _Request(command.prefix, cursor, is_expanded=command.cursor is None)
        self._polls.serve(request_id, partial(self._read, request), command.wait_s, now, out)

    def _start(self, cursor: Cursor, replay: bool, now: Instant) -> None:
        """Position `cursor` after each swarm's newest message.

        If `replay` is true, position the cursor before each swarm's oldest message instead.
        """
        for ring in self._index.rings().values():
            cursor.move(ring.swarm, ring.start if replay else ring.end)
        self._index.shorten(cursor, self._context.latest_stamp(now) if replay else 0)

    def _read(self, request: _Request, now: Instant) -> tuple[results.MessagePage, bool]:
        """Return the next page of messages, and advance the request's cursor.

        The cursor also advances past messages on other topics. Otherwise, a gap would be reported when those messages
        are deleted.
        """
        prefix, cursor, rings = request.prefix, request.cursor, self._index.rings()
        if request.caught_up is not None and request.caught_up[0] is rings:
            return request.caught_up[1], False
        request.is_expanded = request.is_expanded or self._index.expand(cursor)
        if not request.is_expanded:
            return self._report_unknown_positions(cursor)
        behind = _unread_rings(cursor, rings)
        unread = heapq.merge(*(self._unread(one.swarm, one.terms, cursor.at(one.swarm), now) for one in behind))
        items: list[results.Delivery] = []
        size, start = 0, self._index.shorten(cursor)
        for item in (item for one in unread for item in self._deliver(one, prefix, cursor)):
            items.append(item)
            size += _ITEM_BYTES + len(item["cursor"]) + len(item.get("topic", "")) + len(item.get("value", ""))
            if size >= PAGE_BYTES:
                break
        page = results.MessagePage(items=items, start=start, cursor=self._index.shorten(cursor))
        if not items and not _unread_rings(cursor, rings):
            request.caught_up = rings, page
        return page, bool(items)

    def _report_unknown_positions(self, cursor: Cursor) -> tuple[results.MessagePage, bool]:
        """Answer a request whose summary differs too much from this node's logs: with a gap, once it is in sync."""
        start = str(cursor)
        if self._context.lifecycle is not Lifecycle.OPERATIONAL:
            return results.MessagePage(items=[], start=start, cursor=start), False
        self._index.summarize(cursor)
        gap = results.Delivery(kind="gap", swarm=FORMER_MEMBERS, missed=None, cursor=str(cursor))
        return results.MessagePage(items=[gap], start=start, cursor=str(cursor)), True

    def _unread(self, swarm: SwarmId, terms: Sequence[int], at: Position, now: Instant) -> Iterator[Unread]:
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
        text = partial(self._index.shorten, cursor)
        if at.term != term:
            at = Position(term)
        if not _is_after(at[1:], chunk):
            return  # the publisher's keys are not in the order in which it wrote them
        start = max(chunk.first, at.number) if stamp == at.stamp else chunk.first
        if start != at.number or follows_loss:
            cursor.move(swarm, Position(term, stamp, start))
            missed = start - at.number if start > at.number and not follows_loss else None
            yield {"kind": "gap", "swarm": name, "missed": missed, "cursor": text()}
        values = chunk.values() if chunk.topic.startswith(prefix) else []
        for number, value in enumerate((values or [])[start - chunk.first :], start + 1):
            cursor.move(swarm, Position(term, stamp, number))
            id_ = f"{short_id(swarm)}-{term:x}-{stamp:x}-{number:x}"  # a publisher could reuse a number alone
            yield results.Delivery(kind="message", id=id_, swarm=name, topic=chunk.topic, value=value, cursor=text())
        cursor.move(swarm, Position(term, stamp, chunk.end))
        if values is None:
            yield {"kind": "gap", "swarm": name, "missed": chunk.end - start, "cursor": text()}


def _unread_rings(cursor: Cursor, rings: Mapping[str, Ring]) -> list[Ring]:
    return [ring for name, ring in rings.items() if cursor.positions.get(name, BEGINNING) < ring.end]


def _is_after(position: tuple[int, ...], chunk: Chunk) -> bool:
    return (chunk.stamp, chunk.end) > position
