"""Moves a swarm to another federation, along with its keys, pools, tasks and conversations.

The swarm only leaves the old federation once the new one has admitted it, or the new genesis is signed.
`save_pending_switch` then saves a pending join that identifies the federation to leave. `finish_switch`, which runs
at each start, removes that federation from the home. The node then joins as usual. Every step is safe to repeat after
a crash.

A machine that follows its fleet to a recovered federation (`save_pending_follow`) leaves first, because its old
federation has no quorum. It then asks to be admitted for as long as necessary, like a new machine of the fleet.

Switching does not involve the other members or change the old federation's chain, so it does not require a quorum.
"""

from __future__ import annotations

import json
import shutil
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path

from bootstrap.home.home import Home
from bootstrap.home.keyfiles import has_key, new_key, queen, queen_terms, write_key
from bootstrap.home.stored import limits_of
from bootstrap.identity.certificates import JOINING, Claims, certificate_of, root_of
from bootstrap.identity.founding import genesis_of
from bootstrap.identity.identity import intent_fields, load_member
from bootstrap.identity.recovery_report import write_report
from bootstrap.identity.shared_tasks import import_shared_tasks, save_shared_tasks
from consensus.certificates import peek_cert, year_from
from consensus.chain import Chain
from consensus.genesis import Genesis, parse_genesis
from consensus.tickets import Ticket
from crdt.replica import Replica
from lending.storage.shared_archive import SharedArchive
from mesh.protocol.effects import RecordKind
from mesh.protocol.members.fleet.admitting import with_suffix
from mesh.protocol.members.fleet.notices import Follow
from mesh.protocol.members.intent import JoinIntent
from mesh.protocol.node.assembly import load_chain, load_logs, recovered_of
from mesh.protocol.node.leftovers import (
    entries_of,
    entry_records,
    is_federation_file,
    is_federation_record,
    member_records,
    shared_records,
)
from mesh.protocol.replication.shared import apply_write_limits, memory_usage
from mesh.storage.files import POSIX, disk_errors, replace_file
from mesh.storage.store import Record, Recovered, Store
from wire import cbor
from wire.errors import ConfigError, Rejected
from wire.ids import FederationId, SwarmId, swarm_id_of
from wire.keys import SigningKey
from zenmesh.results import MemoryUsage, SharedSalvage

# Fields of the pending join.
_LEAVES = "leaves"  # the federation to leave, provided that this swarm is still its only member
_ABANDONS = "abandons"  # the federation to leave unconditionally; the swarm keeps its own entries
_GENESIS, _CERTIFICATE = "genesis", "certificate"
_IMPORTS = "imports"  # present if the new federation starts with the shared entries of the old one
_SALVAGE = "salvage"  # the result of copying the surviving voters' shared tasks, as JSON
_FOLLOWS = "follows"  # the recovered federation to join with the fleet's secret
_NEXT, _FORMER = "state.next", "state.former"


@dataclass(frozen=True, slots=True, kw_only=True)
class MembershipStatus:
    """A swarm's membership status in the federation that it is about to leave."""

    genesis: Genesis
    others: Sequence[str]  # the names of the other members
    is_member: bool
    has_backups: bool
    term: int
    memory_usage: MemoryUsage | None = None  # None if the node is still joining
    abandons: bool = False  # the owner wants to leave even if there are other members
    salvage: SharedSalvage | None = None  # None unless a running node has copied the other voters' shared tasks

    @property
    def is_alone(self) -> bool:
        return self.is_member and not self.others and not self.has_backups and not self.abandons

    def require_no_dependents(self) -> None:
        """Raise Rejected if other members or backups still depend on this node."""
        belongs = f"this home already belongs to the federation {self.genesis.name!r}"
        if self.is_member and self.others:
            raise Rejected(
                f"{belongs}, with {', '.join(self.others)}. Run `zenmesh leave` first, or specify a new --home. If"
                " the quorum is permanently lost, pass --abandon to `zenmesh join` or `zenmesh federation create`"
            )
        if self.is_member and self.has_backups:
            remedy = "remove each backup with `zenmesh backup rm`, or add --abandon"
            raise Rejected(f"{belongs}, and its backups cannot switch federations: {remedy}")


def read_membership_status(home: Home, genesis: Genesis, *, abandon: bool = False) -> MembershipStatus:
    """Read the swarm's membership status from the stored chain. The caller must hold the home's lock.

    If the store is damaged, the list of members may be incomplete. In that case this raises Rejected, unless
    `abandon` is set.
    """
    chain, found, me = Chain(genesis), _stored(home), load_member(home, genesis.raw).identity
    if (load_chain(chain, recovered_of(found)) or found.damaged) and not abandon:
        raise Rejected(f"{home.state} is damaged, so the list of members may be incomplete: run `zenmesh doctor`")
    known = chain.state.membership.everyone.get(me.swarm)  # None until the node has fetched its own admission
    return MembershipStatus(
        genesis=genesis,
        others=[member.name for member in chain.members() if member.swarm != me.swarm],
        is_member=known is None or chain.member(me.swarm) is not None,
        has_backups=bool(known and known.backups),
        term=max(me.term, known.term if known else 0),
        memory_usage=memory_usage(_load_replica(chain, found)) if abandon else None,
    )


