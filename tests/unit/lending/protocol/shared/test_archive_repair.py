"""A voter whose archive is damaged replaces it with another voter's, and no key ever starts a second task."""

from __future__ import annotations

import pytest

from chaos.faults.archive_damage import Harm, damaged
from lending.protocol.commands.task_commands import TaskRemove, TaskSubmit
from lending.protocol.effects.archive_io import Search
from lending.protocol.shared.archive_repair import CHECK_EVERY
from lending.protocol.shared.messages import ArchiveRequest
from lending.storage.shared_archive import MemorySharedArchive
from mesh.protocol.commands import FailureKind, GetStatus
from tests.support.lenders import Tap, ask
from tests.support.shared_fleet import NAMES, SharedFleet, shared_fleet
from wire.rng import Rng
from wire.time import SECOND
from wire.types import MessageType

KEYS = "order-a", "order-b"


def paid_fleet() -> tuple[SharedFleet, list[str]]:
    fleet = shared_fleet()
    tasks = [fleet.wait(fleet.submit(key=key))["id"] for key in KEYS]
    fleet.sim.world.run_until(
        lambda: all(len(fleet.sim[name].shared_archive.heads(Search(), 9)) == 2 for name in NAMES)
    )
    fleet.sim.world.run(3 * SECOND)
    return fleet, tasks


def hide(fleet: SharedFleet, name: str, key: str) -> None:
    """Flip a bit of `key` in the voter's key index."""
    archive = fleet.sim[name].shared_archive
    (root,) = archive._reader.execute("SELECT rootpage FROM sqlite_master WHERE name = 'by_key'").fetchone()
    image = bytearray(archive.image())
    image[image.index(key.encode(), (root - 1) * 1024) + len(key) - 1] ^= 0x10
    archive.overwrite(bytes(image))


def warnings(fleet: SharedFleet, name: str) -> str:
    return " ".join(ask(fleet.sim, name, GetStatus())["warnings"])


def wait_for_repair(fleet: SharedFleet, *names: str) -> None:
    for name in names:
        archive = fleet.sim[name].shared_archive
        fleet.sim.world.run_until(lambda archive=archive: not archive.damage)
        archive.check()
        assert (archive.damage, len(archive.heads(Search(key=KEYS[0]), 9))) == ("", 1)


def assert_keys_return(fleet: SharedFleet, tasks: list[str]) -> None:
    assert ([fleet.submit(key=key)["id"] for key in KEYS], len(fleet.agents.runs)) == (tasks, 2)


def test_a_leader_that_reads_damage_resigns_before_it_answers_and_is_repaired() -> None:
    fleet, tasks = paid_fleet()
    term = ask(fleet.sim, fleet.other, GetStatus())["shared_tasks"]["term"]
    hide(fleet, fleet.leader, KEYS[0])
    assert_keys_return(fleet, tasks)
    assert ask(fleet.sim, fleet.other, GetStatus())["shared_tasks"]["term"] > term
    wait_for_repair(fleet, fleet.leader)
    assert "has been repaired" in warnings(fleet, fleet.leader)


@pytest.mark.long
def test_a_leader_is_repaired_without_a_failover_if_only_the_check_finds_the_damage() -> None:
    fleet, tasks = paid_fleet()
    before = ask(fleet.sim, fleet.leader, GetStatus())["shared_tasks"]
    hide(fleet, fleet.leader, KEYS[0])
    fleet.sim[fleet.leader].shared_archive.check()
    wait_for_repair(fleet, fleet.leader)
    assert_keys_return(fleet, tasks)
    assert ask(fleet.sim, fleet.leader, GetStatus())["shared_tasks"] == before


