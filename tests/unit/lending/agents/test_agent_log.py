"""An agent's log is bounded and safe for a terminal, and its last lines are reported."""

from __future__ import annotations

from pathlib import Path

import pytest

from lending.common.log import FILE_BYTES, LINE_BYTES, TAIL_CHARS, AgentLog
from lending.protocol.common.task_events import escaped


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("tabs\tand\nlines", "tabs\tand\nlines"),
        ("\x1b]0;title\x07", "\\x1b]0;title\\x07"),
        ("a\rb\x9b2J\x7f", "a\\rb\\x9b2J\\x7f"),
        ("right\u202eleft", "right\\u202eleft"),
        ("Straße 猫", "Straße 猫"),
    ],
)
def test_terminal_control_sequences_are_neutralized(text: str, shown: str) -> None:
    assert escaped(text) == shown


def test_output_chunks_are_joined_into_lines(tmp_path: Path) -> None:
    log = AgentLog(tmp_path / "log")
    for piece in (b"Stra\xc3", b"\x9fe\nhalf", b" a line", b"\r\nrest"):
        log.write(piece)
    assert (log.tail(), log.last) == ("Straße\nhalf a line\nrest", "half a line")
    log.note("it ended")
    assert (tmp_path / "log").read_text() == "Straße\nhalf a line\nrest\n[zenmesh] it ended\n"
    log.begin()
    assert (log.tail(), log.last) == ("", "")


@pytest.mark.long
def test_log_never_exceeds_its_size_limit(tmp_path: Path) -> None:
    log = AgentLog(tmp_path / "log")
    for number in range(400):
        log.write(b"%d " % number + b"x" * 20_000)
    sizes = [file.stat().st_size for file in tmp_path.iterdir()]
    assert len(sizes) == 2
    assert max(sizes) <= FILE_BYTES
    assert len(log.tail()) <= TAIL_CHARS + LINE_BYTES


def test_write_failure_only_drops_log_lines(tmp_path: Path) -> None:
    log = AgentLog(tmp_path / "missing" / "log")
    log.write(b"said\n")
    assert log.tail() == "said\n"
