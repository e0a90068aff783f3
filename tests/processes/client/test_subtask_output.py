"""A parent task gets a clear error if its subtask's output exceeds the size limit of a call."""

import shlex
import sys

import pytest

pytestmark = [pytest.mark.processes, pytest.mark.long]

PARENT = """
import zenmesh
try:
    zenmesh.connect().submit("shell", text="yes | head -c 3000000").result(60)
except zenmesh.UsageError as error:
    print(error)
"""


def test_reading_oversized_subtask_output_reports_the_limit(node):
    task = node.submit("shell", text=shlex.join([sys.executable, "-c", PARENT]), subtask_depth=1)
    assert "larger than 1 MiB" in task.result(90)
