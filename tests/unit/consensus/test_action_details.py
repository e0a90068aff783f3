"""Each field of an action's details is tested within, at and beyond its bounds. Errors name the field."""

from __future__ import annotations

import re

import pytest

from consensus.governance.actions import ACTIONS, check_details, encode_details, read_directive
from consensus.governance.state import Directive
from tests.support.chain_builder import swarm
from wire.errors import UsageError

DAY_MS = 86_400_000
BETA = swarm("beta").hex()

GOOD: dict[str, dict[str, object]] = {
    "allocate_agents": {"lender": BETA, "borrower": BETA, "agent_type": "coder", "count": 1, "duration_ms": 1},
    "preempt_lease": {"lease": "ab"},
    "set_priority": {"kind": "task", "target": "t1", "priority": "high"},
    "admit": {"certificate": "ab"},
    "expel": {"swarm": BETA, "reason": ""},
    "reinstate": {"swarm": BETA, "reason": ""},
    "set_weight": {"swarm": BETA, "weight": 1},
    "set_parameter": {"name": "admission", "value": "open"},
    "set_policy": {},
    "set_protocol_version": {"version": 2},
    "zenmesh:replace_voter": {"new": BETA, "voters": "ab"},
    "zenmesh:expire_workers": {"swarms": [BETA]},
    "zenmesh:readmit_workers": {"swarms": [BETA]},
    "zenmesh:restore_majority": {"voters": "ab"},
}

# (action, field, valid values, invalid values)
BOUNDS: list[tuple[str, str, list[object], list[object]]] = [
    ("allocate_agents", "lender", [BETA], [BETA.upper(), BETA[:-1], BETA + "ab", BETA + "\n", "", 1, None]),
    ("allocate_agents", "borrower", [BETA], [BETA[:-1], None]),
    ("allocate_agents", "agent_type", ["x", "x" * 64], ["", "x" * 65, 1]),
    ("allocate_agents", "count", [1, 1000], [0, 1001, True, "1"]),
    ("allocate_agents", "duration_ms", [1, 30 * DAY_MS], [0, 30 * DAY_MS + 1]),
    ("allocate_agents", "priority", ["low", "normal", "high", "critical"], ["urgent", 1]),
    ("preempt_lease", "lease", ["ab", "ab" * 20_000], ["", "a", "AB", "ab" * 20_001, "ab\n"]),
    ("preempt_lease", "reason", ["", "x" * 512], ["x" * 513]),
    ("set_priority", "kind", ["task", "lease", "swarm"], ["agent"]),
    ("set_priority", "target", ["x", "x" * 128], ["", "x" * 129]),
    ("set_priority", "priority", ["low"], ["lower"]),
    ("admit", "certificate", ["ab", "ab" * 20_000], ["", "abc", "ab" * 20_001]),
    ("admit", "inviter", [None, BETA], ["beta"]),
    ("expel", "swarm", [BETA], ["beta"]),
    ("expel", "reason", ["x" * 512], ["x" * 513, None]),
    ("reinstate", "swarm", [BETA], ["beta"]),
    ("reinstate", "reason", ["x" * 512], ["x" * 513]),
    ("set_weight", "swarm", [BETA], ["beta"]),
    ("set_weight", "weight", [1, 1_000_000], [-1, 1_000_001]),
    ("set_policy", "swarm", [None, BETA], ["beta"]),
    ("set_policy", "max_agents", [None, 0, 100_000], [-1, 100_001]),
    ("set_policy", "max_duration_ms", [None, 1, 30 * DAY_MS], [0, 30 * DAY_MS + 1]),
    ("set_policy", "allowed_types", [None, [], ["x"] * 64], [["x"] * 65, [""], "coder"]),
    ("set_policy", "read", [True, False], [1, None]),
    ("set_policy", "write", [True, False], [0, None]),
    ("set_protocol_version", "version", [1, 1 << 31], [0, (1 << 31) + 1]),
]
FITS = [(action, field, value) for action, field, fits, _ in BOUNDS for value in fits]
TOO_MUCH = [(action, field, value) for action, field, _, bad in BOUNDS for value in bad]


