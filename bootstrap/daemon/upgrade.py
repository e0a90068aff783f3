"""The step at startup that converts the files of earlier releases. `lending/protocol/upgrade.py` converts records.

The home keeps its format, so that 0.11 can still open it. A conversion that a crash interrupts is repeated.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from bootstrap.daemon.pools_file import with_declared
from bootstrap.home.config import Config
from bootstrap.home.home import Home
from bootstrap.home.kept_borrowers import Kept, is_upgraded, kept_notes, with_kept, write_kept
from consensus.chain import Chain
from lending.protocol.borrower.leases.trust import UPGRADE_SNAPSHOT, TrustedLenders
from lending.protocol.upgrade import PastBorrowers
from lending.workspaces.workspace import CURRENT
from mesh.protocol.core.fleet_borrower import FLEET_NAME, FLEET_SWARM
from mesh.protocol.core.names import unique_name
from mesh.protocol.node.assembly import Recovered, load_chain, stored_records
from mesh.runtime.reporting import LOGGER
from mesh.storage.store import Store
from wire.errors import ZenmeshError
from wire.ids import SwarmId
from zenmesh import files


def upgrade_files(home: Home) -> None:
    """Convert the home's files. The caller must hold its lock, because an older node would still be using them."""
    private = home.agents / ".private"
    with suppress(OSError, ZenmeshError):
        files.remove(private / "packages")  # the copies that 0.8 made
    for link in [*private.glob("agents/*/attempt"), *private.glob("agents/*/attempt-*")]:
        with suppress(OSError):  # the attempt then starts from scratch
            _replace_attempt_link(link)


def keep_past_lenders(home: Home, store: Store, snapshots: dict[str, bytes]) -> None:
    """At the first start after 0.11, make the node trust its past lenders. Call it before `keep_past_borrowers`.

    Either `pools.kept` or the snapshot proves that the home was upgraded, so losing one of them repeats nothing.
    Raises StoreError.
    """
    if not is_upgraded(home.path) and TrustedLenders.name not in snapshots:
        store.save_file(TrustedLenders.name, UPGRADE_SNAPSHOT)
        snapshots[TrustedLenders.name] = UPGRADE_SNAPSHOT


def keep_past_borrowers(home: Home, config: Config, recovered: Recovered) -> None:
    """At the first start after 0.11, record the access that each pool keeps. Raises ConfigError or StoreError."""
    if is_upgraded(home.path):
        return
    if recovered.snapshots.get(TrustedLenders.name, UPGRADE_SNAPSHOT) != UPGRADE_SNAPSHOT:
        LOGGER.warning("pools.kept is missing, so past borrowers lost access: use `zenmesh lend TYPE --add SWARM`")
        write_kept(home.path, {})
        return
    names: dict[SwarmId, str] = {}
    if (genesis := home.genesis()) is not None:
        load_chain(chain := Chain.from_genesis(genesis, anchor=home.anchor()), recovered)
        others = (member.swarm for member in chain.members() if member.name != config.swarm)
        names = {swarm: unique_name(chain, swarm) for swarm in others}
    if not (config.secret_file or config.blocked):  # a block excludes `@fleet` only from pools that do not name it
        names[FLEET_SWARM] = FLEET_NAME
    past, kept = PastBorrowers(stored_records(recovered, PastBorrowers.SNAPSHOTS)), {}
    for pool in with_declared(config).agents:
        borrowers = tuple(sorted(names[swarm] for swarm in past.of(pool) & names.keys()))
        borrowers = borrowers if pool.has_default_borrowers else ()
        kept[pool.type] = Kept(borrowers, (borrowers or pool.lend_to) if pool.lacks_hosting else ())
    write_kept(home.path, kept)
    for pool in with_declared(config).agents:
        if pool.has_default_borrowers:
            LOGGER.warning(
                "%s is no longer lent to every member: to add a borrower, use `zenmesh lend --add`", pool.type
            )
        for note in kept_notes(with_kept(home.path, pool)):
            LOGGER.warning("%s: %s", pool.type, note)


def _replace_attempt_link(link: Path) -> None:
    """Before 0.11, a symlink `attempt` or `attempt-AGENT.SUFFIX` named the attempt that owns an agent's files."""
    agent, _, suffix = link.name.removeprefix("attempt").rpartition(".")
    attempt = os.readlink(link)
    with link.with_name(CURRENT + agent).open("w") as file:
        file.write(f"{attempt} {suffix}\n")
        file.flush()
        os.fsync(file.fileno())
    link.unlink()
