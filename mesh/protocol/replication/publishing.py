"""Publishes messages by appending them to this swarm's ring (`mesh.protocol.replication.message_ring`).

Requests are queued, and written in order at the pace of `BatchPace`. A publisher that is too fast waits longer for
each reply, so it cannot overload the other members. The messages of one request are written atomically.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from typing import NamedTuple

from mesh.protocol.commands import Failure, FailureKind, ServiceOperation, not_now, operation
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import OnCommand, Service
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication import message_ring
from mesh.protocol.replication.batch_pace import Stream
from mesh.protocol.replication.signing import Signing
from mesh.protocol.replication.writer import Writer
from wire.errors import UsageError
from wire.time import Instant
from zenmesh import results
from zenmesh.codes import Code, Coded
from zenmesh.common.message_limits import MAX_MESSAGE, MAX_REQUEST, MAX_TOPIC, too_large

_MOST_CHUNKS = 128  # per batch, which leaves room for as many deletions
_NO_WRITE = "cannot publish: federation policy does not allow this swarm to write shared data"


@operation("messages/publish")
class PublishMessage(ServiceOperation):
    """Publish a message to all members. Returns once the message is on this node's disk."""

    topic: str
    """The topic, such as `orders/new`. At most 100 bytes."""
    value: bytes
    """The message. At most 16,000 bytes of JSON."""
    replicated: bool = False
    """Wait until enough other members have stored the message, not only until it is on this node's disk."""


@operation("messages/publish-many")
class PublishMessages(ServiceOperation):
    """Publish several messages on one topic, atomically and in order."""

    topic: str
    """The topic, such as `orders/new`. At most 100 bytes."""
    values: bytes
    """An array of messages. At most 16,000 bytes of JSON each, and 160,000 bytes in total."""
    replicated: bool = False
    """Wait until enough other members have stored the messages, not only until they are on this node's disk."""


class _Request(NamedTuple):
    request_id: int
    topic: str
    arrays: list[tuple[int, bytes]]  # the length and JSON text of each chunk
    size: int
    replicated: bool


class Publishing(Service):
    """Answers the `messages/publish` and `messages/publish-many` operations."""

    def __init__(self, context: Context, signing: Signing, writer: Writer) -> None:
        self._context = context
        self._signing = signing
        self._writer = writer
        self._queue: deque[_Request] = deque()
        self._queued_bytes = 0

    def commands(self) -> Mapping[type, OnCommand]:
        return {PublishMessage: self._publish, PublishMessages: self._publish}

    def stop(self, now: Instant, out: Outbox) -> None:
        while self._queue:
            self._write(self._take_batch(), now, out)

    def _publish(self, request_id: int, command: PublishMessage | PublishMessages, now: Instant, out: Outbox) -> None:
        array = b"[%b]" % command.value if isinstance(command, PublishMessage) else command.values
        arrays = _validate(command.topic, array, isinstance(command, PublishMessages))
        if isinstance(arrays, str):
            out.reply(request_id, Failure.usage(arrays))
        elif self._queued_bytes > self._context.config.max_queued_publish_bytes:
            out.reply(request_id, not_now("cannot publish", "too many messages are queued", FailureKind.BUSY))
        else:
            self._queue.append(_Request(request_id, command.topic, arrays, len(array), command.replicated))
            self._queued_bytes += len(array)
            self._flush(now, out)

    def _flush(self, now: Instant, out: Outbox) -> None:
        pace = self._writer.pace
        if self._queue and now >= pace.due(Stream.MESSAGES):
            requests = self._take_batch()
            self._write(requests, now, out)
            pace.wrote(Stream.MESSAGES, now, sum(request.size for request in requests))
        self._context.timers.set("publish", pace.due(Stream.MESSAGES) if self._queue else None, self._flush)

    def _take_batch(self) -> list[_Request]:
        taken: list[_Request] = []
        size = chunks = 0
        while self._queue:
            size, chunks = size + self._queue[0].size, chunks + len(self._queue[0].arrays)
            if taken and (size > MAX_REQUEST or chunks > _MOST_CHUNKS):
                break
            taken.append(self._queue.popleft())
            self._queued_bytes -= taken[-1].size
        return taken

    def _write(self, requests: list[_Request], now: Instant, out: Outbox) -> None:
        if failure := self._refusal(now) or self._append(requests, now, out):
            for request in requests:
                out.reply(request.request_id, failure)

    def _refusal(self, now: Instant) -> Failure | None:
        if (reason := self._signing.read_only_reason(now)) or not self._context.signing:
            return not_now("cannot publish", reason)
        if self._context.chain.standing.write_limit(self._context.me.swarm):
            return Failure.rejected(Coded(Code.MEMORY_CLOSED, _NO_WRITE))
        return None

    def _append(self, requests: list[_Request], now: Instant, out: Outbox) -> Failure | None:
        me, replica, most_ops = self._context.me, self._context.replica, self._context.config.flush_ops
        arrays = [(request.topic, *array) for request in requests for array in request.arrays]
        deletions, puts = message_ring.append(replica.logs.get(me.author), replica.limits, arrays)
        try:
            while deletions and len(deletions) + len(puts) > most_ops:  # large chunks are replacing many small ones
                self._writer.write(deletions[:most_ops], now, out)
                del deletions[:most_ops]
            seq = self._writer.write([*deletions, *puts], now, out, any(one.replicated for one in requests))
        except UsageError as error:
            message = f"cannot publish: this swarm's memory is full ({error}): remove some keys"
            return Failure.rejected(Coded(Code.MEMORY_CLOSED, message))
        for request in requests:
            receipt = results.Published(
                topic=request.topic,
                count=sum(count for count, _ in request.arrays),
                swarm=me.name,
                replicated=request.replicated,
            )
            what = f"the message on {request.topic!r}"
            self._writer.acknowledge(request.request_id, what, receipt, request.replicated, seq, now, out)
        return None


def _validate(topic: str, array: bytes, many: bool) -> list[tuple[int, bytes]] | str:
    """Return a request's messages as chunks, or an error message."""
    if not 0 < len(topic.encode()) <= MAX_TOPIC:
        return f"a topic must be 1 to {MAX_TOPIC} bytes long, got {len(topic.encode())}"
    try:
        values = message_ring.split_array(array)
    except ValueError as error:
        return f"values must be a JSON array ({error})" if many else f"the message is not valid JSON ({error})"
    if not values:
        return "values must contain at least one message"
    if (largest := max(map(len, values))) > MAX_MESSAGE:
        return too_large(largest)
    if len(array) > MAX_REQUEST:
        text = f"the messages total {len(array)} bytes, but the limit is {MAX_REQUEST}: use several requests"
        return Coded(Code.MESSAGE_TOO_LARGE, text)
    return list(message_ring.pack(values))
