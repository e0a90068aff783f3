"""A simulated federation for tests: its swarms' keys, the genesis, and the code that starts their nodes.

sim = SimFederation("alpha", "beta", "gamma")  # alpha created the federation; the others hold its tickets
sim.form()                                    # all started, admitted and OPERATIONAL
sim.world.ask(sim["beta"], MemoryPut(key="plan", value=b"1"))
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cache
from typing import Any

from consensus.certificates import YEAR_MS, Backup, make_member_cert
from consensus.genesis import VERSION, Params, make_genesis
from consensus.membership import Member, MemberState
from consensus.tickets import Anchor, parse_ticket
from crdt.owner_log import Limits
from lending.protocol.application import lending_application
from lending.protocol.config import NodeConfig
from lending.protocol.effects.agent_io import Pool
from mesh.protocol.commands import Invite, Renew, Success
from mesh.protocol.core.context import Identity, WallReading
from mesh.protocol.machine import Machine
from mesh.protocol.members.applicant import Applicant
from mesh.protocol.members.intent import JoinIntent
from mesh.protocol.members.joiner import Joiner
from mesh.protocol.node.assembly import Recovered, assemble_node
from mesh.protocol.node.node import Node
from tests.support import images
from tests.support.small_world import WALL_START_MS, Host, World
from wire.ids import FederationId, PeerId, peer_id_of, swarm_id_of
from wire.keys import SigningKey
from wire.rng import Rng
from wire.time import SECOND


@dataclass
class Swarm:
    """The keys of one swarm, and the contents of its home apart from the disk."""

    name: str
    seed: bytes
    term: int = 1
    genesis: bytes | None = None
    certificates: dict[tuple[bytes | None, int], bytes] = field(default_factory=dict)
    intent: JoinIntent | None = None
    anchor: Anchor | None = None
    machine: int = 1  # the number of the swarm's current machine; each has its own node key
    lives_ms: int = YEAR_MS  # the lifetime of its certificates, from the start of the world
    owner: Swarm | None = field(default=None, kw_only=True)  # only a backup has one

    @property
    def root(self) -> SigningKey:
        return self._key(b"root")

    def queen(self, term: int | None = None) -> SigningKey:
        return self._key(b"queen%d" % (term or self.term))

    @property
    def peer(self) -> PeerId:
        return peer_id_of(self._key(b"node" * self.machine).public)

    def certify(self, federation: FederationId | None, known_ms: int = 0, member: Member | None = None) -> bytes:
        """Return the cached certificate of the current term for `federation` (None: for a genesis). If `member` shows
        that another node holds this term or a later one, first advance to the term after it."""
        if member is not None and member.peer != self.peer and member.term >= self.term:
            self.term = member.term + 1
        made = self.certificates.get((federation, self.term))
        if made is None:
            made = self.certificates[federation, self.term] = self.certificate(federation, self.lives_ms)
        return made

    def certificate(self, federation: FederationId | None, lives_ms: int, **more: Any) -> bytes:
        """Make a certificate for the current term. It ends `lives_ms` after the world's start."""
        return make_member_cert(
            federation=federation,
            name=self.name,
            project="demo",
            root=self.root,
            term=self.term,
            queen_key=self.queen().public,
            peer=self.peer,
            not_after_ms=WALL_START_MS + lives_ms,
            **more,
        )

    def _key(self, name: bytes) -> SigningKey:
        return _key(self.seed, name)


@cache
def _key(seed: bytes, name: bytes) -> SigningKey:
    return SigningKey(Rng(seed).split(name.decode()).bytes(32))


@dataclass
class Spare(Swarm):
    """A backup of another swarm. It has its own node and key, and that swarm's name."""

    owner: Swarm = field(kw_only=True)
    rank: int = 0

    @property
    def root(self) -> SigningKey:
        return self.owner.root

    def named(self) -> Backup:
        """This backup's entry in its swarm's certificate."""
        return Backup(self.queen().public, self.peer, self.rank, WALL_START_MS + YEAR_MS)

    def queen(self, term: int | None = None) -> SigningKey:
        return self._key(b"spare")

    def certify(self, federation: FederationId | None, known_ms: int = 0, member: Member | None = None) -> bytes:
        return super().certify(federation, known_ms, member) if self.term else b""


