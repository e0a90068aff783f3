"""Older nodes get only the fields that they know, because they ban a peer that sends too many CBOR items."""

from __future__ import annotations

import json
import os
import subprocess
import sys

import msgspec
import pytest

from mesh.protocol.core.sendable import for_earlier_versions
from mesh.protocol.spending import Usage
from mesh.protocol.work import messages
from tests.support import earlier, message_layouts
from wire import cbor


@pytest.mark.history
def test_each_message_goes_to_df3967e_with_its_own_fields_and_bounds(tmp_path):
    """A struct that grows must say in EARLIER_FIELDS how many fields it had."""
    source = earlier.unpack(tmp_path, earlier.BEFORE_CHECKPOINTS)
    command = [sys.executable, "-P", message_layouts.__file__]
    before = json.loads(subprocess.check_output(command, env=os.environ | {"PYTHONPATH": str(source)}))
    today = message_layouts.layouts()
    assert "resumes_ms" in str(before["84 AGENT_OFFERS"]), "it describes the structs inside of a body"
    for name, layout in before.items():
        assert json.dumps(today[name]) == json.dumps(layout), name


def test_the_fullest_result_stays_within_the_24_items_of_5b0be0d():
    checkpoint, check = messages.Checkpoint("claude", bytes(32), bytes(32)), messages.Check(1, "red")
    result = messages.TaskResult("run", b"1", usage=Usage(3, 4, 5), checkpoint=checkpoint, check=check)
    earlier = cbor.convert(cbor.decode(for_earlier_versions(result), items=24), messages.TaskResult)
    assert earlier == msgspec.structs.replace(result, usage=Usage(3, 4), checkpoint=None, check=None)
