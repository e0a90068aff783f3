"""The bounded event queue between the network and the node. It is fair between sources, and ordered per source.

A source is a peer, the gossip that a peer forwards, or this node's own network layer. A stream reader waits while its
source's queue is full, so a peer that floods slows down only itself. The node takes one event from each source in
turn. Events that are safe to lose are dropped if the queue is full (`offer`). Link events, which are rare, are always
queued (`post`). While nothing is queued and the node has room, an event is passed to the node directly (`take`),
which saves a task switch.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

import trio

from mesh.protocol.events import GossipReceived, MessageReceived, NetworkEvent
from wire.types import MIB

EVENTS_PER_SOURCE = 512
BYTES_PER_SOURCE = 8 * MIB
BYTES_IN_ALL = 64 * MIB  # above this total, each source may queue only one event


class _Box:
    __slots__ = ("events", "size")

    def __init__(self) -> None:
        self.events: deque[NetworkEvent] = deque()
        self.size = 0


class Inbox:
    """Per-source event queues, served round-robin."""

    def __init__(self) -> None:
        self._boxes: dict[str, _Box] = {}  # only sources with queued events
        self._turns: deque[str] = deque()  # the same sources, in round-robin order
        self._size = 0
        self.take: Callable[[NetworkEvent], bool] = lambda event: False  # returns False if the node has no room
        self._news = trio.lowlevel.ParkingLot()  # the node waits here while no event is queued
        self._room = trio.lowlevel.ParkingLot()  # readers wait here while their source is full

    @property
    def events(self) -> int:
        return sum(len(box.events) for box in self._boxes.values())

    @property
    def size(self) -> int:
        """The total size of the queued messages, in bytes."""
        return self._size

    @property
    def is_empty(self) -> bool:
        return not self._turns

    def full(self, source: str) -> bool:
        box = self._boxes.get(source)
        if box is None:
            return False
        return len(box.events) >= EVENTS_PER_SOURCE or box.size >= BYTES_PER_SOURCE or self._size >= BYTES_IN_ALL

    def post(self, source: str, event: NetworkEvent) -> None:
        """Queue an event immediately, regardless of the limits."""
        if self.is_empty and self.take(event):
            return
        box = self._boxes.get(source)
        if box is None:
            box = self._boxes[source] = _Box()
            self._turns.append(source)
        box.events.append(event)
        box.size += (size := _size(event))
        self._size += size
        if self._news:
            self._news.unpark_all()

    def offer(self, source: str, event: NetworkEvent) -> bool:
        """Queue an event if its source has room. Return False if it was dropped."""
        if self.full(source):
            return False
        self.post(source, event)
        return True

    async def put(self, source: str, event: NetworkEvent) -> None:
        """Queue an event once there is room for its source."""
        while self.full(source):
            await self._room.park()
        self.post(source, event)

    async def get(self) -> NetworkEvent:
        """Wait for the next event and return it. Sources are served round-robin."""
        while not self._turns:
            await self._news.park()
        source = self._turns.popleft()
        box = self._boxes[source]
        event = box.events.popleft()
        box.size -= (size := _size(event))
        self._size -= size
        if box.events:
            self._turns.append(source)
        else:
            del self._boxes[source]
        if self._room:
            self._room.unpark_all()
        return event


def _size(event: NetworkEvent) -> int:
    return len(event.message) if isinstance(event, (MessageReceived, GossipReceived)) else 0
