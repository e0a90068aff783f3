"""Damage in an archive of shared tasks is reported instead of read, copied or spread, and a copy repairs it."""

from __future__ import annotations

import random
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from itertools import combinations_with_replacement
from pathlib import Path

import pytest

from lending.protocol.effects.archive_io import ArchivedEffect, ArchivedTask, Retention, Search, WriteArchive
from lending.protocol.shared.archive_io import CopiedPage, SharedArchiveUpdated, UpdateSharedArchive
from lending.storage.shared_archive import MemorySharedArchive, SharedArchive
from lending.storage.task_archive import MemoryArchive
from wire.errors import CorruptLog, StoreError

FEDERATION, PAGE, TASKS = b"f" * 32, 4000, 12


def id_of(number: int) -> str:
    return f"{number * 0x9E3779B9:032x}"


def write(archive: SharedArchive, position: int, **fields) -> SharedArchiveUpdated:
    order = WriteArchive(max_bytes=1 << 40, **fields)
    return archive.update(UpdateSharedArchive(federation=FEDERATION, position=position, write=order))


def add(archive: SharedArchive, number: int) -> SharedArchiveUpdated:
    """Archive a task that has paid. Even numbers have failed, and are subtasks of the first task."""
    key, (state, parent) = f"order-{number}", ("DONE", None) if number % 2 else ("FAILED", id_of(1))
    head, body = b"head %d" % number, b"body %d" % number * 20
    task = ArchivedTask(
        id_of(number), number, key, "pay", state, "", parent, None, number, Retention.UNFETCHED, None, head, body
    )
    return write(archive, number, tasks=(task,), effects=(ArchivedEffect(key, "pay", number, b"paid %d" % number),))


def filled(archive: SharedArchive) -> SharedArchive:
    for number in range(1, TASKS + 1):
        assert not add(archive, number).written.error
    return archive


def reads(archive: SharedArchive, numbers: Sequence[int]) -> Iterator[tuple[Callable[[], object], object]]:
    """Yield reads, each with its correct result if the archive has the tasks `numbers`."""
    heads = {number: b"head %d" % number for number in reversed(numbers)}
    even = [head for number, head in heads.items() if not number % 2]
    yield lambda: archive.heads(Search(), 100), list(heads.values())
    yield lambda: archive.heads(Search(state="FAILED"), 100), even
    yield lambda: archive.heads(Search(parent=id_of(1), type="pay"), 100), even
    yield lambda: archive.totals().last_number, numbers[-1]
    for n in numbers:
        yield lambda n=n: archive.heads(Search(key=f"order-{n}"), 1), [heads[n]]
        yield lambda n=n: archive.heads(Search(prefix=id_of(n)), 1), [heads[n]]
        yield lambda n=n: archive.body(id_of(n)), b"body %d" % n * 20
        yield lambda n=n: archive.effect(f"order-{n}", "pay"), b"paid %d" % n
        yield lambda n=n: archive.effects(f"order-{n}"), [b"paid %d" % n]
        yield lambda n=n: list(archive.effect_sizes(f"order-{n}")), ["pay"]


def assert_intact(archive: SharedArchive, numbers: Sequence[int] = range(1, TASKS + 1)) -> None:
    archive.check()
    assert not archive.damage
    for read, expected in reads(archive, numbers):
        assert read() == expected


def assert_never_wrong(archive: SharedArchive, numbers: Sequence[int] = range(1, TASKS + 1)) -> None:
    for read, expected in reads(archive, numbers):
        with suppress(CorruptLog):
            assert read() == expected


def pages(source: SharedArchive) -> Iterator[UpdateSharedArchive]:
    with closing(source.export(FEDERATION)) as export:
        for number in range(1000):
            page = CopiedPage(number=number, data=(data := export.read(PAGE)), is_last=len(data) < PAGE)
            yield UpdateSharedArchive(federation=FEDERATION, position=export.position, page=page)
            if page.is_last:
                return


def copy_into(target: SharedArchive, source: SharedArchive) -> str:
    return "".join(target.update(order).written.error for order in pages(source))


