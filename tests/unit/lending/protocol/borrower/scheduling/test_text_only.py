"""A borrower and its lender agree on which tasks are text-only, and may therefore run on a lender's own project."""

import pytest

from lending.protocol.borrower.records.task import Task
from lending.protocol.effects.agent_io import After, Chat, Project, SteeringMessage
from lending.protocol.messages.saved_progress import PROGRAM
from lending.protocol.messages.task_messages import Checkpoint, Remark

ROOT = bytes(range(32))


@pytest.mark.parametrize(
    ("fields", "brings_files"),
    [
        ({}, False),
        ({"model": "small", "plan": True}, False),
        ({"after": ("earlier",)}, False),
        ({"after": ("earlier",), "given": After(changes=ROOT)}, True),
        ({"files": ROOT}, True),
        ({"input_files": ROOT}, True),
        ({"attachments": (ROOT,)}, True),
        ({"remarks": (Remark("one", "continue"),), "chat": Chat()}, False),
        ({"remarks": (Remark("one", "see this", (ROOT,)),)}, True),
        ({"chat": Chat(unheard=(SteeringMessage(id="one", text="see this", attachments=(ROOT,)),))}, True),
        ({"personal": ROOT}, True),
        ({"checkpoint": Checkpoint("codex", changes=ROOT)}, True),
        ({"checkpoint": Checkpoint(PROGRAM, state=ROOT)}, True),
        ({"want_files": True}, True),
        ({"repo": True}, True),
        ({"history": True}, True),
        ({"project": Project(check="make test")}, True),
    ],
)
def test_a_task_brings_files_exactly_if_its_order_does(fields, brings_files):
    task = Task(id="a" * 32, number=1, key="key", type="coder", input=b"", submitted_ms=0, **fields)
    assert task.brings_files is brings_files
    assert task.order(0).brings_files is brings_files
