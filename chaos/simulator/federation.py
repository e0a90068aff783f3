"""Builds the simulated federation: keys from the seed, a genesis, and the initial chain.

A home contains what `zenmesh init`, `federation create` and `join` produce: keys, a genesis and a certificate. The
initial chain already admits and promotes every swarm, so a scenario begins by starting the nodes. With queen
governance, the creator transfers governance in the first block. The other swarms are then admitted one by one, and
each block is certified by the voters at its height.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cached_property

from chaos.scenarios.scenario import Scenario, spares_of
from chaos.simulator.clocks import WALL_START_MS
from consensus.blocks import GovernTx, block_hash, encode_tx, join_tx, promote_tx, sign_core
from consensus.certificates import YEAR_MS, Backup, make_member_cert
from consensus.chain import Chain
from consensus.genesis import Params, make_genesis
from consensus.governance.state import ELIGIBLE_BACKUPS
from mesh.protocol.core.context import Identity
from mesh.protocol.effects import RecordKind
from mesh.protocol.messages import BlockRecord
from mesh.protocol.node.compaction import CHAIN_FILE
from mesh.storage.journal import Record
from mesh.storage.store import Recovered
from wire import cbor
from wire.ids import FederationId, PeerId, SwarmId, peer_id_of, swarm_id_of
from wire.keys import SigningKey, Verify
from wire.rng import Rng

PROJECT = "chaos"
TERM = 1
_RULES = 2  # so that a scenario can adopt later versions; stored scenarios depend on the resulting federation ID
_FOUNDED_MS = WALL_START_MS - 3_600_000


@dataclass(frozen=True)
class Home:
    """The keys and certificate of one simulated swarm. Two hosts that share a `Home` are twins."""

    name: str
    root: SigningKey
    node: SigningKey
    queen: SigningKey
    certificate: bytes
    term: int = TERM  # 0 for a backup, which has no term yet
    owner: str = ""  # for a backup: the name of its swarm

    @cached_property
    def swarm(self) -> SwarmId:
        return swarm_id_of(self.root.public)

    @cached_property
    def peer(self) -> PeerId:
        return peer_id_of(self.node.public)

    def certify(self, federation: FederationId | None, not_after_ms: int, backups: tuple[Backup, ...] = ()) -> Home:
        """Return this home with a new certificate for its name, term and keys."""
        certificate = make_member_cert(
            federation=federation,
            name=self.name,
            project=PROJECT,
            root=self.root,
            term=self.term,
            queen_key=self.queen.public,
            peer=self.peer,
            not_after_ms=not_after_ms,
            backups=backups,
        )
        return replace(self, certificate=certificate)

    def identity(self, boot_nonce: bytes) -> Identity:
        return Identity(
            swarm=self.swarm,
            name=self.owner or self.name,
            project=PROJECT,
            peer=self.peer,
            term=self.term,
            queen_key=self.queen,
            certificate=self.certificate,
            boot_nonce=boot_nonce,
        )


@dataclass(frozen=True, slots=True)
class SimulatedFederation:
    """An existing federation: the data that every member has on its disk when a scenario begins."""

    genesis: bytes
    federation: FederationId
    homes: tuple[Home, ...]
    chain: tuple[Record, ...]
    verified: Chain  # the chain built from these records; each node extends its own copy

    def chain_of(self, found: Recovered) -> Chain | None:
        """Return the verified initial chain if the blocks on a host's disk match it exactly.

        `found` is the data on the host's disk. Returns None if the blocks differ. The node must then verify its own
        blocks.
        """
        blocks = tuple(record for record in found.records if record.kind == RecordKind.BLOCK)
        return self.verified if blocks == self.chain and CHAIN_FILE not in found.snapshots else None


def found(scenario: Scenario, rng: Rng, verify: Verify) -> SimulatedFederation:
    """Create a scenario's federation: all keys, a genesis signed by the first swarm, and the initial blocks.

    The blocks admit every swarm except those in `late`. A queen gets one backup for each time that it appears in
    `backups`. Certificates are valid for a year, unless `expire_s` overrides that.
    """
    names, spares = scenario.hosts, spares_of(scenario.backups)
    ends = {name: WALL_START_MS + seconds * 1_000 for name, seconds in scenario.expire_s}
    creator = new_home(names[0], None, rng, spares.get(names[0], ()), ends.get(names[0]))
    params = Params(admission="open", profile=scenario.profile.value)
    rules = ELIGIBLE_BACKUPS if scenario.backups else _RULES
    genesis = make_genesis("chaos", params, creator.certificate, _FOUNDED_MS, creator.root, rules)
    chain = Chain.from_genesis(genesis, verify)
    others = (new_home(name, chain.federation_id, rng, spares.get(name, ()), ends.get(name)) for name in names[1:])
    homes = (creator, *others)
    admit = _by_queens if scenario.govern and not scenario.handover else _by_creator
    admit(chain, homes, [home for home in homes[1:] if home.name not in scenario.late])
    records = [BlockRecord(block=block, certificate=certificate) for block, certificate in chain.all_blocks()]
    on_disk = tuple(Record(RecordKind.BLOCK, cbor.encode_struct(record)) for record in records)
    seconds = tuple(_spare(spare, home, rng) for home in homes for spare in spares.get(home.name, ()))
    return SimulatedFederation(genesis, chain.federation_id, (*homes, *seconds), on_disk, chain)


def _by_creator(chain: Chain, homes: Sequence[Home], others: Sequence[Home]) -> None:
    """Append two blocks, signed by the federation's creator, that make the swarms in `others` voters.

    The first block admits all of them as members, and the second promotes them to voters.
    """
    for make in (_admission, _promotion) if others else ():
        txs = [make(chain, home) for home in others]
        chain.append(*chain.propose(txs, _FOUNDED_MS + 1, homes[0].queen))


def _by_queens(chain: Chain, homes: Sequence[Home], others: Sequence[Home]) -> None:
    """Append the blocks that enable queen governance, and then make the swarms in `others` voters.

    Each swarm takes two blocks: one admits it as a member, and the next promotes it to a voter.
    """
    chain.append(*chain.propose([encode_tx(GovernTx(()))], _FOUNDED_MS + 1, homes[0].queen))
    queens = {home.swarm: home.queen for home in homes}
    for home in others:
        for make in (_admission, _promotion):
            block = chain.draft([make(chain, home)], _FOUNDED_MS + 1).block
            core, voters = chain.core(block_hash(block), 0), chain.validators()
            signatures = {voter.swarm: sign_core(core, queens[voter.swarm]) for voter in voters.validators}
            chain.append(block, voters.certify(core, signatures))


def _admission(chain: Chain, home: Home) -> bytes:
    return join_tx(None, home.certificate, None, approved=not chain.governed)


def _promotion(chain: Chain, home: Home) -> bytes:
    return promote_tx(chain.federation_id, home.swarm, chain.height, chain.head_hash, home.queen)


def _key(name: str, purpose: str, rng: Rng) -> SigningKey:
    return SigningKey(rng.split(f"{name}/{purpose}").bytes(32))


def _spare(name: str, home: Home, rng: Rng) -> Home:
    return Home(name, home.root, _key(name, "node", rng), _key(name, "queen", rng), b"", term=0, owner=home.name)


def _backup(name: str, rank: int, rng: Rng) -> Backup:
    peer = peer_id_of(_key(name, "node", rng).public)
    return Backup(_key(name, "queen", rng).public, peer, rank, WALL_START_MS + YEAR_MS)


def new_home(
    name: str, federation: FederationId | None, rng: Rng, spares: Sequence[str], ends_ms: int | None = None
) -> Home:
    root, node, queen = (_key(name, purpose, rng) for purpose in ("root", "node", "queen"))
    backups = tuple(_backup(spare, rank, rng) for rank, spare in enumerate(spares))
    ends_ms = WALL_START_MS + YEAR_MS if ends_ms is None else ends_ms
    return Home(name, root, node, queen, b"").certify(federation, ends_ms, backups)
