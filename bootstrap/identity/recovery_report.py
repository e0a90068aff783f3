"""Records what a recovered federation imported from the federation that it replaces, and what it could not.

The report also marks the recovery as done, so that repeating the command does not abandon the new federation.
"""

from __future__ import annotations

from collections import Counter
from contextlib import suppress

import msgspec

from bootstrap.home.home import Home
from bootstrap.identity.shared_tasks import SharedImport
from consensus.chain import Chain
from consensus.genesis import Genesis
from crdt.replica import Replica
from crdt.shared import Kind
from mesh.protocol.replication.memory import COLLECTION
from mesh.storage.files import replace_file
from wire.ids import SwarmId
from wire.time import hlc_wall_ms


class FormerMember(msgspec.Struct, frozen=True, kw_only=True):
    """Another member of the abandoned federation, as far as this home knew it."""

    swarm: str
    own_entries: int
    last_write_ms: int | None


class RecoveryReport(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a recovery. `federation_id` identifies the new federation."""

    federation_id: str
    abandoned: str
    values: int
    sets: int
    counters: int
    decisions: int
    open_proposals: int
    policies: list[str]
    members: list[FormerMember]
    shared_tasks: SharedImport | None = None


def write_report(
    home: Home, new: Genesis, chain: Chain, replica: Replica, me: SwarmId, shared_tasks: SharedImport | None
) -> None:
    """Save the report for the federation `new`. `chain` and `replica` belong to the abandoned federation."""
    kinds = Counter(kind for _, kind in replica.shared.keys())  # noqa: SIM118
    last_writes = {
        author.swarm: hlc_wall_ms(log.head.hlc) for author, log in sorted(replica.logs.items()) if log.head
    }
    members = [
        FormerMember(
            swarm=member.name,
            own_entries=sum(1 for _ in replica.items(member.swarm, COLLECTION)),
            last_write_ms=last_writes.get(member.swarm),
        )
        for member in sorted(chain.members(), key=lambda member: (not member.certified_weight, member.name))
        if member.swarm != me
    ]
    everyone = chain.state.membership.everyone
    report = RecoveryReport(
        federation_id=new.federation_id.hex(),
        abandoned=chain.genesis.name,
        values=kinds[Kind.VALUE],
        sets=kinds[Kind.SET],
        counters=kinds[Kind.COUNT],
        decisions=len(chain.standing.outcomes),
        open_proposals=len(chain.standing.open),
        policies=sorted(everyone[swarm].name if swarm else "*" for swarm in chain.standing.policies),
        members=members,
        shared_tasks=shared_tasks,
    )
    replace_file(home.recovery_file, [msgspec.json.encode(report)])


def read_report(home: Home, genesis: Genesis) -> RecoveryReport | None:
    """Return the report, or None unless this home created the federation `genesis` in a recovery."""
    with suppress(OSError, msgspec.DecodeError):
        report = msgspec.json.decode(home.recovery_file.read_bytes(), type=RecoveryReport)
        if report.federation_id == genesis.federation_id.hex():
            return report
    return None
