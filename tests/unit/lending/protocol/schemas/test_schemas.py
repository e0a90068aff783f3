"""Borrowers fetch the schemas of typed agents, and learn why such an agent failed."""

from __future__ import annotations

import hashlib
import json

import pytest

from frontends.cli.work.agent_schemas import summarize
from lending.protocol.commands.task_commands import GetAgents
from lending.protocol.directory.schemas import GetSchema
from lending.protocol.effects.agent_io import AgentReady
from lending.protocol.schemas import SchemaAnswer, SchemaRequest, parse_schema
from mesh.protocol.commands import FailureKind
from tests.support.lenders import Tap, ask, ended, forge, lenders, pool, restart, shown, submit, tell
from wire.time import SECOND
from wire.types import MessageType

SCHEMA = {"description": "Refund an order.", "input": {"type": "integer"}, "output": {"type": "string"}}
TEXT = json.dumps(SCHEMA).encode()


def publish(sim, lender, text=TEXT):
    tell(sim, lender, AgentReady(agent="indexer-1", type="indexer", schema=text))


def schema(sim, name="alpha", **fields):
    return ask(sim, name, GetSchema(type="indexer", **fields))


def failure(sim, **fields):
    return sim.world.ask(sim["alpha"], GetSchema(**{"type": "indexer", **fields}), 60 * SECOND)


def test_schema_is_offered_by_hash_and_fetched_on_demand():
    sim, _ = lenders(beta=pool(about="Indexes."))
    untyped = {"type": "indexer", "swarms": ["beta"], "hash": None, "input": None, "output": None}
    assert schema(sim) == {**untyped, "description": "Indexes."}
    tap, digest = Tap(sim), hashlib.sha256(TEXT).hexdigest()[:32]
    publish(sim, "beta")
    assert [offer["schema"] for offer in ask(sim, "alpha", GetAgents())["offers"]] == [digest]
    assert not tap.to("beta", MessageType.SCHEMA_REQUEST, SchemaRequest)
    assert schema(sim) == schema(sim) == schema(sim, "beta") == {**untyped, "hash": digest, **SCHEMA}
    assert len(tap.to("beta", MessageType.SCHEMA_REQUEST, SchemaRequest)) == 2
    publish(sim, "beta", b'{"description": "new\\u001b[2J"}')
    assert schema(sim)["description"] == "new\\x1b[2J"


def test_own_schema_is_preferred_and_a_lender_can_be_named():
    sim, _ = lenders(beta=pool(), gamma=pool())
    publish(sim, "beta")
    publish(sim, "gamma", b'{"description": "other"}')
    assert schema(sim)["swarms"] == ["beta"]
    assert schema(sim, "gamma")["description"] == schema(sim, swarm="gamma")["description"] == "other"
    publish(sim, "gamma")
    assert schema(sim)["swarms"] == ["beta", "gamma"]


def test_private_schema_is_not_sent_to_other_members():
    sim, _ = lenders(beta=pool(lend_to=("gamma",)))
    publish(sim, "beta")
    tap = Tap(sim)
    forge(sim, "alpha", "beta", MessageType.SCHEMA_REQUEST, SchemaRequest("indexer"))
    assert tap.to("alpha", MessageType.SCHEMA, SchemaAnswer) == [SchemaAnswer("indexer", b"")]
    sim.world.run(3 * SECOND)
    assert failure(sim).message.code == "unknown_agent_type"


def test_invalid_or_unrequested_schema_is_not_used():
    sim, _ = lenders(beta=pool())
    forge(sim, "gamma", "alpha", MessageType.SCHEMA, SchemaAnswer("indexer", TEXT))
    publish(sim, "beta", b'{"input": 1}')
    assert failure(sim).kind is FailureKind.FAILED


def test_unreachable_lender_is_a_temporary_error():
    sim, _ = lenders(beta=pool())
    publish(sim, "beta")
    sim.world.crash(sim["beta"])
    assert [failure(sim).kind, failure(sim).kind] == [FailureKind.BUSY] * 2


@pytest.mark.parametrize(
    "text",
    [
        b"[]",
        b'{"description": "\xff"}',
        b'{"description": "%s"}' % (b"x" * 65536),
        b'{"input": {"maximum": 1e999}}',
        b'{"input": {"anyOf": [{"$ref": "file:///schema.json"}]}}',
        b'{"output": {"enum": %s%s}}' % (b"[" * 65, b"]" * 65),
        b'{"output": {"enum": %s%s}}' % (b"[" * 30000, b"]" * 30000),
    ],
    ids=range(7),
)
def test_malformed_schema_is_rejected(text):
    with pytest.raises(ValueError):
        parse_schema(text)


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ({}, "any"),
        (
            {"properties": {"id": {"type": "integer"}, "tags": {"type": "array", "items": {"enum": ["a", 1]}}}},
            '{id?: integer, tags?: ["a" | 1]}',
        ),
        (
            {"$ref": "#/$defs/A", "$defs": {"A": {"properties": {"a": {"$ref": "#/$defs/A"}}, "required": ["a"]}}},
            "{a: A}",
        ),
        ({"$ref": "#/$defs/A", "$defs": {"A": {"$ref": "#/$defs/A", "enum": 1}}}, "A"),
        ({"properties": {"a\nb": 1}, "required": 1, "anyOf": 1, "$defs": 1}, "{a b?: any}"),
    ],
)
def test_any_schema_is_summarized_on_one_line(value, expected):
    assert summarize(value) == expected


@pytest.mark.parametrize(
    ("reported", "expected"),
    [
        ({"error_type": "InvalidInput", "invalid_input": True}, (1, "invalid_input", "InvalidInput")),
        ({"error_type": "CardDeclined"}, (2, "run_failed", "CardDeclined")),
        ({"error_type": "not: a name"}, (2, "run_failed", None)),
    ],
)
def test_error_type_is_stored_and_invalid_input_is_not_retried(reported, expected):
    sim, agents = lenders(beta=pool())
    agents.takes, agents.fails, agents.ends = SECOND, lambda run: "no", lambda run: reported
    task = ended(sim, submit(sim, retries=1))
    restart(sim, "alpha")
    for row in (task, shown(sim, task)):
        assert (row["attempt"], row["error_code"], row["error_type"]) == expected
    assert {run.order.caller for run in agents.runs} == {"alpha"}
