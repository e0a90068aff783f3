"""Every kind of record becomes a log line, a line of the trace file, and a call of the display."""

from __future__ import annotations

import io
import json
import logging
import os
import subprocess
import sys
from types import SimpleNamespace

import pytest

from mesh.protocol.trace import TraceKind, TraceRecord
from mesh.runtime import reporting
from mesh.runtime.reporting import LOGGER, Reporting


@pytest.mark.matrix
@pytest.mark.parametrize("kind", TraceKind)
def test_every_kind_of_record_is_logged_and_written(kind: TraceKind, caplog: pytest.LogCaptureFixture) -> None:
    file = io.StringIO()
    record = TraceRecord(kind=kind, fields={"swarm": "alpha", "height": 3})
    with caplog.at_level(logging.DEBUG, LOGGER.name):
        Reporting(file).trace(record, 17)
    (line,) = caplog.records
    assert line.getMessage() == f"{kind.value} swarm=alpha height=3"
    assert json.loads(file.getvalue()).items() >= {"at_us": 17, "kind": kind.value, "swarm": "alpha"}.items()


LOG_A_HUNDRED = """
from mesh.runtime import reporting
reporting.LOG_BYTES = 1000
reporting.configure_logging("text")
for number in range(100):
    reporting.LOGGER.info("line %d", number)
"""


ACCEPT_WITHOUT_DESCRIPTORS = """
import errno, trio, trio.testing
from mesh.runtime import reporting

class Listener(trio.abc.Listener):
    async def accept(self):
        raise OSError(errno.EMFILE, "Too many open files")

    async def aclose(self):
        pass

async def serve():
    with trio.move_on_after(5):
        await trio.serve_listeners(print, [Listener()])

reporting.configure_logging("text")
trio.run(serve, clock=trio.testing.MockClock(autojump_threshold=0))
"""


def test_the_lines_of_one_round_are_written_together(monkeypatch: pytest.MonkeyPatch) -> None:
    writes = []
    monkeypatch.setattr(reporting._HANDLER.stream, "target", SimpleNamespace(write=writes.append, flush=list))
    monkeypatch.setattr(reporting._HANDLER, "formatter", None)
    with reporting.one_write():
        for text in "ab":
            reporting._HANDLER.handle(logging.makeLogRecord({"msg": text}))
    reporting._HANDLER.handle(logging.makeLogRecord({"msg": "c"}))
    assert writes == ["a\nb\n", "c\n"]


@pytest.mark.long
def test_a_listener_without_file_descriptors_does_not_flood_the_log() -> None:
    ended = subprocess.run([sys.executable, "-c", ACCEPT_WITHOUT_DESCRIPTORS], capture_output=True, check=True)
    assert ended.stderr.count(b"accept returned EMFILE") == 1


@pytest.mark.matrix
@pytest.mark.parametrize(("named", "rotates"), [("node.log", True), ("other.log", False)])
def test_a_log_is_rotated_only_if_it_is_the_named_file(tmp_path, named: str, rotates: bool) -> None:
    (tmp_path / "other.log").touch()
    with (tmp_path / "node.log").open("wb") as log:
        environment = {**os.environ, "ZENMESH_ROTATE_LOG": str(tmp_path / named)}
        subprocess.run([sys.executable, "-c", LOG_A_HUNDRED], stderr=log, env=environment, check=True)
    files = sorted(tmp_path.glob("node.log*"), reverse=True)
    numbers = [int(line.split()[-1]) for file in files for line in file.read_text().splitlines()]
    assert numbers == list(range(numbers[0], 100))
    assert (len(files), len(numbers) < 50) == (1 + rotates, rotates)