@pytest.mark.long
def test_an_idle_follower_finds_its_damage_periodically(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lending.protocol.shared.archive_repair.CHECK_EVERY", CHECK_EVERY // 360)
    fleet, _ = paid_fleet()
    fleet.sim.restart(fleet.one)
    fleet.sim.world.run(3 * SECOND)
    hide(fleet, fleet.one, KEYS[0])
    fleet.sim.world.run_until(lambda: bool(fleet.sim[fleet.one].shared_archive.damage))
    wait_for_repair(fleet, fleet.one)


@pytest.mark.long
@pytest.mark.parametrize("harm", list(Harm))
def test_the_leader_and_a_follower_are_both_repaired_from_the_third_voter(harm: Harm) -> None:
    fleet, tasks = paid_fleet()
    hide(fleet, fleet.leader, KEYS[0])
    archive = fleet.sim[fleet.one].shared_archive
    fleet.sim.world.crash(fleet.sim[fleet.one])
    archive.overwrite(damaged(archive.image(), harm, Rng(1)))
    fleet.sim.world.start(fleet.sim[fleet.one])
    assert_keys_return(fleet, tasks)
    fleet.sim.world.run(5 * SECOND)
    wait_for_repair(fleet, fleet.leader, fleet.one)


@pytest.mark.long
def test_a_copy_that_lacks_the_latest_writes_is_not_used() -> None:
    fleet, _ = paid_fleet()
    for name in fleet.leader, fleet.other:
        archive = fleet.sim[name].shared_archive
        outdated, current = [MemorySharedArchive(archive.image())], archive.export
        archive.export = lambda federation, old=outdated, new=current: (old.pop().export if old else new)(federation)
    fleet.wait(fleet.submit(key="later"))
    archive = fleet.sim[fleet.one].shared_archive
    fleet.sim.world.run_until(lambda: bool(archive.heads(Search(key="later"), 1)))
    hide(fleet, fleet.one, KEYS[0])
    archive.check()
    wait_for_repair(fleet, fleet.one)
    assert archive.heads(Search(key="later"), 1)


@pytest.mark.long
def test_a_voter_that_crashes_during_its_repair_starts_again() -> None:
    fleet, tasks = paid_fleet()
    tap = Tap(fleet.sim)
    hide(fleet, fleet.one, KEYS[0])
    fleet.sim[fleet.one].shared_archive.check()
    fleet.sim.world.run_until(
        lambda: any(tap.to(name, MessageType.ARCHIVE_REQUEST, ArchiveRequest) for name in NAMES)
    )
    fleet.sim.restart(fleet.one)
    fleet.sim.world.run_until(lambda: "has been repaired" in warnings(fleet, fleet.one))
    wait_for_repair(fleet, fleet.one)
    assert_keys_return(fleet, tasks)


@pytest.mark.long
def test_without_an_intact_copy_only_the_damaged_key_fails_until_one_is_back() -> None:
    fleet, tasks = paid_fleet()
    fleet.sim.world.crash(fleet.sim[fleet.one])
    for name in fleet.leader, fleet.other:
        hide(fleet, name, KEYS[1])
        fleet.sim[name].shared_archive.check()
    fleet.sim.world.run(20 * SECOND)
    assert "no other voter has provided an intact copy" in warnings(fleet, fleet.leader)
    failure = fleet.refused(TaskSubmit(type="indexer", key=KEYS[1]))
    assert (failure.kind, "task rm" in failure.message) == (FailureKind.STORAGE, False)
    assert fleet.submit(key=KEYS[0])["id"] == tasks[0]
    fleet.sim.world.start(fleet.sim[fleet.one])
    wait_for_repair(fleet, fleet.leader, fleet.other)
    assert_keys_return(fleet, tasks)


@pytest.mark.long
def test_an_erasure_that_waits_for_a_reader_is_reported_and_repeated() -> None:
    fleet, tasks = paid_fleet()
    archive = fleet.sim[fleet.leader].shared_archive
    archive._truncate_log = lambda: False
    assert fleet.ask(TaskRemove(tasks=(tasks[0],)))["removed"] == 1
    fleet.sim.world.run(61 * SECOND)
    assert (fleet.serving(), "will be erased" in warnings(fleet, fleet.leader)) == (fleet.leader, True)
    del archive._truncate_log
    fleet.sim.world.run(11 * SECOND)
    assert (KEYS[0].encode() in archive.image(), "will be erased" in warnings(fleet, fleet.leader)) == (False, False)
