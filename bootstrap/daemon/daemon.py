"""The daemon: the composition root of `zenmesh run`.

Resources are opened in order (lock, store, state machine, network, control socket, mDNS) and closed in reverse.
Errors are reported before any port is open. One task then drives the node. The tasks for the network, the control
API, discovery and the disk scrub send events to that task.

SIGTERM and SIGINT trigger a graceful shutdown: running once-only actions get time to finish, pending writes are
flushed, the store is marked clean, and connections are closed. A second signal skips the wait for the actions.
SIGHUP, which a terminal sends when it closes, also triggers the shutdown unless the process runs under `nohup`.
"""

from __future__ import annotations

import logging
import os
import signal
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, NoReturn

import msgspec
import trio

from bootstrap.daemon import counters as counted
from bootstrap.daemon.bootstrap_peers import feed_bootstrap
from bootstrap.daemon.gauges import cpu_load, free_memory, gauges_of
from bootstrap.daemon.hooks import hook_of
from bootstrap.daemon.namesakes import Namesakes
from bootstrap.daemon.open_files import allow_open_files
from bootstrap.daemon.pairing_worker import PairingWorker
from bootstrap.daemon.pool_trial import check_declared
from bootstrap.daemon.pools import Pools
from bootstrap.daemon.releases.waiting_tasks import Execute
from bootstrap.daemon.renewal import renew_when_expired
from bootstrap.daemon.review_worker import ReviewWorker
from bootstrap.daemon.secret_watch import SecretFile
from bootstrap.daemon.systemd import notify
from bootstrap.daemon.task_worker import TaskWorker
from bootstrap.daemon.trace_file import open_trace
from bootstrap.daemon.type_metrics import task_families, worker_families
from bootstrap.daemon.upgrade import keep_past_borrowers, keep_past_lenders, upgrade_files
from bootstrap.home.config import Config, override
from bootstrap.home.fleet_defaults import lift_agent_limit
from bootstrap.home.format import home_option
from bootstrap.home.home import Home
from bootstrap.home.keyfiles import NODE, ROOT, has_key, read_key
from bootstrap.home.running_settings import record_settings, remove_settings
from bootstrap.home.socket_path import prepare_socket, release_socket, socket_directory
from bootstrap.home.stored import limits_of
from bootstrap.identity.fleet import signer_of, uses_secret
from bootstrap.identity.identity import Member, Outsider, intent_fields, load_member, load_membership, names_of
from bootstrap.identity.switching import (
    federation_to_leave,
    finish_switch,
    memory_file,
    pending_follow,
    save_pending_follow,
)
from bootstrap.run_options import RunOptions
from lending.protocol.application import lending_application
from lending.protocol.commands.task_commands import GetAgents
from lending.protocol.config import NodeConfig
from lending.protocol.effects.agent_io import PrepareStop, ReadyToStop
from lending.storage.chunk_worker import ChunkWorker
from lending.storage.chunks import ChunkStore
from lending.storage.file_routes import StoreRoutes
from lending.storage.shared_archive import SharedArchive
from lending.storage.task_archive import SqliteArchive
from mesh.api.metrics import Metrics
from mesh.api.process import resident_bytes
from mesh.api.server import serve
from mesh.protocol.commands import (
    CheckReach,
    Failure,
    FailureKind,
    GetStatus,
    Join,
    Operation,
    Outcome,
    ReloadAgents,
    ReloadRelays,
    Success,
)
from mesh.protocol.config import PROFILES
from mesh.protocol.core.context import WallReading
from mesh.protocol.effects import Effect, Joined
from mesh.protocol.events import CloneHeard, CpuLoad, DamageFound, FreeMemory, Notice, PeerFound
from mesh.protocol.machine import Machine
from mesh.protocol.members.applicant import Applicant
from mesh.protocol.members.fleet.election import last_choice
from mesh.protocol.members.fleet.messages import ADVERTISED
from mesh.protocol.members.fleet.newcomer import FleetNewcomer
from mesh.protocol.members.fleet.notices import Follow
from mesh.protocol.members.intent import parse_intent
from mesh.protocol.members.joiner import Joiner
from mesh.protocol.members.pairing.orders import Pair
from mesh.protocol.node.assembly import assemble_node, recovered_of
from mesh.protocol.node.node import Node
from mesh.protocol.node.status import Status
from mesh.protocol.peers.relay_io import RelaysConfigured, UseRelays
from mesh.runtime import clock
from mesh.runtime.allocator import keep_trimming, release_free_memory
from mesh.runtime.awake import AwakeClock
from mesh.runtime.interfaces import InterfaceAddress, Scope
from mesh.runtime.loop import Halted, Network, NodeLoop
from mesh.runtime.mdns.codec import Advertisement
from mesh.runtime.mdns.service import Mdns, open_mdns
from mesh.runtime.reporting import LOGGER, Reporting, configure_logging
from mesh.runtime.traced import TracedNetwork, note_alive
from mesh.storage.files import POSIX
from mesh.storage.slow_syncs import slow_disk_warning
from mesh.storage.store import Recovered, Store
from wire.errors import Rejected, UsageError, ZenmeshError
from wire.ids import PeerId
from wire.rng import Rng
from wire.time import seconds
from wire.types import MIB
from zenmesh import results
from zenmesh.codes import Code, Coded
from zenmesh.common import own_files
from zenmesh.common.coded_rows import warning_fields, warnings_in

