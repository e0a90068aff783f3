"""Restores a home from an earlier archive, as `zenmesh home restore` and `zenmesh recover --new-term` do."""

from __future__ import annotations

from copy import copy
from dataclasses import replace

from chaos.scenarios.actions import Restore
from chaos.simulator.disk import SimulatedDisk
from chaos.simulator.host import Host
from chaos.simulator.process import STATE
from chaos.simulator.world import World
from consensus.certificates import YEAR_MS
from mesh.protocol.effects import RecordKind
from mesh.storage.store import Record, Store
from wire import cbor
from wire.keys import SigningKey
from wire.time import MILLISECOND, SECOND


def restore_home(world: World, action: Restore, host: Host) -> None:
    """Stop the node to export its home now, and replace the home with that archive after `after_ms`."""
    world.stop(host)
    files, archive = host.disk.image(), copy(host.archive)
    world.start(host)

    def restore() -> None:
        if world.now >= world.scenario.faults_s * SECOND:
            return
        if host.process is not None:
            world.crashed(host, "its home is restored from an archive")
        host.disk, host.archive, host.robbed = SimulatedDisk.from_files(files, host.disk.rng), archive, True
        store, found = Store.open(STATE, host.disk, expected=True)
        store.append([Record(RecordKind.RESTORED, cbor.encode(True))])
        store.close(found.clean_body if found.clean else None)
        term, ends_ms = host.home.term + 1, host.clocks.wall_ms(world.now) + YEAR_MS
        queen = SigningKey(world.rng.split(f"{host.name}/queen/{term}").bytes(32))
        host.home = replace(host.home, queen=queen, term=term).certify(world.colony.federation, ends_ms)
        world.start(host)

    world.later(action.after_ms * MILLISECOND, restore)
