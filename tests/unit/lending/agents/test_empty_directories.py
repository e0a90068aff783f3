"""The quick check for an empty workspace notices every change that an agent can make."""

import os
import time

import pytest

from lending.workspaces import empty_directories
from lending.workspaces.empty_directories import EmptyDirectories
from tests.support.processes import patiently


def write_and_restore_mtime(work):
    before = work.stat()
    (work / "file").touch()
    os.utime(work, ns=(before.st_atime_ns, before.st_mtime_ns))


def replace_with_symlink(work):
    work.rename(elsewhere := work.parent.with_name("elsewhere"))
    work.symlink_to(elsewhere)


CHANGES = {
    "file with a restored mtime": write_and_restore_mtime,
    "sibling": lambda work: work.with_name("other").mkdir(),
    "symlink": replace_with_symlink,
    "removed": lambda work: work.rmdir(),
    "read-only": lambda work: work.chmod(0o500),
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_change_is_noticed_immediately_and_later(tmp_path, monkeypatch, change):
    monkeypatch.setattr(empty_directories, "RACY_NS", 20_000_000)
    (work := tmp_path / "top" / "work").mkdir(parents=True)
    directories = EmptyDirectories([work.parent, work])
    assert any(directories.are_known_empty() for _ in patiently(10))
    CHANGES[change](work)
    assert not directories.are_known_empty()
    monkeypatch.setattr(empty_directories, "RACY_NS", 0)
    assert not directories.are_known_empty()
    assert not directories.are_known_empty()


def test_a_recent_timestamp_is_not_trusted(tmp_path, monkeypatch):
    monkeypatch.setattr(time, "time_ns", lambda: tmp_path.stat().st_ctime_ns + 10**9)
    assert not EmptyDirectories([tmp_path]).are_known_empty()


def test_an_emptied_directory_that_still_uses_disk_space_is_not_skipped(tmp_path, monkeypatch):
    monkeypatch.setattr(empty_directories, "RACY_NS", 0)
    for number in range(400):
        (tmp_path / f"{number:0200}").touch()
    for file in list(tmp_path.iterdir()):
        file.unlink()
    has_shrunk = 512 * tmp_path.stat().st_blocks <= 64 << 10  # depends on the file system
    assert EmptyDirectories([tmp_path]).are_known_empty() == has_shrunk
