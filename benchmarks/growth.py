"""Counts what one node does for a join, a restart and a partition, by the number of members.

    ZENMESH_BENCH_SIZES=25,50,100 python -m benchmarks growth

The nodes are real and all vote. The network is simulated, so the counts are the same on every machine. Each count is
the mean of the nodes that ran all the time, from the fault until all have settled, minus their idle rate.
"""

from __future__ import annotations

import math
import os
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from functools import partial

from benchmarks.report import Figure, over
from chaos.faults.dispatch import perform
from chaos.scenarios.actions import Cut
from chaos.scenarios.scenario import Scenario
from chaos.simulator.host import Host, Running
from chaos.simulator.runner import rare_collections
from chaos.simulator.world import SECOND, World
from consensus.blocks import join_tx
from mesh.protocol.core.context import Context
from mesh.protocol.core.verifier import MemoVerifier
from mesh.protocol.events import InEvent, MessageReceived, PeerUp
from mesh.protocol.lifecycle import Lifecycle
from mesh.protocol.outbox import pack
from wire.types import Channel, MessageType

SIZES = tuple(map(int, os.environ.get("ZENMESH_BENCH_SIZES", "12,25").split(",")))
AWAY_S = 20
REST_S = 10
LIMIT_S = 300
MOST_MESSAGES = {"a join": 25, "a restart": 130}  # these must not grow with the members
COUNTED = ("handshakes", "signatures", "messages")


class CountingWorld(World):
    """Counts each node's handshakes, checked signatures and received messages. The last host joins later."""

    def __init__(self, swarms: int) -> None:
        super().__init__(Scenario(seed=1, swarms=swarms, govern=True, late=(f"s{swarms}",)))
        self._counts = {name: Counter[str]() for name in self.hosts}
        self._shared = self.verify

    def start(self, host: Host) -> None:
        def verify(public: bytes, message: bytes, signature: bytes) -> bool:
            self._counts[host.name]["signatures"] += 1
            return self._shared(public, message, signature)

        self.verify = MemoVerifier(verify)
        super().start(host)

    def watch(self, process: Running, event: InEvent) -> None:
        self._counts[process.host.name]["handshakes"] += type(event) is PeerUp
        super().watch(process, event)

    def measure(self, hosts: Sequence[Host], fault: Callable[[], None]) -> tuple[dict[str, float], int]:
        """Return the mean counts of `hosts` until all have settled and rested, and the seconds that this took."""
        before, began = self._total(hosts), self.now
        fault()
        while not all(map(self._settled, self.hosts.values())):
            assert self.now < began + LIMIT_S * SECOND, "the federation does not settle"
            self.run(self.now + SECOND)
        self.run(self.now + REST_S * SECOND)
        counts = self._total(hosts) - before
        return {what: counts[what] / len(hosts) for what in COUNTED}, (self.now - began) // SECOND

    def _total(self, hosts: Sequence[Host]) -> Counter[str]:
        total = sum((self._counts[host.name] for host in hosts), Counter[str]())
        counters = (item for host in hosts for item in _context(host).counters.items())
        total["messages"] = sum(count for name, count in counters if name.startswith("received_"))
        return total

    def _settled(self, host: Host) -> bool:
        if host.process is None:
            return False
        context = _context(host)
        complete = not context.dialer.missing and len(context.chain.validators()) == len(self.hosts)
        return complete and context.lifecycle is Lifecycle.OPERATIONAL


def run() -> Iterator[Figure]:
    for size in SIZES:
        with rare_collections():
            yield from _figures(size)


def _figures(size: int) -> Iterator[Figure]:
    world = CountingWorld(size)
    hosts = list(world.hosts.values())
    for host in hosts[:-1]:
        world.start(host)
    world.run(REST_S * SECOND)
    faults = {
        "a join": world.measure(hosts[:-1], partial(_join, hosts)),
        "at rest": world.measure(hosts, lambda: None),
        "a restart": world.measure(hosts[:-1], partial(_restart, world, hosts[-1:])),
        "a restart of half": world.measure(hosts[: size // 2], partial(_restart, world, hosts[size // 2 :])),
        "a quarter cut off": world.measure(hosts, partial(_cut, world, size // 4)),
    }
    rest = faults.pop("at rest")[0]["messages"] / REST_S
    yield Figure(name=f"{size} members, at rest", value=f"{size - 1} links, {rest:.1f} messages a second")
    for name, (counts, seconds) in faults.items():
        counts["messages"] -= rest * seconds
        value = ", ".join(f"{counts[what]:.0f} {what}" for what in COUNTED)
        broken = over(counts["messages"], MOST_MESSAGES.get(name, math.inf), "messages")
        yield Figure(name=f"{size} members, {name}", value=value, broken=broken)


def _join(hosts: Sequence[Host]) -> None:
    """Make the first host propose admitting the last, which starts once it appears on the chain."""
    message = pack(MessageType.TX_SUBMIT, join_tx(None, hosts[-1].home.certificate, None))
    for host in hosts[1:-1]:
        assert host.process is not None
        host.process.feed(MessageReceived(peer=hosts[0].peer, channel=Channel.MESH, message=message))


def _restart(world: World, victims: Sequence[Host]) -> None:
    for victim in victims:
        world.crashed(victim, "killed")
    world.run(world.now + AWAY_S * SECOND)
    for victim in victims:
        world.start(victim)


def _cut(world: World, count: int) -> None:
    names = tuple(world.hosts)
    perform(world, Cut(at_ms=0, sources=names[:count], targets=names[count:], for_ms=AWAY_S * 1000))
    world.run(world.now + AWAY_S * SECOND)


def _context(host: Host) -> Context:
    assert host.process is not None
    return host.process.node.context