def root_for_switch(home: Home, leaving: MembershipStatus, file: Path | None) -> SigningKey:
    """Return the swarm's root key. Raises ConfigError if it is missing or belongs to another swarm."""
    root, me = root_of(home, file), load_member(home, leaving.genesis.raw).identity
    if swarm_id_of(root.public) != me.swarm:
        raise ConfigError(str(file or home.keys), "another swarm's key", f"provide the root key of {me.name!r}")
    return root


def next_certificate(
    home: Home, leaving: MembershipStatus, root: SigningKey, federation: FederationId | None, ends_ms: int
) -> bytes:
    """Sign and return a certificate for the federation that this swarm is switching to.

    The certificate is not saved, because the current one remains in use until the switch.

    If the old federation has other members, the certificate is for a new term with a new queen key. The switch
    deletes the swarm's record of its past votes. If the swarm kept its old key, it could later sign a vote that
    conflicts with one of those votes.
    """
    return _certify(home, leaving.term + (not leaving.is_alone), root, federation, ends_ms)


def _certify(home: Home, least_term: int, root: SigningKey, federation: FederationId | None, ends_ms: int) -> bytes:
    term = max([*queen_terms(home.keys), least_term])
    if not has_key(home.keys, queen(term)):
        write_key(home.keys, queen(term), new_key())
    claims, genesis = Claims.of(home.config()), home.genesis()
    me = None if genesis is None else load_member(home, genesis).identity
    if me is not None and me.name == with_suffix(claims.name, me.peer):  # the plain name belongs to another machine
        claims = replace(claims, name=me.name)
    return certificate_of(home, federation, root, term, claims, ends_ms)


def save_pending_switch(home: Home, leaving: MembershipStatus, to: Ticket | Genesis, certificate: bytes) -> None:
    """Record in the home that the swarm is switching federations. This is safe while the node is running.

    `to` is either a ticket for an existing federation, or the genesis of a new one.
    """
    fields = intent_fields(JoinIntent(ticket=to)) if isinstance(to, Ticket) else {_GENESIS: to.raw.hex()}
    if leaving.abandons and isinstance(to, Genesis):
        fields |= {_IMPORTS: "yes", _SALVAGE: json.dumps(leaving.salvage)}
    kind = _ABANDONS if carries_entries(leaving, to) else _LEAVES
    home.write_pending_join(fields | {kind: leaving.genesis.federation_id.hex(), _CERTIFICATE: certificate.hex()})


def save_pending_follow(home: Home, chain: Chain, order: Follow, wall_ms: int) -> None:
    """Record in the home that this machine is abandoning the federation of `chain` for a recovered federation.

    Raises ConfigError if the root key is not in the home.
    """
    me, root = load_member(home, chain.genesis.raw).identity, root_of(home, rule=JOINING)
    known = chain.state.membership.everyone.get(me.swarm)
    certificate = _certify(
        home, max(me.term, known.term if known else 0) + 1, root, FederationId(order.federation), year_from(wall_ms)
    )
    fields = {_FOLLOWS: order.federation.hex(), "peer": order.address}
    home.write_pending_join(fields | {_ABANDONS: chain.federation_id.hex(), _CERTIFICATE: certificate.hex()})


def pending_follow(home: Home) -> tuple[Follow, str] | None:
    """Return the recovered federation that this machine is joining and the swarm name to request, or None."""
    pending = home.pending_join() or {}
    if _FOLLOWS not in pending:
        return None
    name = peek_cert(bytes.fromhex(pending[_CERTIFICATE])).name
    return Follow(bytes.fromhex(pending[_FOLLOWS]), pending["peer"]), name


def carries_entries(leaving: MembershipStatus, to: Ticket | Genesis) -> bool:
    """Return True if the swarm's shared memory entries should be copied to the new federation.

    The entries are normally copied. The exception is a swarm that was alone in its old federation and is joining an
    existing federation, because its entries were never meant to be read by other swarms.
    """
    return not leaving.is_alone or isinstance(to, Genesis)


def federation_to_leave(home: Home) -> Genesis | None:
    """Return the genesis of the federation that this home is switching away from, or None if no switch is pending."""
    pending = home.pending_join() or {}
    leaves = pending.get(_LEAVES) or pending.get(_ABANDONS)
    genesis = genesis_of(home) if leaves else None
    return genesis if genesis is not None and genesis.federation_id.hex() == leaves else None


def is_recovery_pending(home: Home) -> bool:
    return _IMPORTS in (home.pending_join() or {})


def memory_file(home: Home, genesis: Genesis) -> Path:
    """Return the path of the file that preserves the shared memory of a federation that this home has left."""
    return home.path / f"memory-{genesis.name}-{genesis.federation_id.hex()[:8]}.json"


