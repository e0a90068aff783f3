"""A worker batches tokens without reordering them, and without waiting for its next message."""

from __future__ import annotations

import io

from tests.support.processes import patiently
from zenmesh.agent.process import line_writer


def test_held_lines_precede_the_next_message_or_are_written_by_themselves(monkeypatch):
    monkeypatch.setattr(line_writer, "monotonic", lambda: 100.0)
    writer = line_writer.LineWriter(output := io.BytesIO())
    with writer._lock:  # it keeps the thread from writing
        for line in (b"first", b"second", b"third"):
            writer.write_soon(line)
        assert output.getvalue() == b"first\n"
        writer.write(b"result")
        writer.write_soon(b"last")
        assert output.getvalue() == b"first\nsecond\nthird\nresult\n"
    assert any(output.getvalue().endswith(b"result\nlast\n") for _ in patiently(30))