def short(value: object) -> str:
    return f"{value!r:.20}"


@pytest.mark.parametrize(("action", "field", "value"), FITS, ids=short)
def test_a_field_within_its_bounds_is_accepted(action: str, field: str, value: object) -> None:
    check_details(ACTIONS[action].subject, action, {**GOOD[action], field: value})


@pytest.mark.parametrize(("action", "field", "value"), TOO_MUCH, ids=short)
def test_invalid_field_is_named_in_the_error(action: str, field: str, value: object) -> None:
    with pytest.raises(UsageError, match=rf"`\$\.{field}"):
        check_details(ACTIONS[action].subject, action, {**GOOD[action], field: value})


TOLD = {
    "allocate_agents": "lender, borrower, agent_type, count, duration_ms, [priority (low, normal, high, critical)]",
    "preempt_lease": "lease, [reason]",
    "set_priority": "kind (task, lease, swarm), target, priority (low, normal, high, critical)",
    "admit": "certificate, [inviter], [no_vote], [fleet]",
    "expel": "swarm, reason, [with_invited]",
    "reinstate": "swarm, reason",
    "set_weight": "swarm, weight",
    "set_parameter": "name, value",
    "set_policy": "[swarm], [max_agents], [max_duration_ms], [allowed_types], [read], [write], [positions]",
    "set_protocol_version": "version",
    "zenmesh:replace_voter": "new, voters, [old]",
    "zenmesh:expire_workers": "swarms",
    "zenmesh:readmit_workers": "swarms",
    "zenmesh:restore_majority": "voters",
}


@pytest.mark.parametrize("action", ACTIONS)
@pytest.mark.parametrize("wrong", [{"colour": 1}, {"reason": 7, "swarm": 7, "name": 7}], ids=["unknown", "misfit"])
def test_error_for_invalid_details_describes_the_expected_details(action: str, wrong: dict[str, object]) -> None:
    known = {name: value for name, value in wrong.items() if name in TOLD[action]} or {"colour": 1}
    with pytest.raises(UsageError, match=re.escape(f"valid fields are {TOLD[action]}") + r"\Z"):
        check_details(ACTIONS[action].subject, action, known)


@pytest.mark.parametrize(
    ("name", "value", "why"),
    [
        ("quorum", "none", "invalid value 'none' for quorum: Invalid enum value 'none' (auto, byzantine)"),
        ("admission", "all", "invalid value 'all' for admission: Invalid enum value 'all' (ticket, vote, open)"),
        ("entries_per_owner", "many", "invalid value 'many' for entries_per_owner: Expected `int`, got `str`"),
    ],
)
def test_error_for_an_invalid_parameter_describes_the_accepted_values(name: str, value: object, why: str) -> None:
    with pytest.raises(UsageError, match=re.escape(why) + r"\Z"):
        check_details(ACTIONS["set_parameter"].subject, "set_parameter", {"name": name, "value": value})


@pytest.mark.parametrize("action", ACTIONS)
def test_each_missing_required_field_is_named(action: str) -> None:
    check_details(ACTIONS[action].subject, action, GOOD[action])
    for field in GOOD[action]:
        rest = {name: value for name, value in GOOD[action].items() if name != field}
        with pytest.raises(UsageError, match=f"missing required field `{field}`"):
            check_details(ACTIONS[action].subject, action, rest)


@pytest.mark.parametrize("name", ["allocate_agents", "preempt_lease"])
def test_a_directive_decodes_to_the_decided_details(name: str) -> None:
    details = check_details(ACTIONS[name].subject, name, GOOD[name])
    directive = Directive(action=type(details).__name__, details=encode_details(details), time_ms=1)
    assert read_directive(directive) == details