# With this configuration the creator governs alone, as before an upgrade: its node does not hand over to the queens.
CREATORS_RULE = NodeConfig(govern=False)


class SimFederation:
    """A simulated world with named swarms; the first created the federation."""

    def __init__(
        self,
        *names: str,
        seed: int = 1,
        params: Params | None = None,
        config: NodeConfig | None = None,
        lives_ms: Mapping[str, int] | None = None,
        version: int = VERSION,
    ) -> None:
        self.world = World(seed)
        self.config = config or NodeConfig()
        self.pools: Mapping[str, tuple[Pool, ...]] = {}  # agents, by the name of the machine
        self.trusted: dict[str, tuple[str, ...]] = {}  # by the name of the machine; the others trust every member
        self.limits = Limits()
        self.anchors: list[object] = []  # further objects that `form` changes and must restore from an image
        self.swarms = {name: Swarm(name, name.encode() + bytes([seed % 256])) for name in names}
        self.hosts: dict[str, Host] = {}
        for name, lives in (lives_ms or {}).items():
            self.swarms[name].lives_ms = lives
        creator = self.swarms[names[0]]
        creator.genesis = make_genesis(
            "meadow",
            params or Params(max_unvouched_per_inviter=max(3, len(names))),
            creator.certify(None),
            WALL_START_MS - 1000,
            creator.root,
            version,
        )
        for number, swarm in enumerate(self.swarms.values()):
            self.add(swarm, f"/ip4/10.0.0.{number + 1}/tcp/4150")

    def add(self, swarm: Swarm, address: str) -> Host:
        self.swarms[swarm.name] = swarm
        host = Host(swarm.name, swarm, address, lambda host, recovered: self._assemble(swarm, host, recovered))
        self.hosts[swarm.name] = self.world.add(host)
        return host

    def add_backup(self, of: str, rank: int = 0) -> str:
        """Add a machine with a backup that its swarm has not named yet. Return the machine's name."""
        owner, name = self.swarms[of], f"{of}-{rank}"
        spare = Spare(name, name.encode(), term=0, owner=owner, rank=rank)
        spare.intent = JoinIntent(ticket=parse_ticket(self.ticket(of)))
        self.add(spare, f"/ip4/10.0.1.{len(self.hosts)}/tcp/4150")
        self.world.start(self[name])
        return name

    def name_backups(self, of: str, *names: str) -> None:
        """Certify these backups with the swarm's root key, and wait until they run as nodes and are in sync."""
        self.certify_backups(of, *names)
        self.world.run_until(lambda: all(isinstance(self[name].machine, Node) for name in names))
        self.settle()

    def certify_backups(self, of: str, *names: str) -> None:
        """Certify these backups as `zenmesh backup add` does. Return when the queen has answered."""
        spares = [spare for name in names if isinstance(spare := self.swarms[name], Spare)]
        backups = tuple(spare.named() for spare in spares)
        outcome = self.world.ask(self[of], self.renewal(of, YEAR_MS + self.world.now, backups=backups))
        assert isinstance(outcome, Success), outcome

    def renewal(self, name: str, lives_ms: int, **more: Any) -> Renew:
        """The command that `zenmesh renew` sends."""
        return Renew(certificate=self.swarms[name].certificate(self.federation, lives_ms, **more).hex())

    def begin_term(self, name: str, term: int = 2) -> None:
        """Kill a node, and start it in a new term, as after `zenmesh recover --new-term`."""
        self.world.crash(self[name])
        self.swarms[name].term = term
        self.swarms[name].certify(self.federation)
        self.world.start(self[name])

    def restart(self, name: str, after: int = 0) -> None:
        """Kill a node, and restart it immediately or `after` that many microseconds."""
        self.world.crash(self[name])
        if after:
            self.world.run(after)
        self.world.start(self[name])

    def join(self, name: str, ticket: str) -> None:
        """Start a node that asks for admission with this ticket."""
        self.swarms[name].intent = JoinIntent(ticket=parse_ticket(ticket))
        self.world.start(self[name])

    def ask_to_join(self, name: str, member: str = "alpha") -> None:
        """Start a node that asks a member for admission, without a ticket."""
        self.swarms[name].intent = JoinIntent(peer=f"{self[member].address}/p2p/{self[member].peer}")
        self.world.start(self[name])

    @property
    def federation(self) -> FederationId:
        return self.nodes()[0].context.federation

    def __getitem__(self, name: str) -> Host:
        return self.hosts[name]

    def node(self, name: str) -> Node:
        machine = self.hosts[name].machine
        assert isinstance(machine, Node), f"{name} runs no node"
        return machine

    def nodes(self) -> list[Node]:
        return [host.machine for host in self.hosts.values() if isinstance(host.machine, Node)]

    def form(self, names: Sequence[str] | None = None) -> None:
        """Start and admit the named swarms (default: all), and wait until they are OPERATIONAL and in sync.

        This runs once for each initial state. Later federations with the same state restore an image of the result.
        """
        names = tuple(names or self.swarms)
        anchors = (self, self.world, *self.swarms.values(), *self.hosts.values(), *self.anchors)
        images.once(lambda: self._form(names), anchors, names)

    def _form(self, names: Sequence[str]) -> None:
        self.world.start(self[names[0]])
        for name in names[1:]:
            self.join(name, self.ticket(names[0]))
        self.settle()

    def ticket(self, inviter: str) -> str:
        outcome = self.world.ask(self[inviter], Invite())
        assert isinstance(outcome, Success), outcome
        return str(outcome.result["ticket"])

    def settle(self, limit: int = 60 * SECOND) -> None:
        """Wait until every running machine is an OPERATIONAL member, and all have the same state and chain."""
        self.world.run_until(self.settled, limit)

    def settled(self) -> bool:
        machines = [host.machine for host in self.hosts.values() if host.machine is not None]
        nodes = self.nodes()
        operational = all(node.lifecycle.value == "OPERATIONAL" for node in nodes)
        chains = [node.context.chain for node in nodes]
        active = all(
            member.state is MemberState.ACTIVE or chain.against_vote(member.swarm)
            for chain in chains
            for member in chain.members()
        )
        return len(nodes) == len(machines) and operational and active and self.equal()

    def equal(self) -> bool:
        """Whether all running nodes hold the same state and the same chain."""
        return len({(n.context.replica.root(), n.context.chain.head_hash) for n in self.nodes()}) <= 1

    def _assemble(self, swarm: Swarm, host: Host, recovered: Recovered) -> Machine:
        """Build a host's state machine: a `Node` for a member, or a `Joiner` for an applicant."""
        now = self.world.now
        wall_ms, swarm_id = host.clocks.wall_ms(now), swarm_id_of(swarm.root.public)
        if swarm.genesis is None:
            applicant = Applicant(
                swarm=swarm_id,
                name=swarm.name,
                project="demo",
                peer=swarm.peer,
                certify=swarm.certify,
                backup=isinstance(swarm, Spare),
            )
            return Joiner(self.config, applicant, swarm.intent, WallReading(wall_ms, now), now)
        rng = self.world.rng.split(f"{swarm.name}/{host.boots}")
        made = [cert for (_, term), cert in swarm.certificates.items() if term == swarm.term]
        me = Identity(
            swarm=swarm_id,
            name=swarm.owner.name if isinstance(swarm, Spare) else swarm.name,
            project="demo",
            peer=swarm.peer,
            term=swarm.term,
            queen_key=swarm.queen(),
            certificate=made[-1] if made else b"",
            boot_nonce=rng.bytes(16),
        )
        return assemble_node(
            config=replace(
                self.config, agents=self.pools.get(host.name, ()), trusted=self.trusted.get(host.name, ("*",))
            ),
            me=me,
            genesis=swarm.genesis,
            recovered=recovered,
            limits=self.limits,
            rng=rng,
            wall_ms=wall_ms,
            now=now,
            secrets=rng.split("secrets").bytes,
            verify=self.world.verify,
            anchor=swarm.anchor,
            application=lending_application(host.archive, host.shared_archive),
        )


@images.cached
def formed(*names: str, **options: Any) -> SimFederation:
    """Return a federation in which all these swarms are members, and in sync."""
    sim = SimFederation(*names, **options)
    sim.form()
    return sim
