"""Simulates GossipSub: a sparse mesh per topic, validating relays, and IHAVE and IWANT for missed messages.

Each subscriber keeps about `DEGREE` mesh neighbours among its mutually trusted peers, and sends its messages to them.
Each neighbour forwards a message once, provided that its node verifies the message as authentic. On every heartbeat a
subscriber announces its recent messages to a few other peers. Every hop is subject to its link's conditions,
including duplication and reordering, so Byzantine relays, cuts and lossy links behave as they would on a real
network.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from itertools import islice

from chaos.simulator.host import Host
from chaos.simulator.links import MAX_WAITING, Links
from chaos.simulator.simulation import Simulation
from chaos.simulator.trace import Kind
from mesh.protocol.events import GossipReceived, StreamOffence
from wire.errors import RemoteError
from wire.frame import type_name
from wire.ids import PeerId

DEGREE, DEGREE_LOW, DEGREE_HIGH, LAZY = 6, 4, 12, 2
HEARTBEAT = 1_000_000
WINDOW = 3  # the number of heartbeats for which a message is announced
MAX_SEEN = 4_096  # the number of message IDs remembered
_REORDERED = 50_000  # the most extra delay of a reordered message, in microseconds


@dataclass(frozen=True, slots=True)
class Letter:
    """A published gossip message, identified by its number."""

    number: int
    author: PeerId
    topic: str
    message: bytes


@dataclass(slots=True)
class _Subscriber:
    host: Host
    topic: str
    mesh: dict[str, Host] = field(default_factory=dict)
    seen: dict[int, None] = field(default_factory=dict)
    recent: deque[list[Letter]] = field(default_factory=lambda: deque([[]], maxlen=WINDOW))


class Gossip:
    """The gossip network of a world. It has one topic per federation."""

    def __init__(self, world: Simulation, links: Links) -> None:
        self._links = links
        self._world = world
        self._rng = world.rng.split("gossip")
        self._subscribers: dict[str, _Subscriber] = {}

    def subscribe(self, host: Host, topic: str) -> None:
        subscriber = self._subscribers[host.name] = _Subscriber(host, topic)
        self._world.later(self._rng.randbelow(HEARTBEAT), lambda: self._heartbeat(subscriber))

    def gone(self, host: Host) -> None:
        self._subscribers.pop(host.name, None)

    def publish(self, host: Host, topic: str, message: bytes) -> None:
        subscriber = self._subscribers.get(host.name)
        if subscriber is None:
            return
        world = self._world
        letter = Letter(world.number(), host.peer, topic, message)
        world.trace.note(world.now, host.name, Kind.PUBLISHED, letter.number, topic, type_name(message), len(message))
        world.trace.content(message)
        self._remember(subscriber, letter)
        self._spread(subscriber, letter, None)

    def _spread(self, subscriber: _Subscriber, letter: Letter, source: str | None) -> None:
        if len(subscriber.mesh) < DEGREE_LOW:
            self._fill(subscriber)
        host, linked = subscriber.host, self._links.linked
        for name, neighbour in subscriber.mesh.items():
            other = self._subscribers.get(name)
            has = other is not None and letter.number in other.seen  # a real peer would have sent IDONTWANT
            if name != source and not has and linked(host, neighbour):
                self._pass(host, neighbour, letter)

    def _pass(self, source: Host, target: Host, letter: Letter) -> None:
        world, link = self._world, self._links.conditions(source, target)
        if link.clogs:
            if len(link.behind) < MAX_WAITING:
                link.behind.append(partial(self._pass, source, target, letter))
            return
        for message in world.rules.spoken(source.name, letter.message, target.name):
            copies = 2 if link.duplicate and self._rng.random() < link.duplicate else 1
            sent = (
                letter if message is letter.message else Letter(world.number(), letter.author, letter.topic, message)
            )
            for _ in range(copies):
                delay = self._links.delay(link, len(message))
                if delay is None or (link.corrupt and self._rng.random() < link.corrupt):
                    continue
                if link.reorder and self._rng.random() < link.reorder:
                    delay += self._rng.randbelow(_REORDERED)
                world.later(delay, partial(self._arrive, target, source, sent))

    def _arrive(self, host: Host, source: Host, letter: Letter) -> None:
        subscriber = self._subscribers.get(host.name)
        process = host.process
        if subscriber is None or process is None or letter.number in subscriber.seen:
            return
        if process.paused or letter.author == host.peer or not self._links.trusts(host, source):
            return
        self._remember(subscriber, letter, relayed=False)
        self._world.trace.note(self._world.now, host.name, Kind.ARRIVED, letter.number, source.name)
        try:
            authentic = process.node.check_gossip(source.peer, letter.topic, letter.message)
        except RemoteError as error:
            process.feed(StreamOffence(peer=source.peer, offence=error.offence, detail=f"gossip: {error.detail}"))
            return
        if authentic:
            subscriber.recent[-1].append(letter)
            self._spread(subscriber, letter, source.name)
            process.feed(GossipReceived(forwarder=letter.author, topic=letter.topic, message=letter.message))

    def _remember(self, subscriber: _Subscriber, letter: Letter, relayed: bool = True) -> None:
        if len(subscriber.seen) >= MAX_SEEN:
            del subscriber.seen[next(iter(subscriber.seen))]
        subscriber.seen[letter.number] = None
        if relayed:
            subscriber.recent[-1].append(letter)

    # the mesh

    def _fill(self, subscriber: _Subscriber) -> None:
        """Remove unreachable neighbours from a subscriber's gossip mesh, and add new neighbours if too few remain.

        The subscriber is also added to the mesh of each new neighbour.
        """
        host, mesh = subscriber.host, subscriber.mesh
        passes = self._links.gossip_passes
        for name in [n for n, other in mesh.items() if n not in self._subscribers or not passes(host, other)]:
            del mesh[name]
        if len(mesh) >= DEGREE_LOW:
            return
        neighbours = self._links.neighbours(host)
        others = [other for other in neighbours if other.name not in mesh and other.name in self._subscribers]
        for other in self._rng.sample(others, DEGREE - len(mesh)):
            peer_mesh = self._subscribers[other.name].mesh
            if len(peer_mesh) < DEGREE_HIGH:
                mesh[other.name] = other
                peer_mesh[host.name] = host

    def _heartbeat(self, subscriber: _Subscriber) -> None:
        if self._subscribers.get(subscriber.host.name) is not subscriber:
            return
        self._world.later(HEARTBEAT, lambda: self._heartbeat(subscriber))
        process = subscriber.host.process
        if process is None or process.paused:
            return
        self._fill(subscriber)
        letters = [letter for beat in subscriber.recent for letter in beat]
        subscriber.recent.append([])
        numbers = {letter.number for letter in letters}
        for other in self._listeners(subscriber) if letters else ():
            listener = self._subscribers.get(other.name)
            if listener is None or numbers <= listener.seen.keys():
                continue  # the usual case: it has seen them all
            if self._links.gossip_passes(subscriber.host, other):
                for letter in (letter for letter in letters if letter.number not in listener.seen):
                    self._pass(subscriber.host, other, letter)

    def _listeners(self, subscriber: _Subscriber) -> Iterator[Host]:
        """Choose a few hosts to notify about the subscriber's recent messages.

        The hosts are connected to the subscriber, but are not in its gossip mesh.
        """
        drawn = self._links.some_ends(subscriber.host, self._rng, LAZY + len(subscriber.mesh))
        return islice((other for other in drawn if other.name not in subscriber.mesh), LAZY)
