"""A scenario file is validated before it runs, and each error gives the line and the valid choices."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from chaos.live.settings import settings_of
from chaos.scenarios.named import NAMED, named
from chaos.scenarios.scenario import dump, load
from chaos.scenarios.submissions import arguments_of, request_of
from chaos.validation import written_actions
from frontends.cli.chaos.files import read
from tests.support.documents import ROOT
from wire.errors import UsageError
from zenmesh.common.settings import SETTINGS

POOL = {"type": "billing", "command": ["cat"]}
TASK = {"do": "task", "host": "s1", "type": "billing"}
PROPOSE = {"do": "propose", "host": "s1"}


def write(folder: Path, action: dict[str, Any], **fields: Any) -> Path:
    """Write a scenario in which `fields` are on line 2, and `action` is the second action, on line 5."""
    head = json.dumps({"pools": [POOL], **fields})[1:-1]
    first = '{"do": "write", "at_ms": 0, "host": "s1", "key": "a \\"]}, key"}'
    text = f'{{"seed": 1, "swarms": 3,\n{head},\n"actions": [\n{first},\n{json.dumps({"at_ms": 1, **action})}\n]}}'
    (file := folder / "mine.json").write_text(text)
    return file


@pytest.mark.parametrize(
    ("action", "place", "choices"),
    [
        ({"do": "crahs", "host": "s1"}, "do", "Did you mean crash?"),
        ({"do": "kill", "host": "s1"}, "do", "use crash"),
        ({"do": "partition"}, "do", "use cut"),
        ({"do": "crash", "host": "lendr"}, "host", "s1, s2, s3, leader, lender, others"),
        ({"do": "crash", "host": "s1", "for": 1}, "for", "host, leaves, steps, for_ms"),
        ({"do": "crash", "host": "s1", "leaves": "dust"}, "leaves", "kill, power-cut, tear"),
        ({"do": "cut", "sources": ["s1"], "targets": ["s4"], "for_ms": 1}, "targets", "s1, s2, s3"),
        ({"do": "step", "host": "s1", "name": "build", "after": ["tset"]}, "after", "one of build"),
        ({"do": "turn", "host": "s1", "project": "s2"}, "project", "defines none"),
        ({**TASK, "type": "biling"}, "type", "one of billing"),
        ({**TASK, "memory_prefx": "a/"}, "memory_prefx", "Did you mean memory_prefix?"),
        ({**TASK, "to": "s9"}, "to", "s1, s2, s3"),
        ({**TASK, "to": "s2", "targets": ["s3"]}, "to", "only one"),
        ({**TASK, "after": "first"}, "after", "defines none"),
        ({**TASK, "input": 1, "retries": 101}, "retries", "100"),
        ({**TASK, "priority": "urgent"}, "priority", "critical"),
        ({**TASK, "deadline_s": "30m"}, "deadline_s", "wrong type"),
        ({**TASK, "dir": "missing"}, "dir", "missing"),
        ({**PROPOSE, "action": "set_wieght"}, "action", "set_weight"),
        ({**PROPOSE, "action": "deploy", "subject": "OWN"}, "subject", "CUSTOM"),
        ({**PROPOSE, "action": "custom:deploy", "deadline_s": 0}, "deadline_s", "604800"),
        ({**PROPOSE, "action": "set_weight", "other": "s2", "details": {"wieght": 2}}, "details", "swarm, weight"),
        ({**PROPOSE, "action": "set_weight", "details": {"swarm": "bob", "weight": 2}}, "details.swarm", "s1, s2"),
    ],
)
def test_mistake_in_an_action_is_located(tmp_path: Path, action: dict[str, Any], place: str, choices: str) -> None:
    with pytest.raises(UsageError) as refused:
        read(write(tmp_path, action))
    assert f"line 5, actions[1].{place}: " in str(refused.value)
    assert choices in str(refused.value)


@pytest.mark.parametrize(
    ("fields", "place", "choices"),
    [
        ({"agents": ["s1", "S2"]}, "agents[1]", "s1, s2, s3"),
        ({"core": ["s4"]}, "core[0]", "s1, s2, s3"),
        ({"policy": "yes"}, "policy", "approve, reject, operators, drawn"),
        ({"canary": "parrot"}, "canary", "granted-again"),
        ({"pools": [{**POOL, "command": ["python3", "-u", "agnet.py"]}]}, "pools[0].command[2]", "agnet.py"),
        ({"check": ["sh", "chek.sh"]}, "check[1]", "chek.sh"),
        ({"fault_s": 1}, "fault_s", "Did you mean faults_s?"),
        ({"pools": [POOL, {"type": "b", "comand": ["cat"]}]}, "pools[1].comand", "command"),
        ({"config": {"limits": {"journal_mb": 1}}}, "config.limits.journal_mb", "journal_mib"),
    ],
)
def test_mistake_in_a_field_is_located(tmp_path: Path, fields: dict[str, Any], place: str, choices: str) -> None:
    with pytest.raises(UsageError) as refused:
        read(write(tmp_path, TASK, **fields), None if "canary" in fields else settings_of)
    assert f"line 2, {place}: " in str(refused.value)
    assert choices in str(refused.value)


def test_conversation_must_be_one_that_a_turn_starts(tmp_path: Path) -> None:
    actions = [{"do": "turn", "conversation": "login"}, {"do": "say", "conversation": "logni"}]
    scenario = {"seed": 1, "swarms": 1, "actions": [{"at_ms": 0, "host": "s1", **action} for action in actions]}
    (file := tmp_path / "mine.json").write_text(json.dumps(scenario))
    with pytest.raises(UsageError, match=r"actions\[1\]\.conversation: .* one of login"):
        read(file)


def test_syntax_error_has_a_line() -> None:
    with pytest.raises(UsageError, match="line 3: "):
        load(b'{\n"seed": 1\n"swarms": 2}')


def test_task_becomes_the_request_that_the_client_would_send(tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    (tmp_path / "data/a.txt").write_text("a")
    options = {"dir": "data", "memory_prefix": "job/", "deadline_s": 1.5, "budget": 0.25, "priority": "high"}
    scenario = read(write(tmp_path, {**TASK, "targets": ["s2"], "text": "hi", "key": "k", **options}))
    assert load(dump(scenario)) == scenario
    request = request_of("billing", arguments_of(scenario.actions[1], tmp_path, {}), None)
    assert len(request.pop("files")) == 64
    assert {name: value for name, value in request.items() if name not in ("origin", "repository")} == {
        "type": "billing",
        "key": "k",
        "data": "aGk=",
        "swarm": "s2",
        "memory_prefix": "job/",
        "deadline_s": 2,
        "budget": 0.25,
        "priority": "high",
    }


def test_every_task_setting_is_a_field_of_a_task(tmp_path: Path) -> None:
    scenario = load(write(tmp_path, {**TASK, **dict.fromkeys(SETTINGS)}).read_bytes())
    assert scenario.actions[1].arguments.keys() == SETTINGS.keys()


@pytest.mark.parametrize(
    "proposal",
    [
        {"subject": "CUSTOM", "action": "deploy", "details": {"swarm": "any", "canary": {"share": 0.1}}},
        {"subject": "FEDERATION_POLICY", "action": "set_weight", "details": {"swarm": "s2", "weight": 2}},
        {"action": "admit", "other": "s3"},
    ],
)
def test_proposal_accepts_what_the_client_accepts(tmp_path: Path, proposal: dict[str, Any]) -> None:
    assert read(write(tmp_path, {**PROPOSE, **proposal})).actions[1].details == proposal.get("details", {})


@pytest.mark.matrix
@pytest.mark.parametrize("name", NAMED)
def test_saved_built_in_scenario_has_no_written_actions(tmp_path: Path, name: str) -> None:
    (file := tmp_path / "saved.json").write_bytes(dump(named(name)))
    assert not written_actions(read(file))


@pytest.mark.long
def test_stored_scenarios_are_valid() -> None:
    assert [read(file) for file in ROOT.glob("tests/simulation/*/*.json")]
