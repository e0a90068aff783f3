"""A simulated process: the real node and the real store, on a simulated disk and clocks.

The process works like the daemon's event loop: it passes each event to the node, persists records, and releases
effects in order. A crash can occur at any disk call and before any effect (`fuse`). While the process is paused or
lagging, events wait in an inbox with the same size limit as the daemon's.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Protocol

from chaos.coding.workloads import project_calls
from chaos.coding.workloads.output import CODER, MAINTAINER
from chaos.scenarios.scenario import Policy, Scenario
from chaos.simulator.disk import Crash
from chaos.simulator.federation import Home, SimulatedFederation
from chaos.simulator.gossip import Gossip
from chaos.simulator.host import Host, Running
from chaos.simulator.hosted_traffic import HostedTraffic
from chaos.simulator.links import Links
from chaos.simulator.relay import ADDRESS, SimulatedRelay
from chaos.simulator.rules import Rules
from chaos.simulator.trace import Kind
from chaos.simulator.trace import Trace as WorldTrace
from chaos.workloads.refunds import Refunds, RefundWorkers, refund_pools
from chaos.workloads.workers import POOL, Charge, Seeded, Site, Workers
from consensus.bft.replica_state import ReplicaConfig
from consensus.governance.proposals import Choice
from crdt.owner_log import Limits
from lending.protocol.application import lending_application
from lending.protocol.config import NodeConfig, config_of
from lending.protocol.effects.agent_io import Pool
from lending.protocol.effects.archive_io import ArchiveWritten, WriteArchive
from lending.protocol.effects.call_io import ExecuteCall
from lending.protocol.shared.archive_io import CheckSharedArchive, SharedArchiveUpdated, UpdateSharedArchive
from mesh.protocol.commands import Failure, Outcome
from mesh.protocol.config import PROFILES, VotingPolicy
from mesh.protocol.effects import (
    Dial,
    Disconnect,
    Effect,
    Halt,
    Instruct,
    Persist,
    Publish,
    Reply,
    SaveFile,
    Send,
    Settle,
    Subscribe,
    Trace,
    Trust,
)
from mesh.protocol.events import AddressesChanged, Command, InEvent, Notice, PeerFound, WallClock
from mesh.protocol.node.assembly import assemble_node, recovered_of
from mesh.protocol.node.node import Node
from mesh.protocol.peers.relay_io import UseRelays
from mesh.protocol.trace import TraceKind
from mesh.storage.store import Record, Recovered, Store
from wire.errors import StoreError
from wire.keys import Verify
from wire.rng import Rng

_CHOICES = {
    Policy.APPROVE: (Choice.APPROVE,),
    Policy.REJECT: (Choice.REJECT,),
    Policy.OPERATORS: (None,),
    Policy.DRAWN: (Choice.APPROVE, Choice.APPROVE, Choice.APPROVE, Choice.REJECT, None),
}
STATE = Path("/state")
MAX_INBOX = 8_192  # events
_ENDS = (Crash, StoreError, AssertionError)  # a planned crash, a disk failure, or a broken invariant
_ARCHIVE_STEP = 50_000  # microseconds
_CHECK_STEP = 2_000_000
_CALL_STEP = 1_000
_WALL_PERIOD = 1_000_000  # the daemon reads its wall clock once a second

# Trace records that affect neither the digest nor a crash's `steps`, so that saved scenarios replay identically.
_ANNOTATIONS = (TraceKind.CHECKPOINT, TraceKind.EFFECT)


class Environment(Protocol):
    """The interface of the simulated world (`chaos.simulator.world`) that a process uses."""

    now: int
    scenario: Scenario
    rng: Rng
    rules: Rules
    trace: WorldTrace
    verify: Verify
    colony: SimulatedFederation
    links: Links
    gossip: Gossip
    relay: SimulatedRelay | None
    charges: list[Charge]
    refunds: Refunds
    hosted_traffic: HostedTraffic

    def at(self, time: int, action: Callable[[], None]) -> None: ...
    def later(self, delay: int, action: Callable[[], None]) -> None: ...
    def number(self) -> int: ...
    def count(self, what: str) -> None: ...
    def bootstrap(self, host: Host) -> list[Host]: ...
    def crashed(self, host: Host, why: str) -> None: ...
    def fallen(self, process: Running, invariant: str) -> None: ...
    def watch(self, process: Running, event: InEvent) -> None: ...
    def kept(self, process: Running, record: Persist) -> None: ...
    def release(self, process: Running, effect: Effect) -> None: ...


def _pools(scenario: Scenario, host: str) -> tuple[Pool, ...]:
    coder = replace(CODER, knows="project", move_to=("*",)) if host in scenario.private else CODER
    plain = replace(POOL, count=scenario.agents_each)
    project = MAINTAINER if host in scenario.owners else replace(MAINTAINER, works_on="", knows="/api")
    project = replace(project, project="api") if host in scenario.projects else project
    lenders = (plain, scenario.agents), (coder, scenario.coders), (project, (*scenario.owners, *scenario.projects))
    pools = [pool for pool, hosts in lenders if host in hosts]
    return tuple(replace(pool, cost_milli=1000 * scenario.cost_of(host)) for pool in pools)


def _config(world: Environment, host: Host) -> NodeConfig:
    """Return the configuration for the node on `host`.

    A randomly chosen voting policy depends only on the seed and the host's name, so it stays the same across
    restarts.
    """
    scenario = world.scenario
    choice = world.rng.split(f"{host.name}/policy").choice(_CHOICES[scenario.policy])
    return NodeConfig(
        profile=PROFILES[scenario.profile],
        agents=(*_pools(scenario, host.name), *refund_pools(scenario, host.swarm_name)),
        trusted=("*",),
        govern=scenario.govern,
        proposes_rules=scenario.upgrades_rules,
        gossip_writes=scenario.gossip_writes,
        replica=ReplicaConfig(all_to_all=scenario.votes_to_all),
        checkpoint_every=scenario.checkpoint_every,
        leap_from=scenario.checkpoint_every * 5 // 4,
        voting=VotingPolicy(default=choice),
        relays=(ADDRESS.text,) if scenario.relay and host.name == "s1" else (),
    )


def assemble(
    world: Environment, host: Host, config: NodeConfig, home: Home, genesis: bytes, found: Recovered, **options: Any
) -> Node:
    """Create the node of a host that is starting. `options` are passed to `assemble_node`."""
    rng = world.rng.split(f"{host.name}/boot/{host.boots}")
    return assemble_node(
        config=config,
        me=home.identity(rng.bytes(16)),
        genesis=genesis,
        recovered=recovered_of(found),
        application=lending_application(host.archive, host.shared_archive),
        limits=Limits(),
        rng=rng,
        wall_ms=host.clocks.wall_ms(world.now),
        now=host.clocks.monotonic(world.now),
        secrets=rng.split("secrets").bytes,
        verify=world.verify,
        **options,
    )


class Process:
    """A running node, created by `boot`.

    The process counts as alive for as long as its host's `process` attribute refers to it.
    """

    def __init__(self, world: Environment, host: Host, store: Store, node: Node) -> None:
        self.world = world
        self.host = host
        self.store = store
        self.node = node
        self.workers = self._make_workers()
        self.inbox: deque[InEvent] = deque()
        self.paused = False
        self.in_doubt = False  # its disk may have lost what it signed, and the last shutdown was not clean
        self.fuse: int | None = None  # the number of effects to release before a planned crash
        self._calls: dict[int, ExecuteCall] = {}  # of tasks, by request
        self._wake_at: int | None = None
        self._deadline: int | None = None  # the node's next deadline, on its own clock

    @classmethod
    def boot(cls, world: Environment, host: Host) -> Process:
        """Start a node from the host's disk. Raises Crash, or StoreError if the disk cannot be used."""
        host.boots += 1
        store, read = Store.open(STATE, host.disk, expected=True)
        found = world.rules.opened(read)
        node = cls._assemble(world, host, found)
        process = cls(world, host, store, node)
        process.in_doubt = bool(read.doubt) and not read.clean
        for damage in found.damage:
            world.trace.note(world.now, host.name, Kind.DISK, "damage", damage.detail)
        host.process = process
        process.carry_out(node.begin(host.clocks.monotonic(world.now)))
        process.feed(AddressesChanged(addresses=(host.address,)))
        for neighbour in world.bootstrap(host):
            process.feed(PeerFound(source="bootstrap", peer=neighbour.peer, addresses=(neighbour.first_address,)))
        process._tell_wall()
        return process

    @staticmethod
    def _assemble(world: Environment, host: Host, found: Recovered) -> Node:
        verified = world.colony.chain_of(found) if world.scenario.memo else None
        return assemble(world, host, _config(world, host), host.home, world.colony.genesis, found, verified=verified)

    def _make_workers(self) -> Workers:
        if self.world.scenario.hosted:
            return RefundWorkers(
                self._site(), self._pools(), self._behaviour(), self.host.swarm_name, self.world.refunds
            )
        return Workers(self._site(), self._pools(), self._behaviour())

    def _pools(self) -> tuple[Pool, ...]:
        return config_of(self.node.context).agents

    def _site(self) -> Site:
        world, host = self.world, self.host
        return Site(
            host=host.name,
            disk=host.disk,
            workspaces=host.workspaces,
            charges=world.charges,
            now=lambda: world.now,
            later=self._later,
            tell=lambda body: self.feed(Notice(body=body)) if self.alive else None,
        )

    def _behaviour(self) -> Seeded:
        return Seeded(self.world.rng.split(f"{self.host.name}/agents/{self.host.boots}"))

    # events

    def feed(self, event: InEvent) -> None:
        """Handle an event, or queue it while the process is paused or lagging."""
        if self.paused or self.host.lag:
            if len(self.inbox) >= MAX_INBOX:
                self.world.count("inbox_full")
                return
            self.inbox.append(event)
            if not self.paused:
                self.world.later(self.host.lag, self._drain_one)
            return
        self._handle(event)

    def resume(self) -> None:
        """Resume after a pause, and handle the queued events."""
        self.paused = False
        self.world.links.resumed(self.host)
        self.tick()
        while self.inbox and self.alive:
            self._handle(self.inbox.popleft())

    @property
    def alive(self) -> bool:
        """True if the process has not crashed, halted or stopped."""
        return self.host.process is self

    def tick(self) -> None:
        """Run the timers that are due, and schedule the next wake-up."""
        if not self.alive or self.paused:
            return
        now = self.host.clocks.monotonic(self.world.now)
        if self._deadline is None or self._deadline > now:
            self._wake_by(self._deadline)
            return
        try:
            self.carry_out(self.node.tick(now))
            left = self.node.next_deadline() if self.alive else None
            assert left is None or left > now, (
                "the next deadline is still in the past after a tick, so the node would busy-loop"
            )
            self._wake_by(left)
        except _ENDS as end:
            self._ended_by(end)

    def stop(self) -> None:
        try:
            self.carry_out(self.node.stop(self.host.clocks.monotonic(self.world.now)))
            self.store.close(self.node.clean_mark())
        except _ENDS as end:
            self._ended_by(end)

    def attempt(self, act: Callable[[], None]) -> None:
        """Call the function `act` if the process is alive.

        If `act` raises a simulated crash or disk failure, the process ends.
        """
        if self.alive:
            try:
                act()
            except _ENDS as end:
                self._ended_by(end)

    def _later(self, delay: int, act: Callable[[], None]) -> None:
        self.world.later(delay, partial(self.attempt, act))

    def reschedule(self) -> None:
        """Schedule the next wake-up again after a clock change."""
        self._wake_at = None
        self._wake_by(self.node.next_deadline())

    def _drain_one(self) -> None:
        if self.alive and not self.paused and self.inbox:
            self._handle(self.inbox.popleft())

    def _handle(self, event: InEvent) -> None:
        try:
            self.carry_out(self.node.handle(event, self.host.clocks.monotonic(self.world.now)))
        except _ENDS as end:
            self._ended_by(end)
        if self.host.process is self:
            self.world.watch(self, event)
            deadline = self.node.next_deadline()
            if deadline != self._deadline or self._wake_at is None or self._wake_at <= self.world.now:
                self._wake_by(deadline)

    def _tell_wall(self) -> None:
        """Send the current wall clock time to the node if the node's estimate is wrong.

        This check repeats every second.
        """
        if self.alive:
            clocks, now = self.host.clocks, self.world.now
            if not self.node.context.wall.holds(clocks.wall_ms(now), clocks.monotonic(now)):
                self.feed(WallClock(ms=clocks.wall_ms(now)))
            self.world.later(_WALL_PERIOD, self._tell_wall)

    def _wake_by(self, deadline: int | None) -> None:
        """Schedule a wake-up for `deadline`, which is on the node's own clock."""
        self._deadline = deadline
        if deadline is None:
            self._wake_at = None
            return
        at = max(self.host.clocks.true_time_of(deadline), self.world.now + 1)
        if self._wake_at is None or at < self._wake_at or self._wake_at <= self.world.now:
            self._wake_at = at
            self.world.at(at, self._wake)

    def _wake(self) -> None:
        if self._wake_at is not None and self._wake_at <= self.world.now:
            self.tick()

    def _ended_by(self, end: BaseException) -> None:
        """Report the end of the process: a planned crash, a disk failure, or a broken invariant."""
        match end:
            case Crash():
                self.world.crashed(self.host, "crashed")
            case StoreError():
                self.world.crashed(self.host, f"its disk failed: {end.detail}")
            case _:
                self.world.fallen(self, str(end))

    # effects

    def carry_out(self, effects: list[Effect]) -> None:
        """Execute effects in order. Each effect is released only after all preceding records are durable."""
        if not effects:
            return
        for commit in self.world.rules.commits(effects):
            if commit.compact is not None:
                self.store.compact(dict(commit.compact.snapshots))
            if commit.records:
                self.store.append([Record(record.kind, record.body) for record in commit.records])
                for record in commit.records:
                    self.world.kept(self, record)
            for effect in commit.rest:
                if self.fuse is not None and not (type(effect) is Trace and effect.record.kind in _ANNOTATIONS):
                    if self.fuse == 0:
                        raise Crash
                    self.fuse -= 1
                self.world.release(self, effect)
                self._release(effect)

    def _release(self, effect: Effect) -> None:
        world, host = self.world, self.host
        match effect:
            case Send() if world.scenario.hosted:
                self._send_shuffled(effect)
            case Send():
                world.links.send(host, effect.peer, effect.channel, effect.message)
            case Trace(record=record):
                detail = " ".join(f"{name}={value}" for name, value in record.fields.items())
                note = world.trace.annotate if record.kind in _ANNOTATIONS else world.trace.note
                note(world.now, host.name, Kind.NODE, record.kind.value, detail)
            case Publish(topic=topic, message=message):
                world.gossip.publish(host, topic, message)
            case Subscribe(topic=topic):
                world.gossip.subscribe(host, topic)
            case Dial(peer=peer, addresses=addresses):
                world.links.dial(host, peer, addresses)
            case Disconnect(peer=peer, reason=reason):
                world.links.disconnect(host, peer, reason)
            case Trust(peer=peer, trusted=trusted):
                world.links.trust(host, peer, trusted)
            case Reply(request_id=request_id):
                self._answer(request_id, effect.at(host.clocks.monotonic(world.now)))
            case SaveFile(name=name, data=data, durable=durable):
                self.store.save_file(name, data, durable)
            case Settle():
                self.store.settle()
            case Instruct(order=WriteArchive() as write):
                self._later(_ARCHIVE_STEP, lambda: self._archive(write))
            case Instruct(order=UpdateSharedArchive() as update):
                self._later(_ARCHIVE_STEP, lambda: self._update_shared(update))
            case Instruct(order=CheckSharedArchive()):
                self._later(_CHECK_STEP, lambda: self.feed(Notice(body=host.shared_archive.check())))
            case Instruct(order=UseRelays() as use):
                if world.relay is not None:
                    world.relay.use(self, use)
            case Instruct(order=ExecuteCall() as call):
                self._later(_CALL_STEP, lambda: self._execute(call))
            case Instruct(order=order):
                self.workers.take(order)
            case Halt(reason=reason):
                world.crashed(host, f"it halted: {reason}")
            case _:
                pass  # the node tracks penalties itself

    def _send_shuffled(self, effect: Send) -> None:
        world = self.world
        send = partial(world.links.send, self.host, effect.peer, effect.channel, effect.message)
        for delay in world.hosted_traffic.delays(self.host, effect, world.now):
            if delay:
                self._later(delay, send)
            else:
                send()

    def _archive(self, write: WriteArchive) -> None:
        """Write to the task archive.

        The write is acknowledged in a later simulation step, so that the process can crash between the write and the
        acknowledgement.
        """
        disk = self.host.disk
        fails = disk.failing or disk.capacity is not None
        written = ArchiveWritten(error="the disk fails") if fails else self.host.archive.write(write)
        self._later(_ARCHIVE_STEP, lambda: self.feed(Notice(body=written)))

    def _update_shared(self, update: UpdateSharedArchive) -> None:
        disk, failed = self.host.disk, SharedArchiveUpdated(written=ArchiveWritten(error="the disk fails"))
        updated = failed if disk.failing or disk.capacity is not None else self.host.shared_archive.update(update)
        self._later(_ARCHIVE_STEP, lambda: self.feed(Notice(body=updated)))

    def _execute(self, call: ExecuteCall) -> None:
        """Pass an API call made by a task to the node, as the control API does."""
        if isinstance(operation := project_calls.parsed(call), Failure):
            self.feed(Notice(body=project_calls.executed(call, operation)))
        else:
            self._calls[request_id := self.world.number()] = call
            self.feed(Command(request_id=request_id, operation=operation))

    def _answer(self, request_id: int, outcome: Outcome) -> None:
        if (call := self._calls.pop(request_id, None)) is not None:
            executed = Notice(body=project_calls.executed(call, outcome))
            self._later(_CALL_STEP, lambda: self.feed(executed))
            return
        text = f"{outcome.kind.name}: {outcome.message}" if isinstance(outcome, Failure) else "ok"
        operation = self.host.asked.pop(request_id, "")
        self.world.trace.note(self.world.now, self.host.name, Kind.COMMAND, operation, text)
        self.host.replies[request_id] = outcome