def damaged_images(seed: int, count: int) -> Iterator[bytes]:
    """Flip bits in the parts of the file that are in use. Every tenth time, zero a page or restore an older one."""
    rng, archive = random.Random(seed), MemorySharedArchive()
    for number in range(1, TASKS + 1):
        older = archive.image()
        add(archive, number)
    image = archive.image()
    used = [at for at in range(100, len(image)) if image[at]]
    for turn in range(count):
        data, at = bytearray(image), rng.choice(used)
        if turn % 10:
            data[at] ^= 1 << rng.randrange(8)
        else:
            page = slice(at - at % 1024, at - at % 1024 + 1024)
            data[page] = rng.choice((b"", older[page])).ljust(1024, b"\0")
        yield bytes(data)


@pytest.mark.long
@pytest.mark.parametrize("count", [250, pytest.param(20_000, marks=pytest.mark.soak)])
def test_random_damage_is_never_read_copied_or_spread_by_a_write(count: int) -> None:
    found = 0
    for image in damaged_images(count, count):
        archive, copied = MemorySharedArchive(image), MemorySharedArchive()
        with suppress(CorruptLog):
            assert archive.position(FEDERATION) == TASKS
        assert_never_wrong(archive)
        if archive.damage:
            found += 1
        with suppress(CorruptLog):
            if not copy_into(copied, archive):
                assert_intact(copied)
        is_added = not add(archive, TASKS + 1).written.error
        if not write(archive, TASKS + 2, remove=(Search(key="order-2"),), oldest_ms=1, erase=True).written.error:
            assert_never_wrong(archive, [1, *range(3, TASKS + 1 + is_added)])
    assert found > count // 4


def test_erasing_does_not_copy_a_damaged_index_over_its_twin(path: Path) -> None:
    flip(path, "twin_by_key", b"order-7")
    with closing(SharedArchive.open(path)) as archive:
        assert not write(archive, TASKS + 1, erase=True).written.error
        assert_never_wrong(archive)


def test_a_table_whose_name_is_damaged_is_not_left_out_of_a_copy() -> None:
    archive = MemorySharedArchive(
        filled(MemorySharedArchive()).image().replace(b"tabletaskstasks", b"tabletaSkstasks")
    )
    with pytest.raises(CorruptLog):
        copy_into(MemorySharedArchive(), archive)


def test_an_invalid_key_is_not_mistaken_for_damage() -> None:
    add(archive := MemorySharedArchive(), 1)
    with pytest.raises(StoreError, match="invalid Unicode"):
        archive.heads(Search(key="\ud800"), 1)
    assert (archive.damage, archive.failed_reads) == ("", 0)


def test_a_removal_fails_if_the_twin_index_points_to_another_row() -> None:
    image = filled(MemorySharedArchive()).image()
    at = image.rindex(b"\x04\x1b\x01\x01order-2\x02\x02") + 12  # the row ID in the last index of keys
    archive = MemorySharedArchive(image[:at] + b"\x0a" + image[at + 1 :])
    assert "damaged" in write(archive, TASKS + 1, remove=(Search(key="order-2"),)).written.error


def test_nothing_is_written_to_a_table_that_overlaps_an_index(path: Path) -> None:
    with closing(sqlite3.connect(path)) as database:
        database.executescript("""
            PRAGMA writable_schema = ON;
            UPDATE sqlite_master SET rootpage = (SELECT rootpage FROM sqlite_master WHERE name = 'twin_by_key')
            WHERE name = 'removed_subtasks'
        """)
    with closing(SharedArchive.open(path)) as archive:
        assert "overlap" in write(archive, TASKS + 1, remove=(Search(key="order-2"),)).written.error
        assert archive.effect("order-7", "pay") == b"paid 7"


def test_a_lost_record_is_not_mistaken_for_the_one_that_reuses_its_row(path: Path) -> None:
    data = bytearray(path.read_bytes())
    data[page_of(path, "effects").start + 4] -= 1  # the low byte of the page's number of cells
    path.write_bytes(data)
    with closing(SharedArchive.open(path)) as archive:
        assert not add(archive, TASKS + 1).written.error
        with pytest.raises(CorruptLog):
            archive.effect(f"order-{TASKS}", "pay")


