"""Takes a swarm that is alone in its federation into another one, with its keys, pools, tasks and conversations.

The old federation ends only after the new one has admitted the swarm. `keep_switch` then saves the ticket as a
pending join that names the federation to leave. `finish_switch` removes that federation from the home, and runs at
each start. The node then joins as any other does. Every step can be repeated after a kill.
"""

from __future__ import annotations

import json
import shutil
from collections.abc import Sequence
from pathlib import Path

from bootstrap.home.home import Home
from bootstrap.home.stored import limits_of
from bootstrap.identity.founding import genesis_of
from bootstrap.identity.identity import intent_fields, load_member
from consensus.chain import Chain
from consensus.genesis import Genesis
from consensus.tickets import Ticket
from crdt.replica import Replica
from mesh.protocol.core.names import swarm_named
from mesh.protocol.members.intent import JoinIntent
from mesh.protocol.node.assembly import load_chain, load_logs, recovered_of
from mesh.protocol.node.leftovers import entries_of, is_federation_file, is_federation_record
from mesh.storage.files import POSIX, disk_errors, replace_file
from mesh.storage.store import Recovered, Store
from wire.errors import Rejected

_LEAVES = "leaves"  # a field of the pending join
_NEXT, _FORMER = "state.next", "state.former"


def refuse_company(federation: str, others: Sequence[str], has_backups: bool) -> None:
    """Raise Rejected unless the swarm is alone in its federation, with one node."""
    belongs = f"this home belongs to the federation {federation!r} already"
    if others:
        raise Rejected(
            f"{belongs}, with {', '.join(others)}. Only a swarm that is alone can join another: let them join yours,"
            " or name a new home with --home or $ZENMESH_HOME"
        )
    if has_backups:
        raise Rejected(f"{belongs}, and its backups cannot follow it: run `zenmesh backup remove` for each")


def check_alone(home: Home, genesis: Genesis) -> None:
    """Raise Rejected unless the stored chain shows this swarm alone. The caller holds the home's lock."""
    _chain_alone(home, genesis, _stored(home))


def keep_switch(home: Home, genesis: Genesis, ticket: Ticket) -> None:
    """Note that the ticket's federation has admitted this swarm, so that it leaves `genesis`. Its node may run."""
    home.write_pending_join(intent_fields(JoinIntent(ticket=ticket)) | {_LEAVES: genesis.federation_id.hex()})


def federation_to_leave(home: Home) -> Genesis | None:
    """Return the home's federation if a switch away from it is not finished."""
    leaves = (home.pending_join() or {}).get(_LEAVES)
    genesis = genesis_of(home) if leaves else None
    return genesis if genesis is not None and genesis.federation_id.hex() == leaves else None


def memory_file(home: Home, genesis: Genesis) -> Path:
    """Return the file that keeps the entries of a federation that this home has left."""
    return home.path / f"memory-{genesis.name}-{genesis.federation_id.hex()[:8]}.json"


def finish_switch(home: Home) -> None:
    """Remove the federation that a pending join leaves, if there is one. The caller holds the home's lock.

    Raises:
        Rejected: the swarm is no longer alone. It stays in its federation, and the pending join is dropped.
        StoreError: the disk refused.
    """
    following, former = home.path / _NEXT, home.path / _FORMER
    genesis = federation_to_leave(home)
    with disk_errors(home.path):
        if genesis is not None:
            if not former.exists():
                _prepare(home, genesis, following)
                _rename(home.state, former)
            if following.exists():
                shutil.rmtree(home.state, ignore_errors=True)  # another command may have made an empty one
                _rename(following, home.state)
            for file in (home.certificate_file, home.anchor_file, home.genesis_file):
                file.unlink(missing_ok=True)
                POSIX.sync_directory(home.path)
        if former.exists():
            shutil.rmtree(former)
            POSIX.sync_directory(home.path)


def _prepare(home: Home, genesis: Genesis, directory: Path) -> None:
    """Save the entries in a file, and write all that does not belong to the federation into a new store."""
    shutil.rmtree(directory, ignore_errors=True)
    found = _stored(home)
    try:
        chain = _chain_alone(home, genesis, found)
    except Rejected:
        home.clear_pending_join()
        raise
    name_former_members_by_id(home, chain)
    replica = Replica(chain.federation_id, chain, limits_of(genesis))
    load_logs(replica, recovered_of(found))
    entries = entries_of(replica, chain.members()[0].swarm)
    if any(entries.values()):
        replace_file(memory_file(home, genesis), [json.dumps(entries, indent=1).encode()])
    store, _ = Store.open(directory)
    try:
        store.compact({name: data for name, data in found.snapshots.items() if not is_federation_file(name)})
        if records := [record for record in found.records if not is_federation_record(record.kind)]:
            store.append(records)
    finally:
        store.close(None)


def name_former_members_by_id(home: Home, chain: Chain) -> None:
    """Change the pools in config.toml, so that no namesake of a former member gets what was meant for it."""
    from bootstrap.home.config_edit import editing  # few nodes need it and its TOML writer

    former = {one.name for one in chain.state.membership.everyone.values()} - {chain.members()[0].name}
    with editing(home.config_file) as file:
        before = file.checked()
        for pool in before.agents:
            table = file.pool(pool.type)
            for field in table.keys() & {"lend_to", "move_to"}:
                table[field] = [swarm_named(chain, name).hex() if name in former else name for name in table[field]]
            file.set_pool(pool.type, table)
        if file.checked() != before:
            file.save()


def _stored(home: Home) -> Recovered:
    store, found = Store.open(home.state, expected=True)
    store.close(found.clean_body if found.clean else None)
    return found


def _chain_alone(home: Home, genesis: Genesis, found: Recovered) -> Chain:
    chain, me = Chain(genesis), load_member(home, genesis.raw).identity.swarm
    if load_chain(chain, recovered_of(found)) or found.damaged:
        raise Rejected(
            f"{home.state} is damaged, so this swarm may have members that it has forgotten: see `zenmesh doctor`"
        )
    others = [member.name for member in chain.members() if member.swarm != me]
    refuse_company(genesis.name, others, any(member.backups for member in chain.members()))
    return chain


def _rename(source: Path, target: Path) -> None:
    POSIX.rename(source, target)
    POSIX.sync_directory(target.parent)
