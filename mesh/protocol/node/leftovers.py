"""Identifies the stored data that is specific to one federation.

When a swarm switches federations, this data is removed and everything else is kept.
"""

from __future__ import annotations

from collections.abc import Iterator

from consensus.chain import Chain
from crdt.replica import Replica
from crdt.shared import COUNTS, SETS, VALUES, Kind
from mesh.protocol.discovery.relays import Relays
from mesh.protocol.effects import RecordKind
from mesh.protocol.failover.detector import Detector
from mesh.protocol.governance.replica_driver import ReplicaDriver
from mesh.protocol.governance.voting import Voting
from mesh.protocol.members.absences import Absences
from mesh.protocol.members.earlier_members import EarlierMember
from mesh.protocol.members.fleet.meetings import FleetMeetings
from mesh.protocol.members.fleet.votes import FleetVotes
from mesh.protocol.members.former_members import FormerMembers
from mesh.protocol.members.tickets import Tickets
from mesh.protocol.node.compaction import CHAIN_FILE, CHECKPOINT_FILE
from mesh.protocol.peers.dialer import BOOK_FILE
from mesh.protocol.replication.carried_entries import CarriedEntry
from mesh.protocol.replication.memory import COLLECTION, parse_json_or_none
from mesh.protocol.replication.own_log_check import FORGOTTEN_FILE
from mesh.protocol.replication.shared import MAX_SHOWN
from mesh.protocol.shared_log.packs import PACK_PREFIX
from mesh.protocol.shared_log.service import SharedLog
from wire import cbor
from wire.ids import SwarmId

_RECORDS = frozenset(
    (
        RecordKind.BATCH,
        RecordKind.BLOCK,
        RecordKind.FORK,
        RecordKind.SIGNED_HEAD,
        RecordKind.VOTE,
        RecordKind.BALLOT,
        RecordKind.INCARNATION,
        RecordKind.RELAYS,
        RecordKind.DEPARTED,
        RecordKind.ABSENCE,
        RecordKind.TICKET,
        RecordKind.FOUNDER,
        RecordKind.MOST_VOTERS,
        RecordKind.SHARED_LOG,
        RecordKind.IMPORTED_LOG,
    )
)
_SERVICES = (
    ReplicaDriver,
    Voting,
    Detector,
    Relays,
    FormerMembers,
    Absences,
    Tickets,
    FleetVotes,
    FleetMeetings,
    SharedLog,
)
_FILES = frozenset((CHAIN_FILE, CHECKPOINT_FILE, BOOK_FILE, FORGOTTEN_FILE, *(one.name for one in _SERVICES)))


def is_federation_record(kind: int) -> bool:
    return kind in _RECORDS


def is_federation_file(name: str) -> bool:
    return name in _FILES or name.startswith(("owner-", PACK_PREFIX))


def member_records(chain: Chain) -> Iterator[tuple[RecordKind, bytes]]:
    """Yield records of this federation's members, so that the node remembers them after switching federations."""
    for swarm, member in sorted(chain.state.membership.everyone.items()):
        peer = member.peer if chain.member(swarm) else None
        yield RecordKind.EARLIER_MEMBER, cbor.encode_struct(EarlierMember(swarm, member.name, peer))


def entry_records(replica: Replica, swarm: SwarmId) -> Iterator[tuple[RecordKind, bytes]]:
    """Yield records of the swarm's own memory entries, for migration to its next federation."""
    for key, entry in replica.items(swarm, COLLECTION):
        yield RecordKind.CARRIED_ENTRY, cbor.encode_struct(CarriedEntry(key, entry.value))


def shared_records(replica: Replica) -> Iterator[tuple[RecordKind, bytes]]:
    """Yield records of the shared values, sets and counters, for import into a recovered federation."""
    shared = replica.shared
    for key, kind in shared.keys():  # noqa: SIM118
        if kind is Kind.SET:
            entries = [CarriedEntry(key, b"", SETS, element) for element in shared.elements(key)]
        elif kind is Kind.COUNT:
            total = max(-MAX_SHOWN, min(MAX_SHOWN, shared.count(key)))
            entries = [CarriedEntry(key, shared.count_ids(key), COUNTS, total=total)]
        else:
            entries = [CarriedEntry(key, shared.value(key), VALUES)]
        for entry in entries:
            yield RecordKind.CARRIED_ENTRY, cbor.encode_struct(entry)


def entries_of(replica: Replica, swarm: SwarmId) -> dict[str, dict[str, object]]:
    """Return the shared memory as JSON values.

    The keys are "own" for this swarm's entries, "shared" for the shared entries, and a swarm ID for each other
    swarm's entries.
    """
    shared = replica.shared

    def shared_value(key: str, kind: Kind) -> object:
        if kind is Kind.SET:
            return [parse_json_or_none(element) for element in shared.elements(key)]
        return shared.count(key) if kind is Kind.COUNT else parse_json_or_none(shared.value(key) or b"")

    def owned_by(owner: SwarmId) -> dict[str, object]:
        return {key: parse_json_or_none(entry.value) for key, entry in replica.items(owner, COLLECTION)}

    return {
        **{other.hex(): entries for other in replica.swarms() if other != swarm and (entries := owned_by(other))},
        "own": owned_by(swarm),
        "shared": {key: shared_value(key, kind) for key, kind in shared.keys()},  # noqa: SIM118
    }
