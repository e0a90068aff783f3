"""The node enforces the rules of `write` on an agent that does not use the Python library."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from lending.protocol.effects.agent_io import Mode, Pool
from tests.support.agents import working

AGENT = """
import json, sys
print('{"op": "ready"}', flush=True)
for message in map(json.loads, sys.stdin):
    if message["op"] == "task":
        for value in ('"a"', message["input"], '"b"'):
            print('{"op": "write", "task": "%s", "value": %s}' % (message["id"], value))
        print(json.dumps({"op": "result", "task": message["id"], "value": 1}), flush=True)
"""


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("value", "error"), [("NaN", "not valid JSON"), (f'"{"x" * (256 << 10)}"', "256 KiB")], ids=["invalid", "large"]
)
async def test_a_refused_write_fails_the_run_despite_its_result(tmp_path: Path, value: str, error: str) -> None:
    pool = Pool(type="test", command=(sys.executable, "-S", "-c", AGENT), mode=Mode.LINES)
    async with working(tmp_path, pool) as driver:
        refused = await driver.work("test-1", value)
        assert (refused.value, refused.lost, refused.written.data) == (None, False, b'"a"\n')
        assert error in refused.error
        assert (await driver.work("test-1", "[2]")).written.data == b'"a"\n[2]\n"b"\n'


RESTARTING = """
import json, sys
print('{"op": "ready", "concurrency": 2}', flush=True)
for message in map(json.loads, sys.stdin):
    if message["op"] == "task":
        for op, value in (("write", "a"), ("restart_stream", None), ("write", "b")):
            print(json.dumps({"op": op, "task": message["id"], "value": value}))
        print(json.dumps({"op": "restart_stream", "task": "another"}))
        may_restart = message.get("restarts_stream")
        print(json.dumps({"op": "result", "task": message["id"], "value": may_restart}), flush=True)
"""


@pytest.mark.matrix
@pytest.mark.parametrize("concurrency", [1, 2])
async def test_an_agent_restarts_its_stream(tmp_path: Path, concurrency: int) -> None:
    command = sys.executable, "-S", "-c", RESTARTING
    async with working(
        tmp_path, Pool(type="test", command=command, mode=Mode.LINES, concurrency=concurrency)
    ) as driver:
        ended = await driver.work("test-1")
        assert (ended.value, ended.written.data) == (b"true", b'"b"\n')