def shared_tasks_directory(home: Home, genesis: Genesis) -> Path:
    """Return the directory that preserves the shared tasks of a federation that this home has left."""
    return home.path / f"shared-tasks-{genesis.name}-{genesis.federation_id.hex()[:8]}"


def finish_switch(home: Home) -> None:
    """Complete a pending federation switch, if any, by removing the old federation's data from the home.

    The caller must hold the home's lock.

    Raises:
        Rejected: the swarm is no longer the only member. It stays in its federation, and the pending join is dropped.
        StoreError: a disk operation failed.
    """
    following, former = home.path / _NEXT, home.path / _FORMER
    genesis, pending = federation_to_leave(home), home.pending_join() or {}
    with disk_errors(home.path):
        if genesis is not None:
            if not former.exists():
                _prepare(home, genesis, following, pending)
                _rename(home.state, former)
            if following.exists():
                shutil.rmtree(home.state, ignore_errors=True)  # another command may have made an empty one
                _rename(following, home.state)
            _replace_identity(home, pending)
        if _GENESIS in pending:
            home.clear_pending_join()
        if former.exists():
            shutil.rmtree(former)
            POSIX.sync_directory(home.path)


def _replace_identity(home: Home, pending: Mapping[str, str]) -> None:
    """Replace the home's identity files with those of the new federation.

    The genesis is replaced last, because the presence of the old genesis marks the switch as unfinished.
    """
    for file in (home.certificate_file, home.anchor_file, home.backup_file):
        file.unlink(missing_ok=True)
    POSIX.sync_directory(home.path)
    if _GENESIS in pending:  # it holds the founder's certificate
        home.write_genesis(bytes.fromhex(pending[_GENESIS]))
        return
    if _CERTIFICATE in pending:
        home.write_certificate(bytes.fromhex(pending[_CERTIFICATE]))
    home.genesis_file.unlink()
    POSIX.sync_directory(home.path)


def _prepare(home: Home, genesis: Genesis, directory: Path, pending: Mapping[str, str]) -> None:
    """Build the new federation's store in `directory`, by copying the records that are not tied to the old
    federation.

    The old federation's shared memory is exported to a JSON file in the home. Its shared tasks are saved too, unless
    the new federation is known to have them.
    """
    shutil.rmtree(directory, ignore_errors=True)
    abandon = _ABANDONS in pending
    try:
        if not abandon:
            read_membership_status(home, genesis).require_no_dependents()
    except Rejected:
        home.clear_pending_join()
        raise
    chain, found, identity = Chain(genesis), _stored(home), load_member(home, genesis.raw).identity
    me = identity.swarm
    load_chain(chain, recovered_of(found))
    replica = _load_replica(chain, found)
    entries = entries_of(replica, me)
    if any(entries.values()):
        replace_file(memory_file(home, genesis), [json.dumps(entries, indent=1).encode()])
    kept = [record for record in found.records if not is_federation_record(record.kind)]
    added = [*member_records(chain), *(entry_records(replica, me) if abandon else ())]
    if _IMPORTS in pending:
        new = parse_genesis(bytes.fromhex(pending[_GENESIS]))
        salvage = json.loads(pending.get(_SALVAGE, "null")) or _own_copy_only(chain, identity.name, me)
        with closing(SharedArchive.open(home.shared_archive)) as archive:
            log, tasks = import_shared_tasks(
                archive, recovered_of(found), identity.peer, chain.federation_id, new.federation_id, salvage
            )
        added += [*shared_records(replica), *log]
        write_report(home, new, chain, replica, me, tasks)
    elif _FOLLOWS not in pending:
        save_shared_tasks(home, recovered_of(found), chain.federation_id, shared_tasks_directory(home, genesis))
    added.append((RecordKind.FLEET_RESTORED, cbor.encode(False)))  # an imported log has its own mark
    store, _ = Store.open(directory)
    try:
        store.compact({name: data for name, data in found.snapshots.items() if not is_federation_file(name)})
        store.append([*kept, *(Record(kind, body) for kind, body in added)])
    finally:
        store.close(None)


def _own_copy_only(chain: Chain, name: str, me: SwarmId) -> SharedSalvage:
    others = sorted(member.name for member in chain.members() if member.certified_weight and member.swarm != me)
    return SharedSalvage(done=True, complete=False, read=[name], missing=others)


def _load_replica(chain: Chain, found: Recovered) -> Replica:
    replica = Replica(chain.federation_id, chain, limits_of(chain.genesis))
    load_logs(replica, recovered_of(found))
    apply_write_limits(chain, replica)
    return replica


def _stored(home: Home) -> Recovered:
    store, found = Store.open(home.state, expected=True)
    store.close(found.clean_body if found.clean else None)
    return found


def _rename(source: Path, target: Path) -> None:
    POSIX.rename(source, target)
    POSIX.sync_directory(target.parent)
