"""A simulated fleet whose hosts start with only a shared secret.

Each host runs the real `FleetNewcomer` until it has a federation, and then the real node. The genesis, certificate
and anchor, which are separate files in a real home, are kept in the store. A host that loses its disk gets new keys,
but keeps its name and address. Every second, hosts that can reach each other exchange their mDNS advertisements.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import cast

from chaos.scenarios.scenario import Scenario
from chaos.simulator.customers import Customers
from chaos.simulator.disk import SimulatedDisk
from chaos.simulator.federation import PROJECT, Home, new_home
from chaos.simulator.host import Host, Running
from chaos.simulator.process import STATE, Environment, Process, assemble
from chaos.simulator.trace import Kind
from chaos.simulator.world import SECOND, World
from chaos.workloads.refunds import refund_pools
from chaos.workloads.workers import POOL
from consensus.certificates import YEAR_MS, peek_cert
from consensus.genesis import Params, make_genesis
from consensus.governance.state import AUTOPILOT, NON_VOTERS
from consensus.secret import Secret
from consensus.tickets import Anchor
from lending.protocol.config import NodeConfig
from lending.protocol.effects.agent_io import Pool
from mesh.protocol.config import PROFILES, VotingPolicy
from mesh.protocol.core.context import WallReading
from mesh.protocol.effects import Effect, Joined
from mesh.protocol.events import AddressesChanged, InEvent, PeerFound, PeerUp, WallClock
from mesh.protocol.members.applicant import Applicant
from mesh.protocol.members.fleet.election import last_choice
from mesh.protocol.members.fleet.messages import ADVERTISED
from mesh.protocol.members.fleet.newcomer import FleetNewcomer, Signer
from mesh.protocol.node.assembly import recovered_of
from mesh.protocol.node.node import Node
from mesh.storage.store import Recovered, Store
from wire import cbor
from wire.ids import FederationId, sha256
from wire.types import KIB

_GENESIS, _CERTIFICATE, _ANCHOR = "genesis", "certificate", "anchor"
_REMIND_S = 30  # mDNS reports an unchanged advertisement again after this time
REPLACE_AFTER, EXPIRE_AFTER, _STABILIZATION = 12 * SECOND, 30 * SECOND, 4 * SECOND  # shortened, to keep runs fast


class FleetProcess(Process):
    """A fleet host's process, which may start without a federation.

    Until the process has joined a federation, its `node` attribute refers to the `newcomer` state machine.
    """

    world: FleetWorld

    def __init__(self, world: FleetWorld, host: Host, store: Store, found: Recovered) -> None:
        self.world, self.host, self._found = world, host, found
        # The last mDNS advertisement received from each host, and its time.
        self.found: dict[str, tuple[PeerFound, int]] = {}
        self.newcomer: FleetNewcomer | None = None
        if _GENESIS in found.snapshots:
            node = self._member(found.snapshots[_GENESIS], found.snapshots[_CERTIFICATE], found.snapshots[_ANCHOR])
        else:
            self.newcomer = self._newcomer()
            node = cast(Node, self.newcomer)  # the loop drives both by the same methods
        super().__init__(world, host, store, node)

    @classmethod
    def boot(cls, world: Environment, host: Host) -> Process:
        assert isinstance(world, FleetWorld), "this process requires a FleetWorld"
        if host.robbed:
            world.install(host)
        host.boots += 1
        process = host.process = cls(world, host, *Store.open(STATE, host.disk, expected=True))
        process.carry_out(process.node.begin(process._now()))
        process.feed(AddressesChanged(addresses=(host.address,)))
        if world.scenario.autopilot or world.scenario.shared_per_minute:
            process._tell_wall()
        return process

    def _tell_wall(self) -> None:
        if self.newcomer is None:
            super()._tell_wall()
        elif self.alive:
            self.feed(WallClock(ms=self.host.clocks.wall_ms(self.world.now)))
            self.world.later(SECOND, self._tell_wall)

    def _pools(self) -> tuple[Pool, ...]:
        return self._config().agents

    def _release(self, effect: Effect) -> None:
        if not isinstance(effect, Joined):
            super()._release(effect)
            return
        host = self.host
        certificate = effect.certificate or self._certificate(host.name, None)
        anchor = cbor.encode_struct(effect.anchor) if effect.anchor else b""
        for name, data in (_CERTIFICATE, certificate), (_ANCHOR, anchor), (_GENESIS, effect.genesis):
            self.store.save_file(name, data)
        self.world.trace.note(self.world.now, host.name, Kind.STATE, "joined" if anchor else "founded", None)
        self.node, self.newcomer = self._member(effect.genesis, certificate, anchor), None
        self.world.rules.booted(self)
        effects = self.node.begin(self._now())
        links = [(peer, link.beyond[host.name].address) for peer, link in self.world.links.of(host).items()]
        known: list[InEvent] = [PeerUp(peer=peer, address=address, inbound=False) for peer, address in links]
        for event in (AddressesChanged(addresses=(host.address,)), *known):
            effects += self.node.handle(event, self._now())
        self.carry_out(effects + self.node.tick(self._now()))

    def _newcomer(self) -> FleetNewcomer:
        host = self.host
        signer = Signer(named=self._applicant, found=self._genesis)
        saved = last_choice(recovered_of(self._found).records)
        wall = WallReading(host.clocks.wall_ms(self.world.now), self._now())
        return FleetNewcomer(self._config(), self._applicant(host.name), signer, saved, wall, self._now())

    def _member(self, genesis: bytes, certificate: bytes, anchor: bytes) -> Node:
        home = replace(self.host.home, name=peek_cert(certificate).name, certificate=certificate)
        known = cbor.decode_as(anchor, Anchor) if anchor else None
        return assemble(self.world, self.host, self._config(), home, genesis, self._found, anchor=known)

    def _applicant(self, name: str) -> Applicant:
        home = self.host.home
        return Applicant(
            swarm=home.swarm,
            name=name,
            project=PROJECT,
            peer=home.peer,
            certify=lambda federation, known_ms, member: self._certificate(name, federation),
        )

    def _certificate(self, name: str, federation: FederationId | None) -> bytes:
        ends_ms = self.host.clocks.wall_ms(0) + YEAR_MS
        return replace(self.host.home, name=name).certify(federation, ends_ms).certificate

    def _genesis(self) -> bytes:
        host, params = self.host, Params(admission="ticket", profile=self.world.scenario.profile.value)
        now_ms = host.clocks.wall_ms(self.world.now)
        rules = AUTOPILOT if self.world.scenario.autopilot else NON_VOTERS
        return make_genesis("chaos", params, self._certificate(host.name, None), now_ms, host.home.root, rules)

    def _config(self) -> NodeConfig:
        world = self.world
        expect = world.scenario.expect if world.founds(self.host) else 0
        plain = (POOL,) if self.host.name in world.scenario.agents else ()
        config = NodeConfig(
            profile=PROFILES[world.scenario.profile],
            secret=world.secret,
            expect=expect,
            agents=(*plain, *refund_pools(world.scenario, self.host.name)),
            voting=VotingPolicy(routine=True),
            proposes_rules=world.scenario.upgrades_rules,
            autopilot=world.scenario.autopilot,
            replace_voter_after=REPLACE_AFTER,
            expire_worker_after=EXPIRE_AFTER,
            stabilization=_STABILIZATION,
        )
        if not world.scenario.shared_per_minute:
            return config
        # With small limits, a short run trims the shared log, copies snapshots and compacts the journal.
        tail = config.shared_log_tail_bytes if world.scenario.keeps_shared_log else KIB
        return replace(config, shared_log_tail_bytes=tail, shared_log_catch_up_bytes=32 * KIB, compact_bytes=64 * KIB)

    def _now(self) -> int:
        return self.host.clocks.monotonic(self.world.now)


class FleetWorld(World):
    """The simulated world for a fleet scenario. It starts without a federation, so it has no reference chain."""

    processes = FleetProcess

    def _found(self, scenario: Scenario) -> None:
        self.secret = Secret(self.rng.split("secret").bytes(32))
        for number in range(1, scenario.swarms + 1):
            name, address = f"s{number}", self._new_address()
            disk = SimulatedDisk(rng=self.rng.split(f"{name}/disk"))
            host = self.hosts[name] = self._addresses[address] = Host(name, self._keys(name, 0), address, disk)
            self.install(host)
        self.at(SECOND, partial(self._advertise, 1))
        self.customers = Customers(self) if scenario.shared_per_minute else None

    def install(self, host: Host) -> None:
        """Create the keys and the store of a host whose disk is empty. Like `Home.create`, it is all or nothing."""
        Store.create(STATE, host.disk)
        host.home = self._keys(host.name, host.boots)
        host.peer, host.robbed = host.home.peer, False
        self._peers[host.peer] = host

    def founds(self, host: Host) -> bool:
        """Return True if `host` may found the federation, meaning that it is started with the `--expect` option."""
        return int(host.name[1:]) <= self.scenario.founders

    def federation_of(self, host: Host) -> bytes | None:
        """Return the ID of the federation stored on the host's disk."""
        if (node := member_node(host)) is not None:
            return node.context.federation
        if host.process is not None or host.robbed:
            return None
        _, found = Store.open(STATE, SimulatedDisk.from_files(host.disk.image(), self.rng.split("copy")))
        return sha256(found.snapshots[_GENESIS]) if _GENESIS in found.snapshots else None

    def admitted(self, host: Host) -> bool:
        return True

    def watch(self, process: Running, event: InEvent) -> None:
        for observer in self.observers:
            observer.stepped(self, process, event)

    def _keys(self, name: str, boots: int) -> Home:
        return new_home(name, None, self.rng.split(f"keys/{boots}"), ())

    def _advertise(self, second: int) -> None:
        self.later(SECOND, partial(self._advertise, second + 1))
        for source in self.hosts.values():
            if source.process is None:
                continue
            found = PeerFound(source="mdns", peer=source.peer, addresses=(source.address,), attributes=_said(source))
            for host in self.hosts.values():
                process = host.process
                if host is source or not isinstance(process, FleetProcess):
                    continue
                announced, at = process.found.get(source.name, (None, 0))
                if self.links.conditions(source, host).open and (announced != found or second >= at + _REMIND_S):
                    process.found[source.name] = found, second
                    process.feed(found)


def member_node(host: Host) -> Node | None:
    """Return the host's node, or None if it is not running or has not joined a federation yet."""
    process = host.process
    return process.node if isinstance(process, FleetProcess) and process.newcomer is None else None


def _said(host: Host) -> dict[str, str]:
    assert isinstance(host.process, FleetProcess), "a host must be running to advertise itself on the LAN"
    attributes = {ADVERTISED: "1"} if host.process.world.founds(host) else {}
    if (node := member_node(host)) is not None:
        attributes["zm.fed"] = node.context.federation.hex()
    return attributes
