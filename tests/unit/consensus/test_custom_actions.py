"""A CUSTOM proposal takes any JSON object that all readers understand alike, under a name that is not built in."""

from __future__ import annotations

import pytest

from consensus.fields import is_name
from consensus.governance.actions import (
    ACTIONS,
    check_details,
    encode_details,
    from_full_name,
    plain_details,
    read_details,
)
from consensus.governance.proposals import Subject
from wire.errors import DecodeError, UsageError


def test_details_round_trip() -> None:
    details = {"share": 0.25, "to": ["zürich", None, True], "swarm": {"a": -(2**63), "b": 2**64 - 1}}
    raw = encode_details(check_details(Subject.CUSTOM, "deploy", details))
    assert raw.startswith('{"share":0.25,"to":["zürich",null,true],'.encode())
    assert plain_details(Subject.CUSTOM, raw) == details


@pytest.mark.parametrize(
    "raw", [b"{}", b'{"a":"%s"}' % (b"x" * 4088), b'{"a":%s}' % (b"[" * 15 + b"]" * 15)], ids=len
)
def test_details_at_the_limits_are_accepted(raw: bytes) -> None:
    assert encode_details(read_details(Subject.CUSTOM, "deploy", raw)) == raw


@pytest.mark.parametrize(
    ("raw", "why"),
    [
        (b"[]", "must be a JSON object"),
        (b"\xa0", "must be a JSON object"),
        (b'{"a":1,"a":2}', "duplicate key"),
        (b'{"a":NaN}', "64 bits"),
        (b'{"a":1e999}', "64 bits"),
        (b'{"a":18446744073709551616}', "64 bits"),
        (b'{"\\ud800":1}', "not valid Unicode"),
        (b'{"a":%s}' % (b"[" * 16 + b"]" * 16), "deeper than 16"),
        (b'{"a":"%s"}' % (b"x" * 4089), "4097 bytes, which exceeds the limit of 4096"),
    ],
    ids=lambda value: repr(value)[:30],
)
def test_invalid_details_are_refused(raw: bytes, why: str) -> None:
    with pytest.raises(DecodeError, match=why):
        read_details(Subject.CUSTOM, "deploy", raw)


@pytest.mark.parametrize(("action", "why"), [("expel", "another name"), ("Deploy v2", "invalid action name")])
def test_name_must_be_plain_and_not_built_in(action: str, why: str) -> None:
    with pytest.raises(DecodeError, match=why):
        read_details(Subject.CUSTOM, action, b"{}")
    with pytest.raises(UsageError, match=why):
        from_full_name(f"custom:{action}")


def test_full_action_name_determines_the_subject() -> None:
    assert from_full_name("custom:deploy") == (Subject.CUSTOM, "deploy")
    assert from_full_name("expel") == (Subject.FEDERATION_POLICY, "expel")
    with pytest.raises(UsageError, match="or custom:NAME"):
        from_full_name("deploy")


def test_new_built_in_actions_cannot_collide_with_custom_names() -> None:
    of_rules_7 = "admit allocate_agents expel preempt_lease reinstate set_parameter set_policy set_priority"
    assert sorted(filter(is_name, ACTIONS)) == [*of_rules_7.split(), "set_protocol_version", "set_weight"]
