"""The simulated world: virtual time, hosts, their links, and an event queue.

    world = World(scenario)
    world.run_until(condition, limit)      # runs events; `limit` is true time in microseconds

Events run one at a time, ordered by (time, sequence number). All randomness comes from the scenario's seed and is
split by purpose, so that removing one action does not change the other random choices. Observers (checkers, the
timeline) are called after every event that a node handles and before every effect that is released.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from copy import copy
from typing import Any, Protocol

from chaos.scenarios.actions import Action, AnyAction, Left
from chaos.scenarios.scenario import Scenario
from chaos.scenarios.summary import Summary
from chaos.simulator.disk import Crash, SimulatedDisk
from chaos.simulator.federation import Home, SimulatedFederation, found
from chaos.simulator.gossip import Gossip
from chaos.simulator.host import Host, Running
from chaos.simulator.hosted_traffic import HostedTraffic
from chaos.simulator.links import Links
from chaos.simulator.process import STATE, Process
from chaos.simulator.reference_chain import Ledger, may_decide
from chaos.simulator.relay import SimulatedRelay
from chaos.simulator.rules import Rules
from chaos.simulator.simulation import Simulation
from chaos.simulator.subscriber import Subscriber
from chaos.simulator.trace import Kind
from chaos.workloads.refunds import Refunds
from chaos.workloads.workers import Charge
from mesh.protocol.commands import Operation
from mesh.protocol.core.verifier import MemoVerifier
from mesh.protocol.effects import Effect, Persist, Send, Trace
from mesh.protocol.events import Command, InEvent
from mesh.storage.store import Store
from wire import keys
from wire.errors import StoreError
from wire.frame import code_of
from wire.ids import PeerId
from wire.rng import Rng
from wire.time import MILLISECOND
from wire.types import MessageType

SECOND = 1_000_000
BOOTSTRAPS = 3  # the bootstrap addresses of each host
_SIGNATURES = 32_768  # the size of the signature cache that all nodes share
_TASK = MessageType.TASK.value


class Observer(Protocol):
    """A read-only observer that is notified of every step of a simulated run."""

    def stepped(self, world: World, process: Running, event: InEvent) -> None:
        """Called after a node has handled `event` and released its effects."""

    def asking(self, world: World, process: Running, request: int, operation: Operation) -> None:
        """Called before a user's request is sent to a node."""

    def persisted(self, world: World, process: Running, record: Persist) -> None:
        """Called after `record` has become durable."""

    def releasing(self, world: World, process: Running, effect: Effect) -> None:
        """Called before a process releases `effect`."""

    def fallen(self, world: World, process: Running, invariant: str) -> None:
        """Called after a node has stopped because it detected an invariant violation itself."""


