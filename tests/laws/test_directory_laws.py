"""Packing and unpacking preserves a directory, its root is reproducible, and no manifest writes outside."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path

from hypothesis import given
from hypothesis import strategies as st

from tests.support.trees import MemoryChunks
from wire import cbor
from zenmesh.common.manifest import CHUNK, SMALL, VERSION, Entry, Kind, Page, Root
from zenmesh.files import DirectoryError, snapshot, unpack

Tree = dict[bytes, tuple[str, bytes]]  # path → (what it is, its content or target)


@contextmanager
def scratch() -> Iterator[Path]:
    """Yield a temporary directory, so that each Hypothesis example has its own."""
    path = Path(tempfile.mkdtemp())
    try:
        yield path
    finally:
        shutil.rmtree(path)


def write_tree(tree: Tree, top: Path) -> None:
    top.mkdir()
    for path, (kind, content) in tree.items():
        place = os.path.join(os.fsencode(top), path)
        if kind == "directory":
            os.mkdir(place)
        elif kind == "link":
            os.symlink(content, place)
        else:
            Path(os.fsdecode(place)).write_bytes(content)
            os.chmod(place, 0o700 if kind == "program" else 0o600)


def read_tree(top: Path) -> Tree:
    tree: Tree = {}
    for folder, directories, files in os.walk(os.fsencode(top)):
        for name in directories + files:
            place = os.path.join(folder, name)
            path = os.path.relpath(place, os.fsencode(top))
            if os.path.islink(place):
                tree[path] = "link", os.readlink(place)
            elif os.path.isdir(place):
                tree[path] = "directory", b""
            else:
                kind = "program" if os.stat(place).st_mode & 0o100 else "file"
                tree[path] = kind, Path(os.fsdecode(place)).read_bytes()
    return tree


names = st.sampled_from([b"a", b"b", b"a.b", b"-rf", b"line\nbreak", b"\xff\xfe", "ü".encode(), b" ", b"..."])
sizes = st.sampled_from([0, 1, 5, SMALL - 1, SMALL, CHUNK, CHUNK + 1])
contents = st.builds(lambda size, seed: (seed * (size // len(seed) + 1))[:size], sizes, st.binary(min_size=1))


@st.composite
def trees(draw: st.DrawFn) -> Tree:
    tree: Tree = {}
    directories = [b""]
    for _ in range(draw(st.integers(0, 12))):
        path = draw(st.sampled_from(directories)) + draw(names)
        if path in tree:
            continue
        kind = draw(st.sampled_from(["file", "program", "directory", "link"]))
        if kind == "directory":
            directories.append(path + b"/")
            tree[path] = kind, b""
        elif kind == "link":
            ups = draw(st.integers(0, path.count(b"/")))
            tree[path] = kind, b"../" * ups + draw(names)
        else:
            tree[path] = kind, draw(contents)
    return tree


@given(trees())
def test_directory_round_trips_and_has_one_root(tree: Tree) -> None:
    with scratch() as here:
        write_tree(tree, here / "one")
        store = MemoryChunks()
        root = snapshot(here / "one", store, print)
        unpack(root, store, here / "two")
        assert read_tree(here / "two") == tree
        assert snapshot(here / "one", MemoryChunks(), print) == root


hostile_paths = st.sampled_from(
    [b"a", b"b", b"a/b", b"a/b/c", b"..", b"../x", b"/tmp/x", b"", b".", b"a/../../x", b"a//b", b"a/", b"x\0y"]
)
hostile_targets = st.sampled_from([b"..", b"../..", b"/etc", b"a", b"b", b"a/..", b"a/b/../..", b".", b"", b"../a/b"])
hostile_entries = st.builds(
    Entry,
    hostile_paths,
    st.sampled_from(Kind),
    st.sampled_from([0, 1, 3, -1, CHUNK, 1 << 40]),
    st.sampled_from([0, 1, 2, -1, CHUNK]),
    hostile_targets | st.just(sha256(b"abc").digest()) | st.binary(min_size=32, max_size=32),
    target=st.just(b"") | hostile_targets,
)


@given(st.lists(hostile_entries, max_size=5))
def test_manifest_cannot_write_or_link_outside_the_directory(entries: list[Entry]) -> None:
    store = MemoryChunks()
    store.put(b"abc")
    page = store.put(cbor.encode_struct(Page(tuple(entries))))
    size = sum(entry.size for entry in entries)
    root = store.put(cbor.encode_struct(Root(VERSION, len(entries), size, page)))
    with scratch() as here:
        inside = here / "inner" / "inside"
        try:
            unpack(root, store, inside)
        except DirectoryError:
            assert not inside.exists()
            return
        finally:
            assert {path.name for path in here.iterdir()} <= {"inner"}
        for path in inside.rglob("*"):
            assert Path(os.path.realpath(path)).is_relative_to(inside)
