"""The control API validates requests before a node sees them."""

from __future__ import annotations

import contextlib
import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

import lending.protocol.application  # noqa: F401  registers the operations of lending
from consensus.blocks import MAX_TX
from consensus.governance.proposals import Choice, Subject
from mesh.api import routes
from mesh.protocol.commands import (
    DraftTakeover,
    Failure,
    FailureKind,
    GetDecisions,
    GetMembers,
    GetProposals,
    GetStatus,
    Invite,
    Join,
    Leave,
    MemoryGet,
    MemoryPut,
    Propose,
    Success,
    TakeOver,
    Vote,
)

FEDERATION = "ab" * 32

ACCEPTED = [
    ("status", b"", GetStatus()),
    ("status", b"{}", GetStatus()),
    ("invite", b"", Invite()),
    ("invite", b'{"expires_s": 60}', Invite(expires_s=60)),
    ("memory/get", b'{"key": "k"}', MemoryGet(key="k")),
    ("memory/get", b'{"key": "k", "swarm": null}', MemoryGet(key="k")),
    ("memory/put", b'{"key": "k", "value": {"b":1.50}}', MemoryPut(key="k", value=b'{"b":1.50}')),
    ("memory/put", b'{"key": "k", "value": null}', MemoryPut(key="k", value=b"null")),
    ("join", json.dumps({"lan": True, "federation": FEDERATION}).encode(), Join(lan=True, federation=FEDERATION)),
    ("join", b'{"peer": "/ip4/1.2.3.4/tcp/1/p2p/12D3"}', Join(peer="/ip4/1.2.3.4/tcp/1/p2p/12D3")),
    ("members", b"", GetMembers()),
    ("proposals", b"", GetProposals()),
    ("leave", b"{}", Leave()),
    ("takeover/request", b"", DraftTakeover()),
    (
        "takeover/submit",
        json.dumps({"block": "ab" * 60_000, "signatures": ["cd"]}).encode(),
        TakeOver(block="ab" * 60_000, signatures=("cd",)),
    ),
    ("decisions", b"", GetDecisions()),
    ("decisions", b'{"since": 7}', GetDecisions(since=7)),
    ("decisions", b'{"proposal": "0af3"}', GetDecisions(proposal="0af3")),
    ("vote", b'{"proposal": "0a", "choice": "reject"}', Vote(proposal="0a", choice="reject")),
    (
        "propose",
        b'{"subject": "FEDERATION_POLICY", "action": "expel", "details": {"swarm": "ab"}, "wait": true}',
        Propose(subject="FEDERATION_POLICY", action="expel", details={"swarm": "ab"}, wait=True),
    ),
]

