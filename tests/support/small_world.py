"""Adapts the simulator of `chaos/` for tests that drive it step by step.

Links, gossip, processes, stores and clocks are those of the simulator. This module adds what a test needs: hosts that
begin as applicants, durations in place of times, hooks for messages and orders, and errors that fail the test.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from itertools import permutations
from typing import Any

import msgspec

import chaos.simulator.host
import chaos.simulator.process
import chaos.simulator.trace
import chaos.simulator.world
from chaos.scenarios.scenario import Scenario
from chaos.simulator.clocks import WALL_START_MS, Clocks
from chaos.simulator.disk import SimulatedDisk
from chaos.simulator.process import STATE
from lending.protocol.effects.archive_io import WriteArchive
from lending.protocol.shared.archive_io import CheckSharedArchive, UpdateSharedArchive
from lending.storage.shared_archive import MemorySharedArchive
from lending.storage.task_archive import MemoryArchive
from mesh.protocol.commands import Operation, Outcome
from mesh.protocol.effects import Conclude, Deliberate, Effect, Halt, Instruct, Joined, Send, Trace
from mesh.protocol.events import AddressesChanged, InEvent, MessageReceived, PeerUp, WallClock
from mesh.protocol.machine import Machine
from mesh.protocol.node.assembly import Recovered, recovered_of
from mesh.protocol.trace import TraceRecord
from mesh.storage import store
from wire.ids import PeerId
from wire.time import SECOND
from wire.types import Channel

__all__ = ["WALL_START_MS", "Host", "NoTrace", "World"]


class Host(chaos.simulator.host.Host):
    """A simulated machine, and the reports of its node."""

    def __init__(self, name: str, home: Any, address: str, assemble: Callable[[Host, Recovered], Machine]) -> None:
        clocks = Clocks(wall_offset_ms=1_000, _then=0)  # the monotonic clock shows the world's time
        super().__init__(name, home, address, SimulatedDisk(), clocks)
        self.assemble = assemble
        self.trace: list[TraceRecord] = []
        self.proposals: list[Mapping[str, object]] = []  # the proposals that the operator was asked to vote on
        self.concluded: list[str] = []  # the ids of proposals that need no vote any more
        self.may_halt = False  # if set, a halt stops the node and sets `halted`; else the test fails
        self.halted = ""
        self._store((), {}, None)

    @property
    def machine(self) -> Machine | None:
        """The node or joiner, or None while the host is down."""
        return self.process.node if self.process else None

    @property
    def clock_skew_ms(self) -> int:
        return self.clocks.wall_offset_ms - 1_000

    @clock_skew_ms.setter
    def clock_skew_ms(self, skew: int) -> None:
        self.clocks.wall_offset_ms = skew + 1_000
        if self.process:
            self.process.feed(WallClock(ms=self.clocks.wall_ms(self.process.world.now)))

    @property
    def records(self) -> tuple[tuple[int, bytes], ...]:
        """The journal, as pairs of kind and body. Assign to it while the host is down."""
        return tuple(self._stored().records)

    @records.setter
    def records(self, records: Iterable[tuple[int, bytes]]) -> None:
        self._store(records, self.files, self._stored().clean_mark)

    @property
    def files(self) -> Mapping[str, bytes]:
        """The snapshots by name. Assign to it while the host is down."""
        return self._stored().snapshots

    @files.setter
    def files(self, files: Mapping[str, bytes]) -> None:
        self._store(self.records, files, self._stored().clean_mark)

    def lose(self, *lost: tuple[int, bytes]) -> None:
        """Remove these records from the journal."""
        self.records = [record for record in self.records if record not in lost]

    def wipe(self) -> None:
        """Give the host an empty disk."""
        self._store((), {}, None)
        self.archive, self.shared_archive = MemoryArchive(), MemorySharedArchive()

    def _stored(self) -> Recovered:
        return recovered_of(store.Store.open(STATE, self.disk.after_kill())[1])

    def _store(self, records: Iterable[tuple[int, bytes]], files: Mapping[str, bytes], mark: bytes | None) -> None:
        assert self.process is None, f"{self.name} is running"
        disk = SimulatedDisk()
        new, _ = store.Store.open(STATE, disk)
        new.append([store.Record(*record) for record in records])
        for name, data in files.items():
            new.save_file(name, data)
        new.close(mark)
        self.disk = disk


class Process(chaos.simulator.process.Process):
    """A process that may begin as a joiner. The test provides its agents."""

    world: World
    host: Host

    @staticmethod
    def _assemble(world: World, host: Host, found: store.Recovered) -> Machine:
        return host.assemble(host, recovered_of(found))

    def _make_workers(self) -> None:
        return None

    def _tell_wall(self) -> None:
        """Do nothing: `Host.clock_skew_ms` tells the node of each change."""

    def _ended_by(self, end: BaseException) -> None:
        raise end

    def _release(self, effect: Effect) -> None:
        world, host = self.world, self.host
        match effect:
            case Send() if world.tamper:
                if (message := world.tamper(host, effect.peer, effect)) is not None:
                    world.links.send(host, effect.peer, effect.channel, message)
            case Trace(record=record):
                host.trace.append(record)
            case Deliberate(proposal=proposal):
                host.proposals.append(proposal)
            case Conclude(proposal=proposal_id):
                host.concluded.append(proposal_id)
            case Joined():
                self._become_member(effect)
            case Instruct(order=order) if not isinstance(
                order, WriteArchive | UpdateSharedArchive | CheckSharedArchive
            ):
                world.instruct(host, order)
            case Halt(reason=reason):
                assert host.may_halt, f"{host.name} halted: {reason}"
                host.halted = reason
                super()._release(effect)
            case _:
                super()._release(effect)

    def _become_member(self, joined: Joined) -> None:
        """Replace the joiner with a node, as the daemon does."""
        host = self.host
        host.home.genesis, host.home.anchor = joined.genesis, joined.anchor
        self.node = host.assemble(host, host._stored())
        self.carry_out(self.node.begin(self.world.now))
        self.feed(AddressesChanged(addresses=(host.address,)))
        for peer, link in list(self.world.links.of(host).items()):
            self.feed(PeerUp(peer=peer, address=link.beyond[host.name].address, inbound=False))


class NoTrace(chaos.simulator.trace.Trace):
    """A trace that records nothing. This saves time, and the real trace's running hash cannot be put in an image."""

    def __init__(self) -> None:
        pass

    def note(self, *values: object) -> None:
        pass

    annotate = content = note


