"""A tool passes all of a model's arguments to its agent, or refuses the call."""

import pytest
import trio

from frontends.mcp.agent_tool import AgentTool
from zenmesh import UsageError
from zenmesh.contrib._remote import InvalidArguments, RemoteAgent

COUNTS = {"type": "object", "additionalProperties": {"type": "integer"}}
EXTRA = {"input": {"a": 1}, "b": 2}


def mcp_tool(input_schema: dict) -> AgentTool:
    return AgentTool({"type": "sum", "description": "", "input": input_schema, "output": {}, "hash": "ab"})


def test_an_argument_beside_the_wrapper_is_refused() -> None:
    assert mcp_tool(COUNTS).submit_arguments({"input": {"a": 1}})["input"] == {"a": 1}
    with pytest.raises(UsageError, match="unknown argument 'b'"):
        mcp_tool(COUNTS).submit_arguments(EXTRA)
    with pytest.raises(InvalidArguments, match="unknown argument 'b'"):
        trio.run(RemoteAgent("sum", "", COUNTS, None, {}, None).call, EXTRA)


def test_a_field_named_input_is_not_a_wrapper() -> None:
    tool = mcp_tool({"type": "object", "properties": {"input": {}, "b": {}}})
    assert tool.submit_arguments(EXTRA)["input"] == EXTRA