def test_a_new_task_does_not_take_the_row_of_an_earlier_one() -> None:
    image = bytearray(filled(MemorySharedArchive()).image())
    image[image.index(b"head %d" % TASKS) // 1024 * 1024 + 4] ^= 0x40  # the last page appears to have more cells
    assert_never_wrong(archive := MemorySharedArchive(bytes(image)))  # SQLite rejects such a page only once
    assert "damaged" in add(archive, TASKS + 1).written.error
    assert_never_wrong(archive)


@pytest.fixture
def path(tmp_path: Path) -> Path:
    filled(archive := SharedArchive.open(tmp_path / "shared.db"))
    archive.close()
    return tmp_path / "shared.db"


def page_of(path: Path, tree: str) -> range:
    """Return the offsets of a table or index that has one page."""
    with closing(sqlite3.connect(path)) as database:
        (root,) = database.execute("SELECT rootpage FROM sqlite_master WHERE name = ?", (tree,)).fetchone()
        (size,) = database.execute("PRAGMA page_size").fetchone()
    return range((root - 1) * size, root * size)


def flip(path: Path, tree: str, text: bytes) -> None:
    data, page = bytearray(path.read_bytes()), page_of(path, tree)
    data[data.index(text, page.start, page.stop) + len(text) - 1] ^= 0x40
    path.write_bytes(data)


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("tree", "text", "read"),
    [
        ("by_key", b"order-7", lambda archive: archive.heads(Search(key="order-7"), 1)),
        ("tasks", b"order-7", lambda archive: archive.heads(Search(key="order-7"), 1)),
        ("tasks", b"head 7", lambda archive: archive.heads(Search(key="order-7"), 1)),
        ("bodies", b"body 7", lambda archive: archive.body(id_of(7))),
        ("sqlite_autoindex_effects_1", b"order-7", lambda archive: archive.effect("order-7", "pay")),
        ("effects", b"paid 7", lambda archive: archive.effect("order-7", "pay")),
    ],
)
def test_a_read_and_the_check_find_a_flipped_bit_and_a_copy_repairs_it(path: Path, tree: str, text, read) -> None:
    flip(path, tree, text)
    with closing(SharedArchive.open(path)) as archive:
        archive.check()
        assert archive.damage
    with closing(SharedArchive.open(path)) as archive:
        with pytest.raises(CorruptLog, match="is damaged") as raised:
            read(archive)
        assert ("task rm" in str(raised.value), archive.failed_reads) == (False, 1)
        assert not copy_into(archive, filled(MemorySharedArchive()))
        assert_intact(archive)
    assert [one.name for one in path.parent.iterdir()] == ["shared.db"]


