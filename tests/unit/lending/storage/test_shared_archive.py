"""A voter's archive of shared tasks: its position, and copies from one voter to another."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from lending.protocol.effects.archive_io import ArchivedEffect, ArchivedTask, Retention, Search, WriteArchive
from lending.protocol.shared.archive_io import CopiedPage, UpdateSharedArchive
from lending.storage.shared_archive import Export, SharedArchive

FEDERATION, PAGE = b"f" * 32, 1000


@pytest.fixture
def archives(tmp_path: Path) -> Iterator[tuple[SharedArchive, SharedArchive]]:
    with closing(SharedArchive.open(tmp_path / "a")) as one, closing(SharedArchive.open(tmp_path / "b")) as other:
        yield one, other


def add(archive: SharedArchive, number: int, federation: bytes = FEDERATION) -> None:
    key = f"k{number}"
    task = ArchivedTask(
        f"{number:032x}",
        number,
        key,
        "t",
        "DONE",
        "",
        None,
        None,
        1,
        Retention.UNFETCHED,
        None,
        b"%d" % number,
        bytes(PAGE),
    )
    write = WriteArchive(tasks=(task,), effects=(ArchivedEffect(key, "pay", 1, b"paid"),), max_bytes=1 << 40)
    assert not archive.update(UpdateSharedArchive(federation=federation, position=number, write=write)).written.error


def pages(export: Export) -> list[UpdateSharedArchive]:
    orders = []
    with closing(export):
        while not (orders and orders[-1].page.is_last):
            page = CopiedPage(number=len(orders), data=(data := export.read(PAGE)), is_last=len(data) < PAGE)
            orders.append(UpdateSharedArchive(federation=FEDERATION, position=export.position, page=page))
    return orders


def contents(archive: SharedArchive) -> tuple[int, list[bytes]]:
    return archive.position(FEDERATION), archive.heads(Search(), 10)


def test_a_copy_is_consistent_and_replaces_the_archive_only_when_complete(archives) -> None:
    source, target = archives
    add(target, 1)
    for number in 2, 3:
        add(source, number)
    export = source.export(FEDERATION)
    add(source, 4)
    *first, last = pages(export)
    for order in (*first, *first):  # the first attempt was interrupted
        target.update(order)
    assert contents(target) == (1, [b"1"])
    target.update(last)
    assert contents(target) == (3, [b"3", b"2"])
    assert (target.effect("k1", "pay"), target.effect("k2", "pay")) == (None, b"paid")
    assert (target.totals().tasks, target.body(f"{3:032x}")) == ({"DONE": 2}, bytes(PAGE))


def test_a_truncated_copy_changes_nothing(archives) -> None:
    source, target = archives
    add(target, 1)
    add(source, 2)
    page = CopiedPage(number=0, data=pages(source.export(FEDERATION))[0].page.data, is_last=True)
    assert "invalid" in target.update(UpdateSharedArchive(federation=FEDERATION, position=2, page=page)).written.error
    assert contents(target) == (1, [b"1"])


def test_a_new_federation_starts_with_an_empty_archive(archives, tmp_path: Path) -> None:
    archive, _ = archives
    assert (archive.position(FEDERATION), list(tmp_path.iterdir())) == (0, [])
    add(archive, 7, federation=b"e" * 32)
    assert archive.position(FEDERATION) == 0
    add(archive, 2)
    assert (contents(archive), archive.effect("k7", "pay")) == ((2, [b"2"]), None)


@pytest.mark.parametrize("restarts", [False, True])
def test_a_removal_succeeds_during_a_copy_and_is_erased_after_it(archives, tmp_path: Path, restarts: bool) -> None:
    source, _ = archives
    add(source, 123456789)
    export = source.export(FEDERATION)
    removal = WriteArchive(remove=(Search(key="k123456789"),), erase=True, max_bytes=1 << 40)
    written = source.update(UpdateSharedArchive(federation=FEDERATION, position=123456790, write=removal)).written
    assert (written.error, written.removed) == ("", 1)
    assert b"k123456789" in b"".join(order.page.data for order in pages(export))
    with closing(SharedArchive.open(tmp_path / "a")) as reopened:
        next_update = UpdateSharedArchive(federation=FEDERATION, position=123456791)
        assert not (reopened if restarts else source).update(next_update).written.error
        assert not any(b"k123456789" in path.read_bytes() for path in tmp_path.iterdir())
