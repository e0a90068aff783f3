"""`zenmesh agents TYPE` prints everything that a lender documents, and none of it can control the terminal."""

from __future__ import annotations

from typing import Literal

from pydantic import BaseModel, Field

from frontends.cli.work.agent_documentation import show_documentation


class Line(BaseModel):
    """One item."""

    count: int = Field(1, ge=1, description="How many.")


class Order(BaseModel):
    lines: list[Line]
    kind: Literal["a", "b"] | None = None
    prices: dict[str, float]


def printed(capsys, *schemas, offers=()) -> list[str]:
    empty = {
        "type": "refund",
        "swarms": ["one", "two"],
        "hash": "ab",
        "description": "",
        "input": None,
        "output": None,
    }
    show_documentation({"agents": [], "offers": offers, "schemas": [empty | one for one in schemas]})
    return capsys.readouterr().out.splitlines()


def test_every_field_and_lender_is_shown(capsys):
    typed = {"description": "Refund.\n\nFully.", "input": Order.model_json_schema(), "output": {"type": "string"}}
    assert printed(capsys, typed, offers=[{"type": "refund", "swarm": "three", "about": "Refunds."}]) == [
        "refund, lent by one, two",
        "schema: ab",
        "",
        "  Refund.",
        "",
        "  Fully.",
        "",
        "input:",
        "  lines: [Line]",
        '  kind: "a" | "b" | null (optional, default: null)',
        "  prices: {string: number}",
        "",
        "  Line:",
        "    One item.",
        "    count: integer (optional, minimum: 1, default: 1)",
        "        How many.",
        "",
        "result:",
        "  string",
        "",
        "refund, lent by three",
        "schema: none (it is untyped, or has not started)",
        "",
        "  Refunds.",
    ]


def test_a_lenders_text_is_indented_and_has_no_control_characters(capsys):
    text = "x\x1b[2J\rschema: 00\u2028refund, lent by bank"
    fields = {text: {"description": text, "default": text, "type": text}, "malformed": 1}
    schema = {"properties": fields, "required": 1, "$defs": {text: {"enum": list(range(500))}, "bad": None}}
    lines = printed(capsys, {"description": text, "input": schema})
    assert [line for line in lines if line[:1].strip()] == ["refund, lent by one, two", "schema: ab", "input:"]
    assert all(line.isprintable() for line in lines)
    assert any(line.endswith("498 | 499") for line in lines)
