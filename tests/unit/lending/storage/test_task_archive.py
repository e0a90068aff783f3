"""The archive file of ended tasks persists, shrinks, survives damage, and stays fast when it is large."""

from __future__ import annotations

import hashlib
import random
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from lending.protocol.effects.archive_io import (
    STEP_PREFIX,
    ArchivedEffect,
    ArchivedTask,
    Retention,
    Search,
    WriteArchive,
)
from lending.storage.task_archive import ROW_BYTES, MemoryArchive, SqliteArchive
from wire.errors import StoreError


def task(number: int, body: bytes = b"result", retention: Retention = Retention.UNFETCHED) -> ArchivedTask:
    state, id_ = ("DONE", "FAILED")[number % 2], f"{number:032x}"
    return ArchivedTask(
        id_, number, f"k{number}", "t", state, "beta", None, None, number, retention, None, id_.encode(), body
    )


def order(*tasks: ArchivedTask, max_bytes: int = 1 << 40, **more: object) -> WriteArchive:
    return WriteArchive(tasks=tasks, max_bytes=max_bytes, **{"keep_unfetched_ms": 10_000, **more})


def test_archive_file_is_private_persistent_and_shrinks(tmp_path: Path) -> None:
    path = tmp_path / "my tasks?.db"
    with closing(SqliteArchive.open(path)) as archive:
        archive.write(order(task(1, bytes(1_000_000))))
        assert {file.stat().st_mode & 0o777 for file in tmp_path.iterdir()} == {0o600}
    with closing(SqliteArchive.open(path)) as archive:
        assert archive.body(task(1).id) == bytes(1_000_000)
        assert archive.write(order(remove=(Search(),))).removed == 1
        assert sum(file.stat().st_size for file in tmp_path.iterdir()) < 200_000


def test_corrupted_row_is_never_returned_as_a_result(tmp_path: Path) -> None:
    path = tmp_path / "tasks.db"
    with closing(SqliteArchive.open(path)) as archive:
        archive.write(order(task(1, b"pay 100")))
    path.write_bytes(path.read_bytes().replace(b"pay 100", b"pay 900"))
    with closing(SqliteArchive.open(path)) as archive, pytest.raises(StoreError, match="is damaged"):
        archive.body(task(1).id)


def test_file_that_is_not_a_database_is_set_aside(tmp_path: Path) -> None:
    (tmp_path / "tasks.db").write_bytes(b"garbage" * 1000)
    with closing(SqliteArchive.open(tmp_path / "tasks.db")) as archive:
        assert "tasks.db.damaged" in archive.damage
        assert archive.write(order(task(1))).totals.tasks == {"FAILED": 1}
    assert (tmp_path / "tasks.db.damaged").read_bytes() == b"garbage" * 1000


def test_a_write_that_does_not_fit_changes_nothing() -> None:
    archive = MemoryArchive()
    archive._writer.execute("PRAGMA max_page_count = 100")
    assert "full" in archive.write(order(task(1), task(2, bytes(1_000_000)))).error
    assert archive.heads(Search(), 9) == []


def subtask(number: int, parent: ArchivedTask) -> ArchivedTask:
    key = f"{hashlib.sha256(parent.key.encode()).hexdigest()[:32]}/{number}"
    return task(number)._replace(key=key, parent=parent.id)


def test_a_removed_subtasks_effects_are_kept_while_its_top_level_task_can_run_again() -> None:
    archive, failed = MemoryArchive(), task(1)
    grandchild = subtask(3, child := subtask(2, failed))
    archive.write(order(failed, child, grandchild, effects=(ArchivedEffect(grandchild.key, "pay", 1, b"paid"),)))
    for removed, busy_keys in (grandchild, ()), (child, ()), (failed, (failed.key,)):
        assert archive.write(order(remove=(Search(prefix=removed.id),), busy_keys=busy_keys)).removed == 1
        assert archive.effect(grandchild.key, "pay") == b"paid"
    rerun = task(5)._replace(key=failed.key)
    archive.write(order(rerun, remove=(Search(prefix=rerun.id),)))
    assert archive.effect(grandchild.key, "pay") is None


def test_a_subtasks_effects_are_removed_with_it_once_a_rerun_has_succeeded() -> None:
    archive, failed = MemoryArchive(), task(1)
    child, rerun = subtask(3, failed), task(4)._replace(key=failed.key)
    archive.write(order(failed, child, rerun, effects=(ArchivedEffect(child.key, "pay", 1, b"paid"),)))
    archive.write(order(remove=(Search(prefix=child.id),)))
    assert archive.effect(child.key, "pay") is None


def test_effects_survive_a_full_archive_until_they_expire() -> None:
    archive = MemoryArchive()
    archive.write(order(task(1), effects=(ArchivedEffect("k1", "mail", 1, b"granted"),)))
    assert (archive.write(order(max_bytes=1)).evicted, archive.effect("k1", "mail")) == (1, b"granted")
    archive.write(order(oldest_ms=2))
    assert archive.effect("k1", "mail") is None


