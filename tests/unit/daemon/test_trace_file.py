"""The trace file: a full disk does not end the node, and log rotation gives a new file."""

from __future__ import annotations

from pathlib import Path

import pytest

from bootstrap.daemon.trace_file import open_trace
from tests.support.outcomes import mentions


def test_records_are_appended_also_after_the_file_was_moved(tmp_path: Path) -> None:
    path = tmp_path / "trace"
    path.write_text("before\n")
    with open_trace(path) as file:
        file.write("größe\n")
        assert path.read_text() == "before\ngröße\n", "it can be read at once"
        path.rename(tmp_path / "trace.1")
        file.write("after\n")
    assert path.read_text() == "after\n"
    assert path.stat().st_mode & 0o777 == 0o600


def test_full_disk_is_reported_once(caplog: pytest.LogCaptureFixture) -> None:
    with open_trace(Path("/dev/full")) as file:
        for _ in range(3):
            file.write("record\n")
    (record,) = caplog.records
    assert mentions(record.getMessage(), "/dev/full", "No space left on device", "dropping")


def test_unwritable_path_is_reported_immediately(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        open_trace(tmp_path / "missing" / "trace")