if TYPE_CHECKING:
    from bootstrap.daemon.port_mapping.mapper import PortMapper
    from mesh.runtime.network import Libp2pNetwork

SCRUB_REST_S = 0.0125  # pause between pieces, which limits the scrub to 5 MiB/s
MACHINE_PAUSE_S = 10
SCRUB_PAUSE_S = 3600.0
SPARE_DISK = 256 * MIB  # free space that transfers must leave for the node itself
STOP_S = 5.0  # time allowed to run the last effects and mark the store as cleanly closed
REPLY_S = 0.2  # time allowed to answer the request that stops the node
ANNOUNCE_WAIT_S = 0.5  # a shorter wait for once-only actions is not logged

Between = Callable[[Network], Network]


def run_daemon(home: Home, options: RunOptions, *, between: Between | None = None) -> None:
    """Run the node in `home` until it is stopped.

    `between` wraps the node's network, for example to inject Byzantine faults.

    Raises:
        ConfigError: the home or the options are invalid; nothing was started.
        Busy: another process is using this home, or a listen address is not available yet.
        StoreError: a disk operation failed.
        Halted: the node stopped itself because it was unsafe to continue.
    """
    configure_logging(options.log_format, logging.WARNING if options.quiet else logging.INFO)
    config = override(home.config(), listen=options.listen or None, mdns=options.mdns, metrics=options.metrics)
    config = replace(config, bootstrap=(*config.bootstrap, *override(config, bootstrap=options.bootstrap).bootstrap))
    config = override(config, map_port=options.map_port, secret_file=options.secret_file, expect=options.expect)
    config = override(config, federation=options.federation, seed_hosts=options.seed_hosts)
    config = override(config, autopilot=options.autopilot, pools_file=options.pools_file)
    config = override(config, stop_timeout_s=options.stop_timeout_s, shared=options.shared)
    allow_open_files(config)
    with ExitStack() as stack:
        stack.enter_context(home.lock())
        upgrade_files(home)
        config = lift_agent_limit(home, config)
        trace_file = stack.enter_context(open_trace(options.trace)) if options.trace else None
        while _run_once(home, config, Reporting(trace_file), between):
            LOGGER.info("restarting in the new federation")


def _run_once(home: Home, config: Config, reporting: Reporting, between: Between | None) -> bool:
    """Run the node until it stops. Return True if it stopped to switch to another federation."""
    try:
        finish_switch(home)
    except Rejected as refusal:
        LOGGER.warning("federation switch cancelled: %s", refusal)
    saved = home.config()
    reloadable = "agents", "relays", "blocked", "trusted", "notify", "price_table"  # may have changed since startup
    config = replace(config, **{name: getattr(saved, name) for name in reloadable})
    store, recovered = Store.open(home.state, expected=True)
    for damage in recovered.damage:
        LOGGER.error("found damaged data on disk: %s; requesting a copy from other members", damage)
    keep_past_lenders(home, store, recovered.snapshots)
    keep_past_borrowers(home, config, recovered_of(recovered))
    daemon = Daemon(home, config, store, recovered, reporting, between)
    del recovered  # the daemon frees the journal's records and the snapshots once it has loaded them
    try:
        trio.run(daemon.main, clock=AwakeClock())
    except BaseExceptionGroup as group:
        _raise_first(group)
    finally:
        release_socket(home.path)
        remove_settings(home)
    return daemon.switching


