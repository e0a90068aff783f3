"""Every setting of a task has a decision for every kind of derived task, and all front ends agree with the table."""

import inspect
from dataclasses import fields
from pathlib import Path

import msgspec
import pytest

from frontends.cli.work.task_batches import map_
from frontends.cli.work.tasks import submit
from frontends.coding.acp.options import Options
from frontends.coding.cli.chat import chat
from frontends.hive import requests
from frontends.mcp.tools import Tools
from lending.protocol.borrower.api.derivation import derive, get_setting, set_setting
from lending.protocol.borrower.records.task import Task
from lending.protocol.commands.task_commands import TaskSubmit
from lending.protocol.costs.spending import Usage
from lending.protocol.effects.agent_io import Project
from tests.support.agent_options import EXAMPLES
from zenmesh import TaskOptions
from zenmesh.common.settings import SETTINGS, Derived, Gets, offered_by
from zenmesh.plans.plan_file import STEP_FIELDS, Step
from zenmesh.plans.steps import with_merges

VALUES = {
    "history": True,
    "want_files": True,
    "swarms": (b"b" * 16,),
    "lease": b"l" * 16,
    "priority": 0,
    "budget_milli": 0,
    "max_tokens": 1000,
    "max_micro_usd": 2000,
    "conversation_micro_usd": 8000,
    "retries": 3,
    "duration_ms": 60_000,
    "subtask_depth": 2,
    "project": Project(setup="make", check="test", check_rounds=5),
    "after": ("a" * 32,),
    "model": "opus",
    "effort": "high",
    "attachments": (b"a" * 32,),
    "before_acceptance": True,
    "plan": True,
    "name": "first",
    "personal": b"p" * 32,
    "checks": "changes",
    "ask": ("api",),
    "read_only": True,
    "request_changes": ("alice/api",),
    "user": "u1",
    "session": "user/42",
    "session_prefix": "user/",
    "schema": "ab" * 16,
}
LEFT = {
    "max_tokens": 900,
    "max_micro_usd": 1500,
    "conversation_micro_usd": 1500,
    "subtask_depth": 0,
}  # a subtask gets no depth unless it asks
STORED = [setting for setting in SETTINGS.values() if setting.stored]


def blank(at_ms=0, **fields):
    return Task(id="0" * 32, number=0, key="", type="coder", input=b"", submitted_ms=at_ms, repo=True, **fields)


def example(setting):
    if setting.stored == "options":
        return EXAMPLES[setting.name]
    return VALUES[setting.name if setting.stored == "terms" else setting.stored]


def parent():
    task = blank(usage=Usage(100, 0, micro_usd=500))
    for setting in STORED:
        set_setting(task, setting, example(setting))
    return task


def names(front_end):
    return {setting.spelling(front_end) for setting in offered_by(front_end)}


@pytest.mark.parametrize("setting", SETTINGS.values(), ids=list(SETTINGS))
def test_every_setting_defines_how_each_derived_task_inherits_it(setting):
    assert list(setting.inherited) == list(Derived)
    assert all(isinstance(one, Gets) or one.endswith(".") for one in setting.inherited.values()), "it says why not"
    assert set(setting.offered.split()) <= {"submit", "map", "chat", "editor", "page", "mcp", "hive", "plan", "user"}


@pytest.mark.parametrize("kind", [kind for kind in Derived if kind not in (Derived.RETRY, Derived.MERGE)])
def test_derived_task_inherits_settings_according_to_the_table(kind):
    derive(kind, task := blank(5000), parent(), among=4)
    for setting in STORED:
        value, decision = example(setting), setting.inherited[kind]
        expected = {Gets.SAME: value, Gets.WITHIN: LEFT.get(setting.stored, value)}
        expected = value // 4 if decision is Gets.SHARE else expected.get(decision, get_setting(blank(), setting))
        assert get_setting(task, setting) == expected, setting.name


def test_retry_keeps_the_settings_with_the_remaining_limits():
    assert all(isinstance(setting.inherited[Derived.RETRY], Gets) for setting in STORED)
    order = parent().order(20_000)
    assert (order.max_tokens, order.max_micro_usd, order.duration_s) == (900, 1500, 40)


def test_merge_inherits_settings_according_to_the_table():
    given = dict.fromkeys(names("plan") - {"needs"}, "x") | {"type": "coder", "text": "work"}
    steps = with_merges([Step(name, given, (), Path("/repository")) for name in "ab"])
    inherited = {one.spelling("plan") for one in offered_by("plan") if one.inherited[Derived.MERGE] is Gets.SAME}
    assert steps[-1].fields.keys() == inherited | {"type", "text"}


def test_a_subtask_cannot_raise_a_limit_and_a_turn_can():
    for kind, expected in ((Derived.SUBTASK, 900), (Derived.CHAT, 5000)):
        derive(kind, task := blank(max_tokens=5000), parent())
        assert task.max_tokens == expected


def test_python_has_all_settings():
    assert TaskOptions.__optional_keys__ == SETTINGS.keys()


def test_the_api_has_all_settings_with_their_bounds():
    of_request = {"type", "other_types", "input", "data", "input_files", "input_json", "key", "continues", "wait_s"}
    of_client = {
        "swarm",
        "setup_files",
        "image",
        "services",
        "origin",
        "repository",
        "merge",
        "keep_limits",
        "settings_of",
        "checked_tree",
        "traceparent",
        "tracestate",
        "charge_to",
        "made_from",
        "rerun",
        "submission_id",
        "files_digest",
        "shared",
        "hints",
        "hosts",
        "tools",
        "env",
        "trial",
    }
    spelled = {setting.spelling("api") for setting in SETTINGS.values()}
    assert {field.name for field in fields(TaskSubmit)} - of_request - of_client == spelled
    for setting in (setting for setting in SETTINGS.values() if setting.bounds):
        least, most = setting.bounds
        for good, bad in ((least, least - 1), (most, most + 1)):
            msgspec.convert({setting.name: good}, TaskSubmit)
            with pytest.raises(msgspec.ValidationError):
                msgspec.convert({setting.name: bad}, TaskSubmit)


@pytest.mark.parametrize(("command", "front_end"), [(submit, "submit"), (map_, "map"), (chat, "chat")])
def test_a_command_has_the_settings_that_the_table_names(command, front_end):
    options = [one.annotation.__metadata__[0] for one in inspect.signature(command).parameters.values()]
    flags = {setting.flag.partition(" ")[0] for setting in SETTINGS.values()}
    assert flags & {option.default for option in options} == {
        setting.flag.partition(" ")[0] for setting in offered_by(front_end)
    }


def test_mcp_hives_and_plans_have_the_settings_that_the_table_names():
    of_mcp = inspect.signature(Tools.submit_task).parameters.keys()
    assert of_mcp - {"self", "type", "other_types", "text", "input", "key"} == names("mcp")
    assert set(requests.Submit.__struct_fields__) - {"type", "text", "input", "continues"} == names("hive")
    assert STEP_FIELDS.keys() - {"type", "project", "text"} == names("plan")
    assert set(requests.Step.__struct_fields__) <= STEP_FIELDS.keys()


def test_editor_can_set_a_spending_limit():
    options = Options({"model": "opus", "effort": "high"})
    assert {one.id for one in options.listed()} == names("editor") | {"lender", "mode"}
    options.choose("max_usd", "2")
    assert options.for_turn() == {"model": "opus", "effort": "high", "max_usd": 2.0}
