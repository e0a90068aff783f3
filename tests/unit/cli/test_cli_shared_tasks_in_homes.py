"""Commands on a stopped voter's home report its shared tasks truthfully, and save those that they leave behind."""

from __future__ import annotations

import json
from contextlib import closing
from copy import copy
from pathlib import Path

import pytest

from bootstrap.home.home import Home
from bootstrap.identity.shared_tasks import import_shared_tasks
from lending.protocol.effects.archive_io import Search
from lending.storage.shared_archive import SharedArchive
from mesh.storage.store import Record, Store
from tests.support.commands import Machine, machine
from tests.support.shared_fleet import shared_fleet
from wire.time import SECOND

KEYS = "order-a", "order-b"


@pytest.fixture
def voter(tmp_path: Path) -> Machine:
    """A home with the log and archive of a simulated voter, which has two finished tasks."""
    fleet, voter = shared_fleet(), machine(tmp_path, "alpha")
    for key in KEYS:
        fleet.wait(fleet.submit(key=key))
    fleet.sim.world.run(15 * SECOND)
    fleet.sim.world.stop(host := fleet.sim[fleet.one])
    federation = bytes.fromhex(voter.json("federation", "create", "--name", "first")["federation_id"])
    archive, salvage = copy(host.shared_archive), {"done": True, "complete": True, "read": [], "missing": []}
    records, _ = import_shared_tasks(archive, host._stored(), host.peer, fleet.sim.federation, federation, salvage)
    voter.home.shared_archive.write_bytes(archive.image())
    store, _ = Store.open(voter.home.state)
    store.append([Record(kind, body) for kind, body in records])
    store.close(None)
    return voter


@pytest.mark.parametrize("is_damaged", [False, True])
def test_export_and_restore_report_a_damaged_archive(voter: Machine, tmp_path: Path, is_damaged: bool) -> None:
    if is_damaged:
        file = voter.home.shared_archive
        file.write_bytes(file.read_bytes().replace(b"order-a", b"order-q", 1))
    expected = "The finished ones are missing or damaged" if is_damaged else "0 open and 2 finished shared tasks"
    assert expected in voter("home", "export", str(tmp_path / "home.tar")).out
    assert expected in Machine(Home(tmp_path / "restored"))("home", "restore", str(tmp_path / "home.tar")).out


def test_a_switch_saves_the_shared_tasks_that_it_leaves_behind(voter: Machine) -> None:
    ran = voter("federation", "create", "--switch", "--name", "second")
    (saved,) = voter.home.path.glob("shared-tasks-first-*")
    assert str(saved) in ran.out
    listed = json.loads((saved / "tasks.json").read_text())
    assert [(task["key"], task["state"]) for task in listed] == [("order-b", "DONE"), ("order-a", "DONE")]
    with closing(SharedArchive(saved / "shared.db")) as archive:
        assert len(archive.heads(Search(), 9)) == 2