def test_a_cancelled_task_that_has_succeeded_after_all_is_unfetched() -> None:
    archive = MemoryArchive()
    archive.write(order(task(2, retention=Retention.FETCHED)._replace(state="CANCELLED")))
    assert archive.write(order(task(2), max_bytes=1, keep_unfetched_ms=2)).totals.tasks["DONE"] == 1


def test_steps_count_towards_their_task_and_are_evicted_with_it() -> None:
    archive, name = MemoryArchive(), f"{STEP_PREFIX}a"
    steps = tuple(ArchivedEffect(key, name, 1, bytes(5000)) for key in ("k1", "open"))
    assert 5000 < sum(archive.write(order(task(1), effects=steps)).totals.sizes) < 6000
    archive.write(order(max_bytes=5000))
    assert archive.effect("k1", name) is None
    archive.write(order(oldest_ms=2, busy_keys=("open",)))
    assert archive.effect("open", name) == bytes(5000)


@pytest.mark.matrix
@pytest.mark.parametrize("seed", range(3))
def test_totals_stay_correct_after_any_writes(seed: int) -> None:
    rng, archive = random.Random(seed), MemoryArchive()
    for _ in range(100):
        a, b, c, d = (
            task(rng.randrange(30), bytes(rng.randrange(999)), rng.choice(list(Retention))) for _ in range(4)
        )
        write = order(
            a, b, fetched=(c.id,), remove=(Search(prefix=d.id),), max_bytes=9000, oldest_ms=rng.randrange(5)
        )
        totals, ids = archive.write(write).totals, [head.decode() for head in archive.heads(Search(), 99)]
        assert +Counter(totals.tasks) == Counter(task(int(id_, 16)).state for id_ in ids)
        assert sum(totals.sizes) == sum(ROW_BYTES + len(id_) + len(archive.body(id_)) for id_ in ids)


def turn(number: int, conversation: int, origin: str = "here") -> ArchivedTask:
    return task(number)._replace(conversation=task(conversation).id, origin=origin)


def last_turns(archive: SqliteArchive, **fields: object) -> list[int]:
    return [int(head, 16) for head in archive.heads(Search(last_turn=True, **fields), 10)]


def test_conversations_are_found_by_their_last_turns_also_in_a_file_of_an_earlier_version(tmp_path: Path) -> None:
    with closing(SqliteArchive.open(tmp_path / "tasks.db")) as archive:
        archive.write(order(turn(1, 1), turn(2, 2), task(3), turn(4, 1)))
        archive._writer.executescript(
            "DROP INDEX turns; DROP INDEX listing; DROP INDEX failures; DROP TRIGGER turn_removed; DROP TABLE origins"
        )
    with closing(SqliteArchive.open(tmp_path / "tasks.db")) as archive:
        assert archive.heads(Search(key_prefix="k3"), 10) == [task(3).head]
        assert (last_turns(archive), last_turns(archive, before=4)) == ([4, 2], [2])
        archive.write(order(turn(5, 2), turn(6, 6, "there")))
        assert (last_turns(archive), last_turns(archive, origin="here")) == ([6, 5, 4], [5])
        archive.write(order(remove=(Search(prefix=task(6).id),)))
        archive.write(order(turn(6, 1, "")))  # the number is reused
        assert (last_turns(archive), last_turns(archive, origin="there")) == ([6, 5], [])


@pytest.mark.matrix
@pytest.mark.parametrize("others", [task, lambda number: turn(number, number - number % 3, "there")])
def test_a_page_of_conversations_scans_no_table(others: Callable[[int], ArchivedTask]) -> None:
    def steps(count: int) -> int:
        archive, taken = MemoryArchive(), []
        archive.write(order(*(turn(number, number) for number in range(30)), *map(others, range(30, count))))
        archive._reader.set_progress_handler(lambda: taken.append(1), 1)
        for fields in ({}, {"origin": "here"}, {"origin": "there", "before": 70}, {"origin": "no"}, {"before": 20}):
            last_turns(archive, **fields)
        return len(taken)

    assert steps(2100) < 1.1 * steps(90)


def test_everyday_reads_and_writes_scan_no_table() -> None:
    def steps(count: int) -> int:
        archive, taken = MemoryArchive(), []
        archive.write(order(*map(task, range(count))))
        archive._reader.set_progress_handler(lambda: taken.append(1), 1)
        for fields in (
            {},
            {"prefix": task(3).id},
            {"key": "k"},
            {"state": "QUEUED"},
            {"parent": "a"},
            {"before": 20},
            {"key_prefix": "k", "type": "t", "ended_since_ms": 1},
            {"top_level": True, "state": "FAILED", "last_of_key": True},
        ):
            archive.heads(Search(**fields), 10)
        archive.roots(0)
        archive.write(order(task(count), fetched=(task(3).id,), max_bytes=sum(archive.totals().sizes)))
        return len(taken)

    assert steps(2000) < 1.1 * steps(50)
