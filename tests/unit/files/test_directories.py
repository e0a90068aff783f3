"""Packing and unpacking handle unusual directories, or report why they cannot."""

from __future__ import annotations

import os
import socket
from pathlib import Path

import pytest

from lending.storage.chunks import ChunkStore, MissingChunk
from tests.support.outcomes import raises
from wire.types import MIB
from zenmesh.common.manifest import CHUNK
from zenmesh.files import Caps, DirectoryError, entries_of, send_directory, snapshot, unpack


@pytest.fixture
def store(tmp_path: Path) -> ChunkStore:
    return ChunkStore(tmp_path / "chunks")


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    path = tmp_path / "tree"
    path.mkdir()
    return path


def test_symlink_pointing_outside_is_reported_or_skipped(store: ChunkStore, tree: Path) -> None:
    (tree / "keep").write_text("this")
    (tree / "passwords").symlink_to("/etc/passwd")
    with raises(DirectoryError, "passwords", "symlink", "outside the directory"):
        send_directory(tree, store, print)
    told: list[str] = []
    unpack(snapshot(tree, store, print), store, tree.parent / "copy", tell=told.append)
    assert os.listdir(tree.parent / "copy") == ["keep"]
    assert len(told) == 1


@pytest.mark.parametrize(
    ("target", "travels"),
    [("{tree}/a/b", "../a/b"), ("./../a//b/", "../a/b"), ("../a/up/x", "../a/up/x"), ("../a/b/../../x", "../x")],
)
def test_internal_symlinks_are_sent_in_normalized_form(
    store: ChunkStore, tree: Path, target: str, travels: str
) -> None:
    (tree / "a" / "b").mkdir(parents=True)
    (tree / "a" / "up").symlink_to("..")
    (tree / "here").mkdir()
    (tree / "here" / "link").symlink_to(target.format(tree=tree))
    sent = {entry.path: entry for entry in entries_of(send_directory(tree, store, print), store)}
    assert sent[b"here/link"].content == travels.encode()


def test_chained_symlinks_cannot_escape(store: ChunkStore, tree: Path) -> None:
    (tree / "a" / "b").mkdir(parents=True)
    (tree / "a" / "b" / "top").symlink_to("../..")
    (tree / "out").symlink_to("a/b/top/../chunks")  # looks like a/b/chunks, but resolves to the tree's sibling
    with pytest.raises(DirectoryError, match="points outside"):
        send_directory(tree, store, print)


def test_sockets_and_pipes_are_not_sent_as_data(store: ChunkStore, tree: Path) -> None:
    empty = snapshot(tree, store, print)
    os.mkfifo(tree / "pipe")
    with socket.socket(socket.AF_UNIX) as sock:
        here = os.open(tree, os.O_RDONLY)
        sock.bind(f"/proc/self/fd/{here}/socket")  # its own path may be too long for a socket
        os.close(here)
    assert snapshot(tree, store, print) == empty


def test_unpack_never_overwrites_files(store: ChunkStore, tree: Path) -> None:
    (tree / "mine").write_text("mine")
    root = snapshot(tree, store, print)
    with pytest.raises(DirectoryError, match="tree is not empty"):
        unpack(root, store, tree)
    assert (tree / "mine").read_text() == "mine"


@pytest.mark.parametrize(
    ("caps", "says"),
    [
        (Caps(entries=1), "2 entries, which exceeds the limit of 1"),
        (Caps(size=4), "5 bytes, which exceeds the limit of 4"),
    ],
)
def test_size_and_entry_limits_are_enforced(store: ChunkStore, tree: Path, caps: Caps, says: str) -> None:
    (tree / "a").write_text("four")
    (tree / "b").write_text("1")
    with pytest.raises(DirectoryError, match=says):
        unpack(snapshot(tree, store, print), store, tree.parent / "copy", caps)
    assert not (tree.parent / "copy").exists()


def test_missing_data_is_reported_and_nothing_is_left_behind(store: ChunkStore, tree: Path) -> None:
    (tree / "a").write_text("here")
    (tree / "b").write_bytes(b"b" * CHUNK)
    root = snapshot(tree, store, print)
    (tmp := tree.parent / "copy").mkdir()
    for chunk in (tree.parent / "chunks").iterdir():
        if chunk.read_bytes().startswith(b"bbb"):
            chunk.unlink()
    with raises(MissingChunk):
        unpack(root, store, tmp)
    assert list(tmp.iterdir()) == []


def test_missing_directory_is_reported(store: ChunkStore, tree: Path) -> None:
    with pytest.raises(DirectoryError, match="nothing: No such file or directory"):
        snapshot(tree / "nothing", store, print)


@pytest.mark.long
def test_one_more_file_among_many_changes_few_chunks(store: ChunkStore, tree: Path) -> None:
    for number in range(3000):
        (tree / f"{number:04}").write_bytes(number.to_bytes(4, "big") * 1000)
    snapshot(tree, store, print)
    chunks = store_size(tree.parent / "chunks")
    assert len(store) < 60  # small files share chunks
    (tree / "0010-and-a-half").write_bytes(b"new" * 1000)
    snapshot(tree, store, print)
    assert store_size(tree.parent / "chunks") - chunks < 4 * MIB


def store_size(directory: Path) -> int:
    return sum(path.stat().st_size for path in directory.iterdir())
