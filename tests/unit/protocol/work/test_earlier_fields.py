"""Released nodes count the items of a message, and ban a sender that passes their limit."""

from __future__ import annotations

import msgspec
import pytest
from msgspec import inspect

from mesh.protocol.core.sendable import for_earlier_versions
from mesh.protocol.spending import Usage
from mesh.protocol.work import messages
from mesh.protocol.work.migration import messages as moves
from wire import cbor

# How many fields each struct had in df3967e, which 5b0be0d accepts too. The others have not changed since 5b0be0d.
FIELDS = {
    "Usage": 2, "Offer": 8, "LeaseRequest": 8, "LeaseRefusal": 7, "TaskOrder": 18, "TaskProgress": 4,
    "TaskResult": 16, "MoveRequest": 14, "MoveHandoff": 5,
}  # fmt: skip


@pytest.mark.parametrize("name", FIELDS)
def test_a_struct_that_grows_says_how_many_fields_it_had(name):
    struct = Usage if name == "Usage" else getattr(messages, name, None) or getattr(moves, name)
    assert getattr(struct, "EARLIER_FIELDS", len(inspect.type_info(struct).fields)) == FIELDS[name]


def test_the_fullest_result_stays_within_the_24_items_of_5b0be0d():
    checkpoint, check = messages.Checkpoint("claude", bytes(32), bytes(32)), messages.Check(1, "red")
    result = messages.TaskResult("run", b"1", usage=Usage(3, 4, 5), checkpoint=checkpoint, check=check)
    earlier = cbor.convert(cbor.decode(for_earlier_versions(result), items=24), messages.TaskResult)
    assert earlier == msgspec.structs.replace(result, usage=Usage(3, 4), checkpoint=None, check=None)