class World(chaos.simulator.world.World):
    """A world that begins without hosts."""

    processes = Process

    def __init__(self, seed: int = 1) -> None:
        super().__init__(Scenario(seed=seed, swarms=1))
        self.now, self.trace = SECOND, NoTrace()
        self.tamper: Callable[[Host, PeerId, Send], bytes | None] | None = None  # may return None to drop a message
        self.instruct: Callable[[Host, msgspec.Struct], None] = lambda host, order: None

    def _found(self, scenario: Scenario) -> None:
        pass

    def bootstrap(self, host: Host) -> list[Host]:
        return []

    def watch(self, process: Process, event: InEvent) -> None:
        pass

    def add(self, host: Host) -> Host:
        self.hosts[host.name] = self._addresses[host.address] = self._peers[host.peer] = host
        return host

    def crash(self, host: Host) -> None:
        self.crashed(host, "killed")

    def run(self, duration: int) -> None:
        """Let `duration` microseconds pass."""
        self._reschedule()
        super().run(self.now + duration)

    def run_until(self, condition: Callable[[], bool], limit: int = 60 * SECOND) -> None:
        """Let time pass until `condition` holds. Fail after `limit` microseconds."""
        self._reschedule()
        assert super().run_until(condition, self.now + limit), "the condition did not come true in time"

    def _reschedule(self) -> None:
        """Read the deadlines again, because the test may have changed a node."""
        for host in self.hosts.values():
            if host.process:
                host.process._wake_by(host.process.node.next_deadline())

    def ask(self, host: Host, operation: Operation, limit: int = 30 * SECOND) -> Outcome:
        """Execute a command and wait for its outcome."""
        request = super().ask(host, operation)
        self.run_until(lambda: request in host.replies, limit)
        return host.replies.pop(request)

    def deliver(self, host: Host, event: InEvent) -> None:
        if host.process:
            host.process.feed(event)

    def hear(self, host: Host, sender: Host, channel: Channel, message: bytes) -> None:
        """Give `host` a message, as if `sender` had sent it."""
        self.deliver(host, MessageReceived(peer=sender.peer, channel=channel, message=message))

    def unlink(self, one: Host, other: Host) -> None:
        """Break the link between two hosts. Both notice immediately."""
        self.links.hang_up(one, other)
        self.links.hang_up(other, one)

    def partition(self, *groups: list[Host]) -> None:
        """Cut the network between the groups. Both ends of each link notice immediately."""
        for group, others in permutations(groups, 2):
            for one in group:
                for other in others:
                    self.links.conditions(one, other).cuts = 1
                    self.links.hang_up(one, other)

    def heal(self, *hosts: Host) -> None:
        """End the cuts between these hosts, or all cuts."""
        for one, other in permutations(hosts or self.hosts.values(), 2):
            if (way := self.links.conditions(one, other)).cuts:
                way.cuts = 0
                self.links.healed(one, other)

    def lose(self, share: float) -> None:
        """Lose this share of all messages from now on."""
        for one, other in permutations(self.hosts.values(), 2):
            self.links.conditions(one, other).loss = share