@dataclass(frozen=True, slots=True)
class _NewMachine:
    """A newly created state machine, and the effects that it returned at startup.

    The state machine is a full node if the swarm is a member, or a joiner if it still has to be admitted.
    """

    machine: Machine
    effects: list[Effect]


class Daemon:
    """A running node. It creates the node's components, and executes the operations of the control API."""

    def __init__(
        self,
        home: Home,
        config: Config,
        store: Store,
        recovered: Recovered,
        reporting: Reporting,
        between: Between | None = None,
    ) -> None:
        self._home = home
        self._config = config
        self._store = store
        self._recovered = recovered
        self._reporting = reporting
        self._between = between
        self._rng = Rng(os.urandom(32))
        self._loop: NodeLoop | None = None
        self._network: Libp2pNetwork | None = None
        self._mdns: Mdns | None = None
        self._on_lan = not config.only_loopback or "lan" in (home.pending_join() or {})
        self._mapper: PortMapper | None = None
        self._names = config.swarm, config.project
        self._warnings: list[str] = []
        self._secret_file = SecretFile(config.secret_file)
        self._life = trio.CancelScope()
        self._is_stopping = False  # whether it has received a signal
        self.switching = False  # whether it is stopping in order to restart in another federation
        self._hook = hook_of(home, config, self.execute)
        self._chunks = ChunkStore(home.chunks, spare=SPARE_DISK)
        self._chunk_worker = ChunkWorker(self._chunks, self._notice, room=config.limits.chunk_cache_bytes)
        self._archive = SqliteArchive.open(home.task_archive)
        self._shared_archive = SharedArchive.open(home.shared_archive)
        self._task_worker = TaskWorker(self._archive, self.execute, self._notice, self._chunks, self._shared_archive)
        self._pools = Pools(home, config, self._notice, self._chunks, check_declared)
        self._agents = self._pools.agents
        self._namesakes = Namesakes(home.path)
        self._pairing = PairingWorker(self.execute, self._notice)
        self._reviews = ReviewWorker(
            home.path, lambda: self._agents.pools, self._chunks, self._notice, lambda: self._pools.notify
        )

    # running

    async def main(self) -> None:
        birth = self._birth()
        async with AsyncExitStack() as stack:
            stack.callback(self._archive.close)
            stack.callback(self._shared_archive.close)
            network = self._network = await stack.enter_async_context(self._open_network())
            outside: Network = TracedNetwork(network, self._reporting) if self._reporting.has_file else network
            if self._between is not None:
                outside = self._between(outside)
            loop = self._loop = NodeLoop(
                birth.machine,
                outside,
                self._store,
                self._reporting,
                self._upgrade,
                self._hook,
                {**self._agents.workers, **self._chunk_worker.workers, **self._task_worker.workers}
                | {**self._reviews.workers, **self._pools.workers}
                | {UseRelays: network.relays.use, Pair: self._pairing.take, Follow: self._follow}
                | {ReadyToStop: lambda order: self._life.cancel()},
            )
            if self._config.mdns:
                rng = self._rng.split("mdns")
                mdns = open_mdns(
                    self._advertisement,
                    self._found_on_lan,
                    rng,
                    interfaces=self._mdns_interfaces,
                    cloned=self._on_clone,
                )
                self._mdns = await stack.enter_async_context(mdns)
            signals = stack.enter_context(trio.open_signal_receiver(*_stop_signals()))
            async with trio.open_nursery() as nursery:
                self._life = nursery.cancel_scope
                nursery.start_soon(self._stop_on_signal, signals, nursery)
                if self._reporting.has_file:
                    nursery.start_soon(note_alive, self._reporting, self._config.swarm, network.peer_id)
                if self._config.map_port:
                    await self._map_port(network, nursery)
                metrics = None if self._config.metrics is None else "{}:{}".format(*self._config.metrics)
                place = partial(prepare_socket, self._home.path, socket_directory(self._home.path))
                self._record_settings()
                api = partial(serve, chunks=StoreRoutes(self._chunks), start_operation=loop.start_operation)
                await nursery.start(api, self, place, metrics)
                nursery.start_soon(loop.run, birth.effects)
                nursery.start_soon(feed_bootstrap, self._config.bootstrap, loop.post)
                nursery.start_soon(network.find_seeds, self._config.seed_hosts, self._is_member)
                nursery.start_soon(self._secret_file.watch, loop.post)
                nursery.start_soon(self._scrub)
                nursery.start_soon(keep_trimming)
                nursery.start_soon(self._watch_machine)
                nursery.start_soon(_watch_own_files)
                nursery.start_soon(renew_when_expired, self._home, self.execute)
                nursery.start_soon(self._agents.run)
                nursery.start_soon(self._pools.serve)
                nursery.start_soon(self._pools.deploy_declared, self._get_execute)
                nursery.start_soon(self._chunk_worker.run)
                nursery.start_soon(self._task_worker.run)
                nursery.start_soon(self._reviews.run)
                nursery.start_soon(self._pairing.run)
                if self._hook is not None:
                    nursery.start_soon(self._hook.run)
                for address in network.addresses:
                    LOGGER.info("listening at %s/p2p/%s", address, network.peer_id)
                release_free_memory()
                notify("READY=1")
            with trio.CancelScope(shield=True, deadline=trio.current_time() + STOP_S):
                await loop.stop()

    async def _stop_on_signal(self, signals: AsyncIterator[int], nursery: trio.Nursery) -> None:
        async for number in signals:
            if not self._is_stopping:
                LOGGER.info("stopping")
                notify("STOPPING=1")
                self._is_stopping, self.switching = True, False
                nursery.start_soon(self._stop_after_actions)
            elif number != signal.SIGHUP:  # a closing terminal and its shell may each send one
                self._life.cancel()

    async def _stop_after_actions(self) -> None:
        """Stop the node when the time for once-only actions is over, unless `ReadyToStop` has stopped it earlier."""
        if self._is_member():
            timeout_s = self._config.stop_timeout_s
            self._notice(PrepareStop(timeout_s=timeout_s))
            await trio.sleep(ANNOUNCE_WAIT_S)
            LOGGER.info(
                "waiting up to %d s for once-only actions to finish; send the signal again to stop immediately",
                timeout_s,
            )
            await trio.sleep(timeout_s - ANNOUNCE_WAIT_S)
            LOGGER.warning("a once-only action was not recorded in time, so its outcome may be unknown")
        self._life.cancel()

    def _switch(self) -> Outcome:
        if self._is_stopping:
            return Failure(kind=FailureKind.NOT_RUNNING, message="the node is shutting down")
        self.switching = True
        self._life.deadline = trio.current_time() + REPLY_S
        reason = "the node is restarting in the new federation"
        return Success(result=results.Joining(state="asking", reason=reason))

    def _follow(self, order: Follow) -> None:
        assert self._loop is not None, "the node loop must be running to give orders"
        assert isinstance(self._loop.machine, Node), "only a member can follow its fleet"
        if self._is_stopping or self._life.cancel_called:
            return
        chain = self._loop.machine.context.chain
        try:
            save_pending_follow(self._home, chain, order, clock.wall_ms())
        except ZenmeshError as error:
            LOGGER.warning("cannot move to the recovered federation: %s", error)
            return
        LOGGER.warning(
            "%s has no quorum, so this node is moving to the recovered federation. Shared writes that were not"
            " imported there can be found in %s",
            chain.genesis.name,
            memory_file(self._home, chain.genesis),
        )
        self._switch()

    @asynccontextmanager
    async def _open_network(self) -> AsyncIterator[Libp2pNetwork]:
        # Imports libp2p, so the stubs must be installed first.
        from mesh.runtime.network import NetworkConfig, open_network

        limits = self._config.limits
        config = NetworkConfig(
            listen=self._config.listen,
            announce=self._config.announce,
            max_links=limits.max_links,
            max_strangers=limits.max_strangers,
        )
        async with open_network(config, read_key(self._home.keys, NODE).seed, self._check_gossip) as network:
            yield network

    async def _map_port(self, network: Libp2pNetwork, nursery: trio.Nursery) -> None:
        from bootstrap.daemon.port_mapping.mapper import PortMapper  # lazy import: few nodes map ports

        self._mapper = PortMapper(network.listening, network.set_mapped)
        nursery.start_soon(self._mapper.run)
        await self._mapper.first_try()

    def _is_member(self) -> bool:
        return self._loop is not None and isinstance(self._loop.machine, Node)

    def _get_execute(self) -> Execute | None:
        """Return the function that queries the node's tasks, or None if it has none because it is still joining."""
        return self._loop.execute if self._loop and self._is_member() else None

    def _check_gossip(self, forwarder: PeerId, topic: str, message: bytes) -> bool:
        return self._loop is not None and self._loop.machine.check_gossip(forwarder, topic, message)

    def _notice(self, body: msgspec.Struct) -> None:
        assert self._loop is not None, "the node loop must be running while agents are running"
        self._loop.post(Notice(body=body))

    async def _watch_machine(self) -> None:
        """Periodically report the CPU load and available memory to the node.

        If config.toml specifies the amount of memory, that value is reported in place of the measured one.
        """
        while True:
            await trio.sleep(MACHINE_PAUSE_S)
            self._notice(CpuLoad(permille=cpu_load()))
            self._notice(FreeMemory(size=self._config.capabilities.memory_available or free_memory()))

    async def _scrub(self) -> None:
        """Continuously reread the store at a low rate, and rewrite damaged data from memory."""
        while True:
            await trio.sleep(SCRUB_PAUSE_S)
            pass_ = self._store.scrub()
            while True:
                piece = await trio.to_thread.run_sync(next, pass_, _END)
                if piece is _END:
                    break
                if piece is not None and self._loop is not None:
                    self._loop.post(DamageFound(path=str(piece.path), detail=piece.detail))
                await trio.sleep(SCRUB_REST_S)

    # the state machine

    def _birth(self) -> _NewMachine:
        now = clock.now()
        membership = load_membership(self._home, clock.wall_ms)
        if isinstance(membership, Member):
            return self._member(membership)
        return self._outsider(membership, now)

    def _outsider(self, membership: Outsider, now: int) -> _NewMachine:
        wall = WallReading(clock.wall_ms(), now)
        if self._config.secret_file and uses_secret(membership, wall.ms):
            return self._newcomer(membership.applicant, wall, now)
        joiner = Joiner(self._node_config(), membership.applicant, membership.intent, wall, now)
        return _NewMachine(joiner, joiner.begin(now))

    def _newcomer(self, applicant: Applicant, wall: WallReading, now: int) -> _NewMachine:
        config = self._config
        if self._secret_file.secret is None:
            raise UsageError(self._secret_file.problem)
        signer, saved = signer_of(self._home, config, applicant, clock.wall_ms), recovered_of(self._recovered)
        follows, name = pending_follow(self._home) or (None, "")
        newcomer = FleetNewcomer(
            self._node_config(),
            signer.named(name) if name else applicant,
            signer,
            last_choice(saved.records),
            wall,
            now,
            has_seeds=bool(config.seed_hosts or config.bootstrap),
            follows=follows,
        )
        return _NewMachine(newcomer, newcomer.begin(now))

    def _member(self, member: Member) -> _NewMachine:
        now = clock.now()
        self._names, self._warnings = names_of(member, self._config)
        if self._archive.damage:
            self._warnings.append(Coded(Code.ARCHIVE_TROUBLE, self._archive.damage))
        for warning in self._warnings:
            LOGGER.warning("%s", warning)
        found = self._recovered
        node = assemble_node(
            config=self._node_config(),
            me=member.identity,
            genesis=member.genesis.raw,
            recovered=recovered_of(found),
            limits=limits_of(member.genesis),
            rng=self._rng.split("node"),
            wall_ms=clock.wall_ms(),
            now=now,
            secrets=os.urandom,
            anchor=self._home.anchor(),
            application=lending_application(self._archive, self._shared_archive),
        )
        self._recovered = Recovered()
        return _NewMachine(node, node.begin(now))

    def _upgrade(self, joined: Joined) -> tuple[Machine, list[Effect]]:
        """Switch from joining to running as a member, once the federation has admitted this swarm.

        Save the certificate and the genesis in the home. Return the member's new state machine and its startup
        effects.
        """
        if joined.certificate:  # a backup is listed in its queen's certificate and has none of its own
            self._home.write_certificate(joined.certificate)
        if joined.anchor is not None:
            self._home.write_anchor(joined.anchor)
        self._home.write_genesis(joined.genesis)
        self._home.clear_pending_join()
        birth = self._member(load_member(self._home, joined.genesis))
        return birth.machine, birth.effects

    def _node_config(self) -> NodeConfig:
        config = self._config
        capabilities = config.capabilities
        if not capabilities.memory_available:
            capabilities = msgspec.structs.replace(capabilities, memory_available=free_memory())
        return NodeConfig(
            profile=PROFILES[config.profile],
            capabilities=capabilities,
            agents=self._agents.pools,
            max_links=config.limits.max_links,
            max_strangers=config.limits.max_strangers,
            compact_bytes=config.limits.journal_bytes,
            archive_bytes=config.limits.task_archive_bytes,
            archive_days=config.limits.task_archive_days,
            agents_per_borrower=config.limits.agents_per_borrower,
            govern=config.govern,
            gossip_writes=config.gossip_writes,
            voting=config.voting,
            relays=config.relays,
            notifies=bool(self._pools.notify),
            blocked=self._pools.blocked,
            trusted=self._pools.trusted,
            secret=self._secret_file.secret,
            secret_file=config.secret_file,
            home=str(self._home.path.absolute()),
            has_root_key=has_key(self._home.keys, ROOT),
            home_option=home_option(self._home.path),
            expect=config.expect,
            autopilot=config.autopilot,
            shared=config.shared,
            replace_voter_after=seconds(config.replace_voter_after_s),
            expire_worker_after=seconds(config.expire_worker_after_s),
        )

    # discovery

    def _on_clone(self, address: str) -> None:
        self._notice(CloneHeard(address=address))

    def _mdns_interfaces(self) -> tuple[InterfaceAddress, ...]:
        """Return the network interfaces to use for mDNS.

        If the node listens only on loopback, this returns only the loopback interfaces. However, a node that has been
        told to join a federation on the LAN uses all interfaces, so that it can find a member.
        """
        assert self._network is not None, "the network must be open while mDNS is running"
        addresses = self._network.interfaces.addresses()
        return addresses if self._on_lan else tuple(one for one in addresses if one.scope is Scope.LOOPBACK)

    def _found_on_lan(self, event: PeerFound) -> None:
        assert self._loop is not None, "the node loop must be running while mDNS is running"
        self._loop.post(event)
        is_met_by_secret = self._secret_file.secret is not None and ADVERTISED in event.attributes
        if isinstance(self._loop.machine, Node) and not is_met_by_secret:
            self._namesakes.hear(event, self._loop.machine.context.chain, clock.now())

    def _advertisement(self) -> Advertisement | None:
        if self._loop is None or self._network is None or not self._network.addresses:
            return None
        machine = self._loop.machine
        attributes = dict(zip(("zm.swarm", "zm.project"), self._names, strict=True))
        if isinstance(machine, Node):
            chain = machine.context.chain
            attributes |= {"zm.fed": chain.federation_id.hex(), "zm.fedname": chain.genesis.name}
            attributes |= {"zm.pair": "1"} if machine.context.queen else {}
        votes = isinstance(machine, Node) and machine.context.chain.validators().validator(machine.context.me.swarm)
        if self._secret_file.secret is not None and (self._config.expect or votes):
            attributes[ADVERTISED] = "1"
        return Advertisement(
            peer=self._network.peer_id,
            addresses=self._network.addresses,
            open_everywhere=self._network.open_everywhere(),
            attributes=attributes,
        )

    # the control API

    async def execute(self, operation: Operation) -> Outcome:
        """Execute an API operation, either in the daemon or by passing it to the node's state machine.

        For a status request, the daemon adds information about its own process to the state machine's result.
        """
        assert self._loop is not None, "the node loop must be running to serve API requests"
        if isinstance(operation, ReloadAgents):
            reloaded = await self._pools.reload(operation.deploy, self._get_execute(), force=operation.force)
            self._record_settings()
            return reloaded
        if isinstance(operation, ReloadRelays):
            return self._reload_relays()
        if isinstance(operation, CheckReach) and self._network is not None:
            return Success(result=results.Reachability(answers=await self._network.check_reach()))
        if isinstance(operation, Join) and federation_to_leave(self._home) is not None:
            return self._switch()
        outcome = await self._loop.execute(operation)
        if isinstance(outcome, Success):
            if isinstance(operation, Join):
                self._pairing.cancel()
                self._home.write_pending_join(intent_fields(parse_intent(operation)))
                self._on_lan |= operation.lan
            if isinstance(operation, GetAgents):
                return Success(result={**outcome.result, "pools": self._pools.rows()})
            if isinstance(operation, GetStatus):
                return Success(result={**outcome.result, **self._process_status(outcome.result)})
        return outcome

    def _record_settings(self) -> None:
        record_settings(self._home, self._pools.with_reloaded(self._config))

    def _reload_relays(self) -> Outcome:
        try:
            self._config = replace(self._config, relays=self._home.config().relays)
        except ZenmeshError as error:
            return Failure(kind=FailureKind.USAGE, message=error.coded_message)
        self._notice(RelaysConfigured(texts=self._config.relays))
        self._record_settings()
        return Success(result=results.RelaysReloaded(configured=len(self._config.relays)))

    def metrics(self) -> Metrics:
        """Return all counters and gauges, for Prometheus."""
        assert self._loop is not None, "the node loop must be running to serve API requests"
        machine = self._loop.machine
        counters: dict[str, int | float] = dict.fromkeys(counted.OFFENCES, 0)
        counters |= {f"offences_{name}": count for name, count in self._reporting.offences.items()}
        gauges: dict[str, int | float] = {"store_journal_bytes": self._store.journal_bytes}
        info, families = {"swarm": self._names[0]}, worker_families(self._agents)
        if self._network is not None:
            counters |= dict.fromkeys(counted.NETWORK, 0)
            counters |= {f"network_{name}": count for name, count in self._network.stats.items()}
        if self._hook is not None:
            counters |= dict.fromkeys(counted.HOOK, 0) | {
                f"hook_{name}": count for name, count in self._hook.stats.items()
            }
        if isinstance(machine, Node):
            context = machine.context
            counters |= dict.fromkeys(counted.NODE, 0) | {
                f"node_{name}": count for name, count in context.counters.items()
            }
            gauges |= gauges_of(machine)
            of_services = machine.services.find(Status).warnings_of_services(clock.now())
            gauges["status_warnings"] = len(of_services) + len(self._process_warnings())
            families += task_families(machine, clock.now())
            info |= {"lifecycle": machine.lifecycle.value, "federation": context.federation.hex()}
        return Metrics(counters=counters, gauges=gauges, info=info, families=families)

    def _process_warnings(self) -> list[str]:
        warnings: list[str] = [*self._warnings, *self._pools.warnings(), *self._reviews.warnings()]
        warnings += self._mapper.warnings if self._mapper else []
        warnings += self._secret_file.warnings()
        if self._loop is not None and isinstance(self._loop.machine, Node):
            warnings += self._namesakes.warnings(self._loop.machine.context.chain, clock.now())
        if own_files.have_changed():
            warnings.append(Coded(Code.RESTART_NEEDED, own_files.RESTART))
        if self._hook is not None and self._hook.last_failure:
            count = self._hook.stats["failures"]
            warnings.append(
                Coded(Code.HOOK_FAILED, f"voting.hook failed {count} time(s); last error: {self._hook.last_failure}")
            )
        if slow_s := POSIX.slow_sync_s():
            warnings.append(Coded(Code.SLOW_DISK, slow_disk_warning(slow_s)))
        return warnings

    def _process_status(self, status: Mapping[str, object]) -> dict[str, object]:
        problems = [] if self._mdns is None else list(self._mdns.problems)
        return {
            "slow_sync_s": POSIX.slow_sync_s(),
            "rss_bytes": resident_bytes(),
            "pid": os.getpid(),
            "mdns_problems": problems,
            **warning_fields([*warnings_in(status), *self._process_warnings()]),
            "pools": self._pools.rows(),
            **({"deployment": progress} if (progress := self._pools.progress()) else {}),
            **({"pools_problem": problem} if (problem := self._pools.problem()) else {}),
        }


_END = object()


async def _watch_own_files() -> None:
    """Wait until an upgrade replaces this node's program files, then log a warning that asks for a restart."""
    while not own_files.have_changed():
        await trio.sleep(MACHINE_PAUSE_S)
        await trio.to_thread.run_sync(own_files.glance)
    LOGGER.warning("%s", own_files.RESTART)


def _stop_signals() -> list[signal.Signals]:
    ignored = signal.getsignal(signal.SIGHUP) is signal.SIG_IGN
    return [signal.SIGINT, signal.SIGTERM, *([] if ignored else [signal.SIGHUP])]


def _raise_first(group: BaseExceptionGroup[BaseException]) -> NoReturn:
    """Unwrap an exception group and raise the first error that the user can act on."""
    expected = group.subgroup((ZenmeshError, Halted)) or group.subgroup(KeyboardInterrupt)  # an early Ctrl-C
    if expected is None:
        raise group
    error: BaseException = expected
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    logging.getLogger("zenmesh").debug("stopped by an exception", exc_info=group)
    raise error
