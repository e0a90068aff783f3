"""A world without nodes: each host runs an `EventRecorder`, which records the events for its process.

    world = quiet(3)
    meet(world, "s1", "s2")                             # they are linked and trust each other
    say(world, "s1", "s2", b"first", b"second")
    assert heard(world, "s2") == [b"first", b"second"]   # once time has passed: world.run(…)

Tests thus see links, gossip and faults without a node that reacts to them.
"""

from __future__ import annotations

from types import SimpleNamespace
from typing import cast

from chaos.scenarios.scenario import Scenario
from chaos.simulator.host import Host
from chaos.simulator.process import Process
from chaos.simulator.rules import Rules
from chaos.simulator.world import SECOND, World
from mesh.protocol.events import GossipReceived, InEvent, MessageReceived, PeerDown
from wire.errors import DecodeError
from wire.ids import PeerId
from wire.types import Channel

TOPIC = "state"


class EventRecorder:
    """Replaces a process, and records its events."""

    def __init__(self, host: Host, world: World) -> None:
        self.host = host
        self.paused = False
        self.inbox = ()
        self.fuse: int | None = None
        self.told: list[tuple[int, InEvent]] = []
        self.node = SimpleNamespace(check_gossip=self._check)
        self.refuses: tuple[bytes, ...] = ()  # gossip that it treats as not authentic
        self.hates: tuple[bytes, ...] = ()  # gossip that it treats as an offence
        self._world = world

    def feed(self, event: InEvent) -> None:
        self.told.append((self._world.now, event))

    def _check(self, forwarder: PeerId, topic: str, message: bytes) -> bool:
        if message in self.hates:
            raise DecodeError("garbage")
        return message not in self.refuses


def quiet(swarms: int, seed: int = 1, rules: type[Rules] = Rules, closed: tuple[str, ...] = ()) -> World:
    """A world with an `EventRecorder` in every host."""
    world = World(Scenario(seed=seed, swarms=swarms, closed=closed), rules=rules, keep=True)
    for host in world.hosts.values():
        awake(world, host)
    return world


def awake(world: World, host: Host) -> EventRecorder:
    """Restart `host` with a new recorder."""
    new = EventRecorder(host, world)
    host.process = cast(Process, new)
    return new


def recorder(world: World, name: str) -> EventRecorder:
    return cast(EventRecorder, world.hosts[name].process)


def meet(world: World, *names: str) -> None:
    """Link these hosts, make them trust each other, and clear their records."""
    hosts = [world.hosts[name] for name in names]
    pairs = [(one, other) for one in hosts for other in hosts if one is not other]
    for one, other in pairs:
        world.links.dial(one, other.peer, (other.address,))
        world.run(world.now + SECOND)
    for one, other in pairs:
        world.links.trust(one, other.peer, True)
    for name in names:
        recorder(world, name).told.clear()


def say(world: World, source: str, target: str, *messages: bytes, channel: Channel = Channel.MESH) -> None:
    for message in messages:
        world.links.send(world.hosts[source], world.hosts[target].peer, channel, message)


def heard(world: World, name: str) -> list[bytes]:
    """The messages received on links, in order."""
    return [event.message for _, event in recorder(world, name).told if isinstance(event, MessageReceived)]


def arrivals(world: World, name: str) -> list[int]:
    """Return the arrival time of each message that the host received on a link."""
    return [at for at, event in recorder(world, name).told if isinstance(event, MessageReceived)]


def gossip_of(world: World, name: str) -> list[bytes]:
    """The gossip received, in order."""
    return [event.message for _, event in recorder(world, name).told if isinstance(event, GossipReceived)]


def losses(world: World, name: str) -> list[str]:
    """The reasons why a host's links closed, in order."""
    return [event.reason for _, event in recorder(world, name).told if isinstance(event, PeerDown)]
