"""The form that approves a change request shows all of its text, and accepting it unchanged means yes."""

from __future__ import annotations

import pytest
from rich.cells import cell_len

pytestmark = pytest.mark.long  # `mcp` is slow to import

QUESTION = "Allow the agent to request this change from alice/api? It will be submitted as your task:"


@pytest.mark.parametrize(
    "text", ["Add a field.", "Add a field. " * 300, "one\n\n  two\nthree", "注文" * 100, "x" * 500]
)
def test_form_fits_the_dialog_of_claude_code(text):
    from mcp.server.elicitation import render_elicitation_schema

    from frontends.mcp.requesting import consent_form

    question = QUESTION + "".join(f"\n> {line}" for line in text.splitlines())
    assert consent_form(question, "another client").message == question
    form = consent_form(question, "claude-code")
    lines = form.message.splitlines()
    assert len(lines) <= 4
    for field in render_elicitation_schema(form.schema)["properties"].values():
        if "oneOf" in field:
            assert cell_len(field["oneOf"][0]["title"]) <= 48
            lines += [field["oneOf"][0]["title"], field.get("description", "")]
    assert max(map(cell_len, lines)) <= 72
    assert "".join("".join(lines).split()).replace(">", "") == "".join((QUESTION + text).split())
    assert form.schema.model_validate({}).send


@pytest.mark.parametrize("mode", ["auto", "legacy"])
@pytest.mark.parametrize(
    ("action", "content", "approved"),
    [
        ("accept", None, True),
        ("accept", {}, True),
        ("accept", {"send": True}, True),
        ("accept", {"send": False}, False),
        ("decline", None, False),
        ("cancel", None, False),
    ],
)
def test_only_an_accepted_form_approves_the_request(mode, action, content, approved):
    import anyio
    from mcp import Client
    from mcp.server.mcpserver import MCPServer
    from mcp.types import ElicitResult

    from frontends.mcp.requesting import request_change
    from frontends.mcp.server import _tool

    answers = []

    def node(operation, fields):
        answers.extend([fields["approved"]] if "approved" in fields else [])
        return {"state": "unapproved", "question": QUESTION}

    async def user(context, question):
        return ElicitResult(action=action, content=content)

    async def request():
        server = MCPServer("test")
        server.add_tool(request_change(node, _tool), "request_change", structured_output=False)
        async with Client(server, elicitation_callback=user, mode=mode) as client:
            await client.call_tool("request_change", {"project": "api", "request": "Add a field."})

    anyio.run(request)
    assert answers == [approved]