@pytest.mark.matrix
@pytest.mark.parametrize("is_running", [True, False])
@pytest.mark.parametrize("fault", ["deleted", "emptied", "truncated", "header", "version", "position"])
def test_a_copy_replaces_a_lost_file(path: Path, fault: str, is_running: bool) -> None:
    archive, data = SharedArchive.open(path), path.read_bytes()
    assert archive.position(FEDERATION) == TASKS
    if not is_running:
        archive.close()
    if fault == "deleted":
        path.unlink()
    elif fault == "version":
        path.write_bytes(data[:63] + bytes([data[63] ^ 2]) + data[64:])  # the last byte of `user_version`
    elif fault == "position":
        path.write_bytes(data.replace(FEDERATION + bytes([TASKS]), FEDERATION + bytes([TASKS + 64]), 1))
    else:
        path.write_bytes(
            {"emptied": b"", "truncated": data[: len(data) // 2], "header": bytes(16) + data[16:]}[fault]
        )
    with closing(archive if is_running else SharedArchive.open(path)) as archive:
        if is_running:
            assert_never_wrong(archive)
            archive.check()
            assert archive.damage
        else:
            assert archive.position(FEDERATION) == 0
        assert not copy_into(archive, filled(MemorySharedArchive()))
        assert_intact(archive)
    assert [one.name for one in path.parent.iterdir()] == ["shared.db"]


def test_a_file_from_a_newer_release_is_not_mistaken_for_damage(path: Path) -> None:
    with closing(sqlite3.connect(path)) as database:
        database.executescript("PRAGMA user_version = 2; PRAGMA application_id = 2")
    with pytest.raises(StoreError, match="newer version"):
        SharedArchive.open(path)
    assert [one.name for one in path.parent.iterdir()] == ["shared.db"]


def test_an_archive_that_goes_back_in_time_is_damaged() -> None:
    archive = MemorySharedArchive()
    add(archive, 1)
    older = archive.image()
    add(archive, 2)
    archive.overwrite(older)
    with pytest.raises(CorruptLog, match="lost recent changes"):
        archive.heads(Search(key="order-2"), 1)


def test_a_damaged_copy_from_an_older_voter_is_rejected() -> None:
    target, error = MemorySharedArchive(), ""
    for order in pages(filled(MemorySharedArchive())):
        page = CopiedPage(
            number=order.page.number, data=order.page.data.replace(b"paid 7", b"paid 8"), is_last=order.page.is_last
        )
        error += target.update(UpdateSharedArchive(federation=FEDERATION, position=TASKS, page=page)).written.error
    assert ("wrong checksum" in error, target.position(FEDERATION), target.damage) == (True, 0, "")


@pytest.mark.long
def test_a_repair_can_be_killed_at_every_change_to_the_directory(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The files are copied before each step, which is what a kill at that moment leaves behind."""
    flip(path, "by_key", b"order-7")
    moments = []

    def recording(original):
        def step(*arguments, **options):
            moments.append({one.name: one.read_bytes() for one in path.parent.iterdir()})
            return original(*arguments, **options)

        return step

    source = filled(MemorySharedArchive())
    add(source, TASKS + 1)
    with closing(SharedArchive.open(path)) as archive, monkeypatch.context() as patch:
        write(archive, TASKS, fetched=(id_of(3),))  # the old file has a write-ahead log
        for name in ("replace", "unlink"):
            patch.setattr(Path, name, recording(getattr(Path, name)))
        assert not copy_into(archive, source)
    positions = []
    for number, files in enumerate(moments):
        (home := path.parent / str(number)).mkdir()
        for name, data in files.items():
            (home / name).write_bytes(data)
        with closing(SharedArchive.open(home / "shared.db")) as archive:
            positions.append(archive.position(FEDERATION))
            (assert_intact if positions[-1] > TASKS else assert_never_wrong)(archive, range(1, positions[-1] + 1))
        assert [one.name for one in home.iterdir()] == ["shared.db"]
    assert (positions, set(positions)) == (sorted(positions), {TASKS, TASKS + 1})


def test_a_file_without_the_twin_indexes_opens_intact(path: Path) -> None:
    with closing(sqlite3.connect(path)) as database:
        for (name,) in database.execute("SELECT name FROM sqlite_master WHERE name GLOB 'twin_*'").fetchall():
            database.execute(f"DROP INDEX {name}")
        database.execute("CREATE TABLE pages (number INTEGER PRIMARY KEY, data BLOB NOT NULL)")
    with closing(SharedArchive.open(path)) as archive:
        assert_intact(archive)


def test_another_program_that_reads_the_file_delays_only_the_erasure(path: Path) -> None:
    with closing(SharedArchive.open(path)) as archive, closing(sqlite3.connect(path)) as reader:
        reader.execute("BEGIN")
        reader.execute("SELECT * FROM tasks").fetchall()
        removal = write(archive, TASKS + 1, remove=(Search(key="order-7"),), erase=True)
        assert (removal.written.error, removal.written.removed, removal.is_erasure_due) == ("", 1, True)
        later = add(archive, TASKS + 2)
        assert (later.written.error, later.is_erasure_due) == ("", True)
        reader.rollback()
        assert not archive.update(UpdateSharedArchive(federation=FEDERATION, position=0)).is_erasure_due
        assert not any(b"order-7" in one.read_bytes() for one in path.parent.iterdir())


def test_verified_searches_find_the_same_tasks_as_those_of_an_unshared_archive() -> None:
    archive = filled(MemorySharedArchive())
    plain = MemoryArchive(archive.image())
    values = {"prefix": "0", "key": "order-4", "type": "pay", "state": "FAILED", "swarm": "", "parent": id_of(1)}
    values |= {"conversation": "c", "before": 9, "ended_by_ms": 8, "retention": Retention.UNFETCHED, "origin": "o"}
    values |= {
        "last_turn": True,
        "key_prefix": "order-1",
        "ended_since_ms": 3,
        "top_level": True,
        "last_of_key": True,
        "mentions": b"1",
    }
    assert set(values) == set(Search.__struct_fields__)
    for names in combinations_with_replacement(values, 2):
        search = Search(**{name: values[name] for name in names})
        assert archive.heads(search, 5) == plain.heads(search, 5), names


@pytest.mark.parametrize("new", [b"a" * 32, b"z" * 32])
def test_the_positions_of_two_federations_are_not_mistaken_for_damage(new: bytes) -> None:
    archive = MemorySharedArchive()
    add(archive, 3)
    archive.transfer(FEDERATION, new, 5)
    assert (archive.position(FEDERATION), archive.position(new)) == (3, 5)