class World(Simulation):
    """The hosts, network and observers of one run."""

    colony: SimulatedFederation
    ledger: Ledger

    processes: type[Process] = Process

    def __init__(
        self,
        scenario: Scenario,
        observers: Sequence[Observer] = (),
        rules: Callable[[Rng], Rules] = Rules,
        keep: bool = False,
    ) -> None:
        super().__init__(scenario, rules, keep)
        self.verify: keys.Verify = MemoVerifier(capacity=_SIGNATURES) if scenario.memo else keys.verify
        self.observers = tuple(observers)
        self.links = Links(self)
        self.gossip = Gossip(self, self.links)
        self._owners: dict[bytes, Host] = {}
        self.recent_tasks: deque[tuple[Host, Send]] = deque(maxlen=4)  # the targets of cheats
        self.core: Sequence[Host] = ()  # the healed hosts; empty until the faults end
        self.summary = Summary()
        self.charges: list[Charge] = []
        self.refunds = Refunds()
        self.hosted_traffic = HostedTraffic(self.rng.split("hosted traffic"))
        self.performed: list[AnyAction] = []  # with hosts in place of roles
        self.requests: list[tuple[AnyAction, Host, int]] = []  # the requests that actions have sent
        self.subscribers: list[Subscriber] = []
        self._found(scenario)
        self.relay = SimulatedRelay(self, self.links, self.verify) if scenario.relay else None

    # hosts

    def _found(self, scenario: Scenario) -> None:
        """Create the scenario's federation and its hosts."""
        self.colony = found(scenario, self.rng.split("colony"), self.verify)
        self.ledger = Ledger(self.colony.verified, self.verify)
        for home in self.colony.homes:
            self.add_host(home, home.name)

    def add_host(self, home: Home, name: str) -> Host:
        """Create a simulated host with the keys and certificate in `home`. Hosts that share a `Home` are twins."""
        address = self._new_address()
        disk = SimulatedDisk(rng=self.rng.split(f"{name}/disk"))
        Store.create(STATE, disk)
        store, _ = Store.open(STATE, disk)
        host = self.hosts[name] = self._addresses[address] = Host(name, home, address, disk)
        if name not in self.scenario.late:
            store.append(self.colony.chain)
            host.height = self.colony.verified.height
        store.close(b"")
        self._owners.setdefault(home.swarm, host)
        self._peers.setdefault(home.peer, host)
        return host

    def _new_address(self) -> str:
        number = len(self._addresses)
        return f"/ip4/10.{number >> 16}.{number >> 8 & 255}.{number & 255}/tcp/4150"

    def roam(self, host: Host) -> None:
        """Give `host` a new address."""
        host.address = self._new_address()
        self._addresses[host.address] = host
        self.links.roamed(host)
        if self.relay is not None:
            self.relay.gone(host)

    def instances(self, peer: PeerId) -> list[Host]:
        """Return all hosts with this peer ID. Twins share one key, so other nodes cannot tell them apart."""
        return [host for host in self.hosts.values() if host.peer == peer]

    def owner(self, swarm: bytes) -> Host:
        """Return a swarm's original host, as opposed to a twin or backup of that host."""
        return self._owners[swarm]

    def bootstrap(self, host: Host) -> list[Host]:
        """Return the bootstrap peers of `host`.

        Normally these are the next few hosts in the host list, wrapping around at the end. That is enough for every
        host to discover all others. If the scenario has hosts that cannot be dialled or that change their address,
        all dialable hosts are returned.
        """
        ring = list(self.hosts.values())
        place = ring.index(host)
        near = [other for other in ring[place + 1 :] + ring[:place] if other.name not in self.scenario.closed]
        named = near if self.scattered else near[:BOOTSTRAPS]
        return [other for other in named if other.peer != host.peer]

    def steady(self, host: Host) -> bool:
        """Return True if `host` accepts incoming connections and still has its original address."""
        return host.name not in self.scenario.closed and host.address == host.first_address

    def start(self, host: Host) -> None:
        """Start the node on `host`, unless it is already running or its swarm has not been admitted yet."""
        if host.process is not None or not self.admitted(host):
            return
        host.image, host.archive_image = host.disk.image(), copy(host.archive)
        host.shared_archive_image = copy(host.shared_archive)
        host.shared_archive.recover()
        host.disk.crash_at = None
        try:
            process = self.processes.boot(self, host)
        except Crash:
            self.crashed(host, "crashed while starting")
        except StoreError as error:
            self.crashed(host, f"its disk cannot be used: {error.detail}")
        else:
            self.rules.booted(process)
            self.trace.note(self.now, host.name, Kind.STATE, "started", None)

    def admitted(self, host: Host) -> bool:
        """Return True if the host's swarm is a founding member or has been admitted since."""
        return host.name not in self.scenario.late or host.home.swarm in self.ledger.chain.state.membership.everyone

    def member(self, host: Host) -> bool:
        """Return True if the host's swarm is a member according to the reference chain."""
        return self.ledger.chain.member(host.home.swarm) is not None

    def speaks(self, host: Host) -> bool:
        """Return True if `host` is its swarm's current queen according to the reference chain."""
        member = self.ledger.chain.member(host.home.swarm)
        return member is not None and member.peer == host.peer

    def quorate(self, hosts: Sequence[Host]) -> bool:
        """Return True if `hosts` form a quorum under the documented rules.

        Only honest queens with intact disks are counted. The membership is taken from the latest block that any of
        those queens has stored. The reference chain may be further ahead, but its newest blocks may have been stored
        on only one host, which may now be down or have lost its disk.
        """
        sound = [host for host in hosts if host.honest and not host.rotten]
        state = self.ledger.state(min(max((host.height for host in sound), default=0), self.ledger.height))
        queens = {host.home.swarm for host in sound if state.membership.by_peer(host.peer)}
        if not state.standing.governed:
            return self.ledger.chain.genesis.creator in queens
        return may_decide(queens, state.membership)

    def crashed(self, host: Host, why: str, leaves: Left | None = None) -> None:
        """End the process of `host` as if it had crashed.

        The `leaves` argument determines what happens to unsynced writes. After a power cut, peers are not notified
        that the connections have closed.
        """
        left, host.leaves = leaves or host.leaves, Left.KILL
        self.trace.note(self.now, host.name, Kind.STATE, "down", why)
        host.process = None
        self.links.gone(host, silently=left is Left.POWER_CUT)
        self.gossip.gone(host)
        if self.relay is not None:
            self.relay.gone(host)
        failing, capacity = host.disk.failing, host.disk.capacity
        host.disk = host.disk.after(left, self.rng.split(f"{host.name}/crash/{host.boots}"))
        host.disk.failing, host.disk.capacity = failing, capacity

    def stop(self, host: Host) -> None:
        """Stop a process cleanly."""
        if host.process is not None:
            host.process.stop()
            if host.process is not None:
                self.crashed(host, "stopped in order")

    def ask(self, host: Host, operation: Operation) -> int:
        """Send a user's request to `host`. Return the key of its outcome in `host.replies`."""
        request = self.number()
        if host.process is not None:
            host.asked[request] = type(operation).__name__
            for observer in self.observers:
                observer.asking(self, host.process, request, operation)
            host.process.feed(Command(request_id=request, operation=operation))
        return request

    def ask_for(self, action: AnyAction, host: Host, operation: Operation) -> None:
        """Send the user request for a scenario action.

        If the node is down or refuses the request, the action is reported in the run's summary.
        """
        if host.process is None:
            self.summary.skip(action, f"{host.name} is down")
        else:
            self.summary.did(action)
        self.requests.append((action, host, self.ask(host, operation)))

    def postpone(self, action: AnyAction, why: str, retry: Callable[[], None], every_ms: int, within_ms: int) -> None:
        """Report that `action` has had no effect so far, and call `retry` soon, until `within_ms` after its time."""
        self.summary.skip(action, why)
        if self.now < (action.at_ms + within_ms) * MILLISECOND:
            self.later(every_ms * MILLISECOND, retry)

    # notifying observers

    def fallen(self, process: Running, invariant: str) -> None:
        """Stop a node that detected an invariant violation itself."""
        self.crashed(process.host, f"the node detected an internal invariant violation: {invariant}")
        for observer in self.observers:
            observer.fallen(self, process, invariant)

    def watch(self, process: Running, event: InEvent) -> None:
        """Notify the observers that `process` has handled `event`.

        This also updates the reference chain, and starts any late-joining host whose swarm has now been admitted.
        """
        chain = process.node.context.chain
        height = process.host.height = chain.height
        if height > self.ledger.height and not process.host.byzantine:
            self.ledger.follow(chain)
        for name in self.scenario.late:  # always checked: a checker may have advanced the ledger first
            if self.hosts[name].boots == 0:
                self.start(self.hosts[name])
        for observer in self.observers:
            observer.stepped(self, process, event)

    def kept(self, process: Running, record: Persist) -> None:
        """Notify the observers that a record is durable."""
        for observer in self.observers:
            observer.persisted(self, process, record)

    def release(self, process: Running, effect: Effect) -> None:
        """Notify the observers that an effect is about to be released."""
        if type(effect) is Send and code_of(effect.message) == _TASK:
            self.recent_tasks.append((process.host, effect))
        elif type(effect) is Trace:
            swarm = process.host.home.owner or process.host.home.name
            self.summary.note(swarm, effect.record.kind, effect.record.fields)
        for observer in self.observers:
            observer.releasing(self, process, effect)


Handlers = dict[type[Action], Callable[[World, Any, Host], None]]  # each performs an action on its host
