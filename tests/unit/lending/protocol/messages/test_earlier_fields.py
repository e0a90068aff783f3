"""Older nodes get only the fields that they know, because they ban a peer that sends too many CBOR items."""

from __future__ import annotations

import json
import os
import subprocess
import sys

import msgspec
import pytest

from lending.protocol.costs.spending import Usage
from lending.protocol.effects.agent_io import MAX_NAMED, CheckedTree
from lending.protocol.messages import task_messages as messages
from mesh.protocol.core.sendable import for_earlier_versions, sendable
from tests.support import earlier, message_layouts
from wire import cbor
from wire.types import MessageType


@pytest.mark.long
@pytest.mark.history
def test_each_message_goes_to_df3967e_with_its_own_fields_and_bounds(tmp_path):
    """A struct that grows must say in EARLIER_FIELDS how many fields it had."""
    source = earlier.unpack(tmp_path, earlier.BEFORE_CHECKPOINTS)
    command = [sys.executable, "-P", message_layouts.__file__]
    before = json.loads(subprocess.check_output(command, env=os.environ | {"PYTHONPATH": str(source)}))
    today = json.loads(json.dumps(message_layouts.layouts()))
    today["114 TASK_RESULT"][0] -= 1 << 20  # the room for a stream, which is never sent to an older node
    assert "resumes_ms" in str(before["84 AGENT_OFFERS"]), "it describes the structs inside of a body"
    for name, layout in before.items():
        assert json.dumps(today[name]) == json.dumps(layout), name


def test_largest_result_stays_within_the_24_items_of_5b0be0d():
    checkpoint, check = messages.Checkpoint("claude", bytes(32), bytes(32)), messages.Check(1, "red")
    result = messages.TaskResult("run", b"1", usage=Usage(3, 4, 5), checkpoint=checkpoint, check=check)
    earlier = cbor.convert(cbor.decode(for_earlier_versions(result), items=24), messages.TaskResult)
    assert earlier == msgspec.structs.replace(result, usage=Usage(3, 4), checkpoint=None, check=None)


@pytest.mark.long
@pytest.mark.history
def test_ae92933_reads_the_largest_result_with_a_checked_tree(tmp_path):
    names = ("x" * 128,) * MAX_NAMED
    result = messages.TaskResult(
        "run",
        b"1",
        usage=Usage(3, 4, 5),
        checkpoint=messages.Checkpoint("claude", bytes(32), bytes(32)),
        check=messages.Check(0, "green", 2, CheckedTree("a" * 64, "b" * 32, names, names)),
        heard=tuple(map(str, range(messages.MAX_REMARKS))),
        proposal=messages.Proposal(bytes(16), 1, 1, 1, 1, "diff"),
    )
    read = (
        "import sys; from wire import cbor; from mesh.protocol.work.messages import TaskResult; "
        "data = sys.stdin.buffer.read(); items = cbor.most_items(TaskResult); "
        "print(cbor.convert(cbor.decode(data, items=items), TaskResult).check)"
    )
    source = earlier.unpack(tmp_path, earlier.BEFORE_ONE_TREE)
    _, payload = sendable(MessageType.TASK_RESULT, result)
    printed = subprocess.check_output([sys.executable, "-c", read], input=payload, cwd=source)
    assert printed == b"Check(exit_status=0, output='green', rounds=2)\n"
