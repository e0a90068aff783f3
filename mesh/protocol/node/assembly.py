"""Builds a node from the data in its home: the genesis, chain, snapshots, journal and address book.

Data from disk is verified like data from peers. An invalid record is skipped and counted, and anti-entropy fetches it
again from other members. The chain is loaded first, because it contains the keys that signed the batches.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Protocol

from consensus import checkpoint
from consensus.bft import replica as consensus_replica
from consensus.bft.safety import SafetyRules
from consensus.chain import Chain
from consensus.governance.state import unknown_rules
from consensus.history import HistoryRecord
from consensus.tickets import Anchor
from crdt import batch
from crdt.ops import Author
from crdt.owner_log import Limits
from crdt.replica import ReceiptStatus, Replica
from crdt.snapshot import load_snapshot
from mesh.protocol.config import MeshConfig
from mesh.protocol.core.context import Context, Identity, WallReading
from mesh.protocol.core.notices import DialsDue, PingsDue
from mesh.protocol.core.timers import Timers
from mesh.protocol.core.verifier import MemoVerifier
from mesh.protocol.effects import RecordKind
from mesh.protocol.governance.replica_driver import ReplicaDriver
from mesh.protocol.governance.voting import Secrets
from mesh.protocol.messages import BlockRecord, HeldRow
from mesh.protocol.node.application import MakeApplication
from mesh.protocol.node.compaction import CHAIN_FILE, CHECKPOINT_FILE, Compaction
from mesh.protocol.node.node import Node
from mesh.protocol.node.services import make_services
from mesh.protocol.peers.dialer import BOOK_FILE, Dialer
from mesh.protocol.peers.links import Links
from mesh.protocol.peers.scores import Scores
from mesh.protocol.replication.own_log_check import FORGOTTEN_FILE, DiskReport, load_doubt
from mesh.protocol.shared_log.service import SharedLog
from mesh.protocol.shared_log.storage import LogStorage
from wire import cbor, keys
from wire.errors import ConfigError, RemoteError
from wire.rng import Rng
from wire.time import Instant

MAX_SAVED = 1 << 32  # bytes of a stored list of records; quotas and the chain's rules already bound it
_WAITING = (ReceiptStatus.GAP, ReceiptStatus.HELD)


@dataclass(frozen=True, slots=True, kw_only=True)
class Recovered:
    """The data recovered from the store: journal records in order, snapshots by name, and the shutdown status."""

    records: Iterable[tuple[int, bytes]] = ()
    snapshots: Mapping[str, bytes] = field(default_factory=dict)
    clean_mark: bytes | None = None
    cut: bool = False
    torn: bool = False  # the cut part was never durable
    damaged: bool = False


class Opened(Protocol):
    """The result of `mesh.storage.store.Store.open`. The protocol does not import the store."""

    records: list[Any]
    snapshots: dict[str, bytes]
    clean: bool
    clean_body: bytes | None
    torn: bool

    @property
    def doubt(self) -> int: ...
    @property
    def damaged(self) -> bool: ...


def recovered_of(found: Opened) -> Recovered:
    """Convert the result of opening a store to `Recovered`. The daemon and the simulator both use it."""
    return Recovered(
        records=[(record.kind, record.body) for record in found.records],
        snapshots=found.snapshots,
        clean_mark=found.clean_body if found.clean else None,
        cut=bool(found.doubt),
        torn=found.torn,
        damaged=found.damaged,
    )


def assemble_node(
    *,
    config: MeshConfig,
    me: Identity,
    genesis: bytes,
    recovered: Recovered,
    limits: Limits,
    rng: Rng,
    wall_ms: int,
    now: Instant,
    secrets: Secrets,
    application: MakeApplication,
    verify: keys.Verify = keys.verify,
    anchor: Anchor | None = None,
    verified: Chain | None = None,
) -> Node:
    """Build the node for the identity `me` from its stored state. `application` adds services to the core's.

    A caller that starts many nodes on the same blocks may pass an already verified chain as `verified`, so that each
    node does not verify it again.

    Raises:
        RemoteError: the genesis is corrupt, and the node cannot run without it.
        ConfigError: the federation uses a rules version that this release does not support.
    """
    memo = verify if isinstance(verify, MemoVerifier) else MemoVerifier(verify)  # simulated nodes share one
    chain = Chain.from_genesis(genesis, memo, anchor=anchor) if verified is None else verified.copy(memo)
    skipped_blocks = _load_known(chain, config, recovered if verified is None else Recovered())
    me = me.on(chain)
    replica = Replica(chain.federation_id, chain, limits, memo)
    timers = Timers()
    context = Context(
        config=config,
        me=me,
        federation=chain.federation_id,
        chain=chain,
        replica=replica,
        timers=timers,
        links=Links(config, timers.alarm(PingsDue())),
        dialer=Dialer(config, me.peer, rng.split("dialer"), timers.alarm(DialsDue())),
        scores=Scores(),
        verify=memo,
        wall=WallReading(wall_ms, now),
        rng=rng.split("node"),
        started=now,
    )
    skipped_state, beyond = load_logs(replica, recovered)
    skipped = skipped_blocks + skipped_state
    context.counters["disk_records_skipped"] = skipped
    if BOOK_FILE in recovered.snapshots:
        context.dialer.load(recovered.snapshots[BOOK_FILE])
    rules = SafetyRules(me.queen_key, context.federation, me.swarm)
    votes, lost = _saved(recovered, ReplicaDriver.name)
    votes += [body for kind, body in recovered.records if kind == RecordKind.VOTE]
    skipped += lost + rules.restore(votes, chain.epoch, chain.height)
    replicated = consensus_replica.Replica(chain, me.swarm, rules, config.replica, memo)
    disk = _disk_report(recovered, skipped, own_batches(beyond, me.author))
    node = Node(context, make_services(context, disk, replicated, secrets, application))
    context.counters["disk_records_skipped"] += _restore_services(node, recovered)
    # On a damaged disk, do not compact yet: a restart must see the damage until members have confirmed the log.
    if not disk.damaged:
        node.services.find(Compaction).count_earlier(recovered.records)
    return node


def _restore_services(node: Node, recovered: Recovered) -> int:
    """Restore the services from their snapshots, then from the journal. Return the number of bad records."""
    records: list[Any] = []
    skipped = 0
    node.services.find(SharedLog).load_files(recovered.snapshots)
    for service in node.services:
        rows, lost = _saved(recovered, service.name)
        records += [(service.only_kind, body) for body in rows] if service.only_kind else rows
        skipped += lost
    # The other kinds are already loaded.
    records += [(kind, body) for kind, body in recovered.records if kind > RecordKind.VOTE]
    for record in records:
        try:
            kind, body = record
            node.services.restore(RecordKind(kind), body)
        except (RemoteError, ValueError, TypeError):
            skipped += 1
    return skipped


def _load_known(chain: Chain, config: MeshConfig, recovered: Recovered) -> int:
    """Load the stored blocks into `chain`, and return how many were invalid.

    Raises ConfigError, before anything is written, if this release does not support the chain's rules version.
    """
    chain.checkpoints.spacing = config.checkpoint_every
    skipped, decided = load_chain(chain, recovered), chain.standing.protocol_version
    if rule := unknown_rules(decided, config.rules):
        raise ConfigError("protocol_version", decided, rule)
    return skipped


def _saved(recovered: Recovered, name: str) -> tuple[list[Any], int]:
    """Return the rows of the snapshot `name`, and a count of errors: 1 if it cannot be read, else 0."""
    try:
        saved = cbor.decode(recovered.snapshots.get(name, b"\x80"), MAX_SAVED, MAX_SAVED)
    except RemoteError:
        return [], 1
    return saved if isinstance(saved, list) else [], 0


def stored_records(recovered: Recovered, services: Iterable[str]) -> list[tuple[int, bytes]]:
    """Return the records in the snapshots of `services`, followed by all those of the journal."""
    return [*(tuple(row) for name in services for row in _saved(recovered, name)[0]), *recovered.records]


def load_shared_log(recovered: Recovered) -> LogStorage:
    """Return the stored log of shared tasks, up to its first invalid record."""
    log, (records, _) = LogStorage(), _saved(recovered, SharedLog.name)
    for body in [*records, *(body for kind, body in recovered.records if kind == RecordKind.SHARED_LOG)]:
        with suppress(RemoteError, ValueError, TypeError):
            log.restore(body, recovered.snapshots)
    return log


def load_chain(chain: Chain, recovered: Recovered) -> int:
    """Append the stored blocks to `chain`, and return how many were invalid.

    A state sync is applied only if its records lead to a complete chain. The records of an interrupted state sync are
    ignored.
    """
    records, skipped = _saved(recovered, CHAIN_FILE)
    records += [body for kind, body in recovered.records if kind == RecordKind.BLOCK]
    ahead = chain
    for body in records[_resumed(chain, recovered.snapshots.get(CHECKPOINT_FILE), records) :]:
        try:
            record = cbor.decode_as(body, BlockRecord)
            if record.state is not None and ahead is chain:
                ahead = chain.copy()
            ahead.append(record.block, record.certificate, record.state)
        except RemoteError:
            skipped += 1
        if ahead is not chain and ahead.whole:
            chain.adopt(ahead)
            ahead = chain
    return skipped


def _resumed(chain: Chain, saved: bytes | None, bodies: Sequence[bytes]) -> int:
    """Restore `chain` from the saved checkpoint, and return how many stored blocks do not need to be replayed."""
    if saved is None or chain.height > 0:
        return 0
    try:
        found = checkpoint.decode(saved)
        return chain.resume(found, [_record(body) for body in bodies[: found.position + 1]])
    except RemoteError:
        return 0  # the checkpoint does not match these blocks, so replay all of them


def _record(body: bytes) -> HistoryRecord:
    read = cbor.decode_as(body, BlockRecord)
    return HistoryRecord(read.block, read.certificate, read.state)


def load_logs(replica: Replica, recovered: Recovered) -> tuple[int, list[bytes]]:
    """Load the owner log snapshots, then replay the journal's batches and fork proofs.

    Return the number of invalid records, and the batches that could not be applied.

    A batch cannot be applied if the batch before it is missing, or if a corrupt block has left the batch's author
    unknown. Such batches are retried once after the replay, because the missing batch may have been fetched again and
    appended later in the journal.
    """
    skipped = 0
    for name, blob in sorted(recovered.snapshots.items()):
        if name.startswith("owner-"):
            try:
                load_snapshot(replica, blob)
            except RemoteError:
                skipped += 1
    replica.dirty.clear()
    beyond: list[bytes] = []
    for kind, body in recovered.records:
        try:
            if kind == RecordKind.BATCH and replica.receive(body).status in _WAITING:
                beyond.append(body)
            elif kind == RecordKind.FORK:
                replica.receive_fork(body)
        except RemoteError:
            skipped += 1
    return skipped, [body for body in beyond if replica.receive(body).status in _WAITING]


def own_batches(raws: Iterable[bytes], author: Author) -> dict[int, bytes]:
    parsed = [(batch.parse(raw).signed, raw) for raw in raws]
    return {signed.header.seq: raw for signed, raw in parsed if signed.author == author}


def _disk_report(recovered: Recovered, skipped: int, beyond: Mapping[int, bytes]) -> DiskReport:
    mark: HeldRow | None = None
    if recovered.clean_mark:
        try:
            mark = cbor.decode_as(recovered.clean_mark, HeldRow)
        except RemoteError:
            skipped += 1
    clean = recovered.clean_mark is not None and (mark is not None or not recovered.clean_mark)
    return DiskReport(
        clean_head=mark,
        clean=clean,
        cut=recovered.cut,
        torn=recovered.torn,
        damaged=recovered.damaged or skipped > 0 or bool(beyond),
        doubt=load_doubt(recovered.snapshots.get(FORGOTTEN_FILE)),
        beyond=beyond,
    )
