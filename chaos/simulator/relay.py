"""Simulates a relay (`zenmesh relay`): the real admission rules, and a connection from each node that uses it.

The relay is always reachable, but occasionally restarts from its saved state. One host is configured to use the
relay, and the other hosts discover it. Every former member attacks the relay by reconnecting under a new peer ID. It
presents the relay's token, the chain from before its departure, and a ticket that it issued itself.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from functools import partial

from chaos.simulator.host import Host, Running
from chaos.simulator.links import Links
from chaos.simulator.simulation import Simulation
from chaos.simulator.trace import Kind
from consensus.chain import Chain
from consensus.light_client import LightClient
from consensus.tickets import Anchor, make_ticket, parse_ticket
from mesh.protocol.events import Notice
from mesh.protocol.peers.relay_address import RelayAddress
from mesh.protocol.peers.relay_admission import Places
from mesh.protocol.peers.relay_credentials import AdmissionReply, AdmissionRequest, Credentials, Prover
from mesh.protocol.peers.relay_io import RelaysChanged, RelayState, UseRelays
from wire.ids import PeerId, PublicKey, peer_id_of, sha256
from wire.keys import Verify

ADDRESS = RelayAddress("/ip4/192.0.2.1/tcp/4151", peer_id_of(PublicKey(sha256(b"relay"))), "token" * 4)
REPEAT = 5_000_000  # the interval between a node's requests
_DELAY = 3_000  # the latency of a request
_MEAN_UPTIME = 30_000_000
_DAY_MS = 24 * 3600 * 1000


def alias_of(host: Host) -> PeerId:
    """Return the new peer ID under which `host` reconnects after its departure."""
    return peer_id_of(PublicKey(sha256(f"alias of {host.name}".encode())))


@dataclass(slots=True)
class _Client:
    """The state of one process's connection to the relay.

    `as_member` is the most recent copy of the chain in which the process's swarm was still a member.
    """

    process: Running
    order: UseRelays
    as_member: Chain | None = None
    state: RelayState = field(default_factory=lambda: RelayState(ADDRESS))
    prover: Prover = field(default_factory=Prover)


class SimulatedRelay:
    """A simulated relay.

    It has exactly one connection slot per host, so admitting even one non-member would leave a member without a slot.
    """

    def __init__(self, world: Simulation, links: Links, verify: Verify) -> None:
        self.shown = 0  # the latest epoch that a node has offered to prove
        self._world = world
        self._links = links
        self._verify = verify
        self._rng = world.rng.split("relay")
        self._clients: dict[str, _Client] = {}
        self._saved: bytes | None = None
        self._start()

    def use(self, process: Running, order: UseRelays) -> None:
        """Handle a node's `UseRelays` request by connecting the node to the relay."""
        client = self._clients.get(process.host.name)
        if client is None or client.process is not process:
            earlier = client.as_member if client else None
            client = self._clients[process.host.name] = _Client(process, order, earlier)
            self._world.later(REPEAT, partial(self._repeat, client))
        client.order, chain = order, order.credentials.chain
        if chain is not None and chain.member(process.host.home.swarm):
            client.as_member = chain
        self._world.later(_DELAY, partial(self._visit, client))

    def gone(self, host: Host) -> None:
        """End the connection of a host whose process has ended, or whose address has changed."""
        self.places.release(host.peer)
        self._disconnect(host.peer)

    def _start(self) -> None:
        known = [] if self._saved is None else [LightClient.restored(self._saved)]
        self.places = Places(ADDRESS.token, len(self._world.hosts), Counter(), known, verify=self._verify)
        self._world.rules.relay_started(self.places)
        self._world.later(1 + self._rng.randbelow(2 * _MEAN_UPTIME), self._restart)

    def _restart(self) -> None:
        self._world.trace.note(self._world.now, "", Kind.FAULT, "relay", "restarts")
        self._start()
        for client in list(self._clients.values()):
            self._disconnect(client.process.host.peer)
            self._attack(client)  # attack before any member has reconnected

    def _repeat(self, client: _Client) -> None:
        if client.process.alive:
            self._visit(client)
            self._world.later(REPEAT, partial(self._repeat, client))

    def _visit(self, client: _Client) -> None:
        host, credentials = client.process.host, client.order.credentials
        if not client.process.alive or client.process.paused:
            return
        if ADDRESS not in client.order.relays:
            self.gone(host)
            return
        reply = self._show(host, host.peer, credentials, client.prover)
        self.shown = max(self.shown, credentials.chain.epoch if credentials.chain else 0)
        if reply.refusal:
            self._disconnect(host.peer, reply.refusal)
        else:
            self._links.attach(host, ADDRESS.peer)
            self._report(client, RelayState(ADDRESS, True, checks_members=reply.follows and reply.wanted is None))
        self._attack(client)

    def _attack(self, client: _Client) -> None:
        """If the host knows that its swarm is no longer a member, try to get a relay slot under a new peer ID."""
        host, chain, me = client.process.host, client.as_member, client.process.node.context.me
        if chain is None or client.process.node.context.chain.member(me.swarm):
            return
        ticket = make_ticket(
            federation=chain.federation_id,
            federation_name=chain.genesis.name,
            inviter=me.swarm,
            inviter_term=me.term,
            inviter_key=me.queen_key,
            seed=sha256(me.swarm),
            ticket_id=me.swarm,
            expires_ms=host.clocks.wall_ms(self._world.now) + _DAY_MS,
            addresses=[],
            anchor=Anchor(chain.epoch, chain.height, chain.head_hash),
        )
        guest = Credentials.of_guest(alias_of(host), parse_ticket(ticket))
        both = Credentials(federation=chain.federation_id, chain=chain, grant=guest.grant, holder=guest.holder)
        self._show(host, alias_of(host), both, Prover())

    def _show(self, host: Host, peer: PeerId, credentials: Credentials, prover: Prover) -> AdmissionReply:
        reply = self._ask(host, peer, credentials.request(ADDRESS.token))
        while request := prover.follow_up(credentials, ADDRESS.token, reply):
            reply = self._ask(host, peer, request)
        return reply

    def _ask(self, host: Host, peer: PeerId, request: AdmissionRequest) -> AdmissionReply:
        verdict = self.places.ask(peer, request, host.clocks.wall_ms(self._world.now))
        if verdict.learnt is not None:
            self._saved = verdict.learnt.saved()
        for evicted in verdict.evicted:
            self._disconnect(evicted)
        return verdict.reply

    def _disconnect(self, peer: PeerId, error: str = "the connection was lost") -> None:
        for client in self._clients.values():
            if client.process.host.peer == peer:
                client.prover = Prover()
                self._links.detach(client.process.host, ADDRESS.peer)
                self._report(client, RelayState(ADDRESS, error=error))

    def _report(self, client: _Client, state: RelayState) -> None:
        if state == client.state:
            return
        client.state, process, world = state, client.process, self._world
        world.trace.note(world.now, process.host.name, Kind.NODE, "relay", state.error or "connected")
        notice = Notice(body=RelaysChanged(states=(state,) if ADDRESS in client.order.relays else ()))
        world.later(0, lambda: process.feed(notice) if process.alive else None)