REFUSED = [
    ("no_such", b"", "no operation"),
    ("status", b'{"x": 1}', "no field 'x'"),
    ("status", b"[]", "not a JSON object"),
    ("status", b"\xff", "not a JSON object"),
    ("memory/put", b'{"key": "k"}', "requires the field 'value'"),
    ("memory/put", b'{"key": 1, "value": 1}', "key: Expected `str`"),
    ("memory/put", b'{"key": "k", "value": 1, "replicated": "yes"}', "replicated: Expected `bool`"),
    ("memory/put", b'{"key": "k", "value": "\\ud800"}', "not a JSON object"),
    ("memory/put", b'{"key": "k", "value": %s}' % (b"[" * 65 + b"]" * 65), "nested deeper"),
    ("memory/put", b'{"key": "k", "value": %s}' % (b"[" * 9000 + b"]" * 9000), "recursion|nested deeper"),
    ("memory/get", b'{"key": "%s"}' % (b"k" * 5000), "limit of 4096"),
    ("invite", b'{"expires_s": 0}', "expires_s"),
    ("invite", b'{"expires_s": 1000000000000000000}', "expires_s"),
    ("join", b'{"federation": "xyz"}', "must be a federation ID"),
    ("task/show", b'{"task": "xyz"}', '"xyz" is not a valid ID'),
    ("decisions", b'{"since": -1}', "since must be 0 or greater"),
    ("decisions", b'{"proposal": ""}', "1 to 32 hexadecimal digits"),
    ("decisions", b'{"proposal": "0AF3"}', "1 to 32 hexadecimal digits"),
    ("vote", b'{"proposal": "0a", "choice": "maybe"}', "one of " + ", ".join(Choice.__members__).lower() + ", got"),
    (
        "takeover/submit",
        b'{"block": "%s", "signatures": []}' % (b"ab" * 66_561),
        f"limit of {2 * (MAX_TX + 1024)}",
    ),
    ("takeover/submit", b'{"block": "ab"}', "requires the field 'signatures'"),
    ("takeover/submit", b'{"block": "ab", "signatures": "ab"}', "signatures: Expected `array`"),
    ("vote", b'{"proposal": "0a"}', "requires the field 'choice'"),
    ("invite", b'{"expires_s": "1"}', "expires_s: Expected `int`, got `str`"),
    (
        "task/say",
        b'{"task": "a", "text": "%s"}' % (b"x" * 100_001),
        "limit of 100000 characters: got 100001",
    ),
    ("task/submit-many", b'{"items": [{"input": %s}]}' % (b"[" * 65 + b"]" * 65), "nested deeper"),
    ("propose", b'{"subject": "WEATHER", "action": "a", "details": {}}', f"one of {', '.join(Subject)}, got"),
    ("propose", b'{"subject": "PRIORITY_CHANGE", "action": "a", "details": []}', "details: Expected `object`"),
    (
        "propose",
        b'{"subject": "PRIORITY_CHANGE", "action": "a", "details": {}, "deadline_s": 604801}',
        "between 1 and 604800",
    ),
    ("join", b'{"peer": "1.2.3.4:4001"}', "must be a multiaddr"),
]


@pytest.mark.parametrize(("name", "body", "operation"), ACCEPTED, ids=[f"{n} {b[:30]!r}" for n, b, _ in ACCEPTED])
def test_valid_request_is_accepted(name: str, body: bytes, operation: object) -> None:
    assert routes.parse(name, body) == operation


@pytest.mark.parametrize(("name", "body", "reason"), REFUSED, ids=[f"{n} {b[:40]!r}" for n, b, _ in REFUSED])
def test_invalid_request_is_rejected(name: str, body: bytes, reason: str) -> None:
    with pytest.raises(routes.BadRequest, match=reason):
        routes.parse(name, body)


@given(st.sampled_from(sorted(routes.OPERATIONS)), st.binary(max_size=200))
def test_any_bytes_parse_or_are_refused(name: str, body: bytes) -> None:
    with contextlib.suppress(routes.BadRequest):
        assert isinstance(routes.parse(name, body), routes.OPERATIONS[name])


json_values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | st.text(),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
    max_leaves=10,
)


@pytest.mark.long
@given(json_values)
def test_a_value_arrives_as_the_text_that_was_sent(value: object) -> None:
    text = json.dumps(value)
    operation = routes.parse("memory/put", f'{{"key": "k", "value": {text} }}'.encode())
    assert isinstance(operation, MemoryPut)
    assert json.loads(operation.value) == value


def test_every_failure_kind_has_its_status_code() -> None:
    assert set(routes.STATUS_CODES) == set(FailureKind)


def test_outcomes_map_to_status_codes_and_json_bodies() -> None:
    assert routes.answer(Success(result={"a": 1})) == (200, {"ok": True, "result": {"a": 1}})
    status, body = routes.answer(Failure(kind=FailureKind.NO_QUORUM, message="m", retry_after_s=1.5))
    assert status == 503
    assert body == {
        "ok": False,
        "error": {"kind": "no_quorum", "code": 5, "message": "m", "error_code": "no_quorum", "retry_after_s": 1.5},
    }


def test_read_only_operations_without_fields_accept_get() -> None:
    by_get = [name for name in routes.OPERATIONS if routes.by_get(name)]
    assert by_get == [
        "status", "peers", "members", "proposals", "takeover/request", "task/list", "agents", "leases"
    ]  # fmt: skip


def test_timeout_allows_for_waiting_on_a_decision() -> None:
    proposal = Propose(subject="PRIORITY_CHANGE", action="set_priority", details={}, deadline_s=600, wait=True)
    assert routes.patience_s(proposal) > 600
    assert routes.patience_s(GetStatus()) == 0
