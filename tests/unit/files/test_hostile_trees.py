"""Whatever an agent leaves on the disk, packing and removing it reach nothing else."""

from __future__ import annotations

import os
import tempfile
from pathlib import Path

import msgspec
import pytest

from tests.support.outcomes import mentions
from tests.support.trees import MemoryChunks, exactly, sh, write
from zenmesh import files
from zenmesh.codes import code_in
from zenmesh.common.manifest import CHUNK, Entry, Kind
from zenmesh.files.trees import disk
from zenmesh.files.trees.packer import Packer


@pytest.fixture
def unprivileged():
    """Run as an ordinary user in that user's directory, because file modes do not restrict root."""
    user = os.geteuid()
    os.seteuid(user or 65534)
    try:
        with tempfile.TemporaryDirectory() as directory:
            yield Path(directory)
    finally:
        os.seteuid(user)


def test_a_link_in_place_of_the_directory_is_not_followed(tmp_path, decoy):
    link, store = tmp_path / "task", MemoryChunks()
    link.symlink_to(decoy)
    for action in (
        lambda: files.snapshot(link, store, pytest.fail),
        lambda: files.pack_changes(link, store, files.Baseline(), pytest.fail),
        lambda: files.receive(files.pack_file("new", b"", store), store, link),
        lambda: files.empty(link),
        lambda: files.disk_usage(link),
    ):
        with pytest.raises(files.DirectoryError):
            action()
    files.snapshot({"task": link}, store, pytest.fail)
    assert not any(b"decoy's secret" in chunk for chunk in store.chunks.values())
    files.remove(link)
    assert not link.is_symlink()


def test_a_directory_that_becomes_a_link_during_a_walk_is_not_followed(tmp_path, decoy):
    task = write(tmp_path / "task", {"a/own": "", "b/own": ""})
    with disk.opened(task) as top:
        walk = disk.walk(top)
        assert next(walk).path == b"a"
        sh(task, "mv a x; mv b y; ln -s ../decoy a; ln -s ../decoy b")
        assert [found.path for found in walk] == [b"a/own", b"b"]


def test_removing_does_not_climb_out_of_a_directory_that_was_moved_up(tmp_path, decoy, monkeypatch):
    task = write(tmp_path / "task", {"a/b/c/file": "", "a/decoy": ""})
    unlink = os.unlink
    with monkeypatch.context() as patched, pytest.raises(files.DirectoryError, match="moved during the operation"):
        patched.setattr(os, "unlink", lambda name, dir_fd: (unlink(name, dir_fd=dir_fd), sh(task, "mv a/b/c c")))
        files.empty(task)


@pytest.mark.long
def test_trees_of_any_depth_are_handled(tmp_path):
    task, told = write(tmp_path / "task", {"kept": ""}), []
    with disk.opened(task) as top, disk.parent_of(top, b"d/" * 1500, made=[]):
        pass
    files.snapshot(task, MemoryChunks(), told.append)
    (warning,) = told
    assert code_in(warning) == "left_out"
    assert mentions(warning, "nested", "200 directories")
    assert files.disk_usage(task) >= 1500 * 512
    files.remove(task)
    assert not task.exists()


def test_any_file_mode_is_handled_as_an_ordinary_user(unprivileged):
    store, told, task = MemoryChunks(), [], unprivileged / "task"
    tree = write(unprivileged / "tree", {"a/b/file": "x" * 50_000, "b/file": "x", "c": "x"})
    (tree / "a").chmod(0o555)
    baseline = files.receive(files.snapshot(tree, store, pytest.fail), store, task)
    assert exactly(task) == exactly(tree)
    for name, mode in (("a/b", 0), ("b", 0o400), ("c", 0)):
        (task / name).chmod(mode)
    assert files.deleted(files.pack_changes(task, store, baseline, told.append), store) == []
    assert told == [f"{name} is not readable: left out" for name in ("a/b", "b", "c")]
    assert not disk.is_small([task])
    assert files.disk_usage(task) > 50_000
    task.chmod(0)
    files.remove(task)
    assert not task.exists()


@pytest.mark.parametrize("name", ["scans", "scans/1.png"])
def test_a_directory_with_unreadable_data_is_not_sent(unprivileged, name):
    write(unprivileged, {"scans/1.png": "x", "lost+found/1": "x"})
    for path in name, "lost+found":
        (unprivileged / path).chmod(0)
    with pytest.raises(files.DirectoryError, match=rf"receive {name} \(is not readable\)\."):
        files.send_directory(unprivileged, None, pytest.fail)


@pytest.mark.parametrize(
    ("script", "small"),
    [
        ("mkdir a; echo x > a/b; ln -s / root; mkfifo pipe", True),
        ("mkdir a; head -c 600000 /dev/urandom | tee b > a/b", False),
        ("touch $(seq 100)", False),
        ("mkdir -p $(seq -s/ 100)", False),
        ("cd ..; mv top other; ln -s other top", False),
    ],
)
def test_quick_size_check_never_underestimates_a_tree_of_a_mebibyte(tmp_path, script, small):
    (top := tmp_path / "top").mkdir()
    sh(top, script)
    assert disk.is_small([top]) == small


def test_a_sparse_file_is_refused_before_it_is_read(tmp_path):
    os.truncate(write(tmp_path, {"hole": ""}) / "hole", 1 << 33)
    with pytest.raises(files.DirectoryError, match="limit of 1000"):
        files.snapshot(tmp_path, store := MemoryChunks(), pytest.fail, files.Caps(size=1000))
    assert not store.chunks


def test_no_ignore_file_can_hang_the_node(loan):
    loan.turn(f"echo '{'*a' * 40}*b' > .gitignore; touch {'a' * 200}; mkfifo lib/.gitignore $(seq 30)")
    assert loan.changes() == {".gitignore": "modified", "a" * 200: "added"}
    (warning,) = loan.told[20:]
    assert code_in(warning) == "left_out"
    assert mentions(warning, "11 more", "named pipe")


@pytest.mark.long
def test_edit_that_keeps_size_and_mtime_is_detected(loan):
    loan.turn("echo UTIL > other; touch -r lib/util.py other; mv other lib/util.py; rm -rf .git")
    assert loan.changes() == {"lib/util.py": "modified"}


def test_borrower_cannot_send_a_git_directory(loan):
    root = files.snapshot(loan.directory, loan.store, pytest.fail)
    with pytest.raises(files.DirectoryError, match=r"\.git"):
        files.receive(root, loan.store, loan.task, repo=True)


def test_files_that_are_scattered_to_waste_time_are_refused(tmp_path, monkeypatch):
    monkeypatch.setattr("zenmesh.files.trees.unpacking._SPARE_LOADS", 10)
    packer = Packer(store := MemoryChunks())
    for number in range(20):
        packer.add(Entry(b"%02d" % number, Kind.FILE, 1, 0, store.put(bytes([number % 5]))))
    with pytest.raises(files.DirectoryError, match="scattered"):
        files.restore(packer.finish(), store, tmp_path)


@pytest.mark.parametrize("data", [b"", b"\x91\x01", msgspec.msgpack.encode({"stamps": {bytes(CHUNK): 1}})], ids=len)
def test_a_damaged_baseline_is_refused(tmp_path, data):
    with pytest.raises(files.DirectoryError, match="the checkpoint's list"):
        files.Baseline.load(data, tmp_path)
