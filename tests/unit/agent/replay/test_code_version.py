"""Only an edit that may concern an agent makes its code count as edited."""

from __future__ import annotations

import importlib
import sys
from pathlib import Path

import pytest

from zenmesh.agent.replay.code_version import hash_program
from zenmesh.agent.steps.captures.variables import find_code

SOURCES = {
    "shop_main": '''"""The shop."""
from dataclasses import dataclass
import shop_plugins
from shop_tools import TOOLS, build_prompt as build
from zenmesh.agent import agent

LIMIT = 10
COLOUR = "red"

def helper():
    for tool in TOOLS:
        tool()
        build(LIMIT)

@agent
def worker(task):
    return helper()  # the work

@agent
def other(task):
    return COLOUR, "other"

short = agent(lambda task: "short")
''',
    "shop_tools": """
TOOLS = []
PROMPT = "Summarize"

def register(function):
    TOOLS.append(function)

def build_prompt(limit):
    return f"{PROMPT} in {limit:>3} words"

def unused():
    return "unused"
""",
    "shop_plugins": """
from shop_tools import register

@register
def search():
    "Search the web."
""",
    "shop_jobs": """
def worker():
    return "nightly"
""",
}


@pytest.fixture
def is_edit(tmp_path: Path, monkeypatch):
    def hash_release(directory: Path, old: str, new: str, name: str) -> str:
        directory.mkdir()
        for module, source in SOURCES.items():
            (directory / f"{module}.py").write_text(source.replace(old, new))
        monkeypatch.syspath_prepend(directory)
        try:
            importlib.import_module("shop_jobs")
            return hash_program.__wrapped__(
                find_code(getattr(importlib.import_module("shop_main"), name).work).__code__
            )
        finally:
            for module in SOURCES:
                sys.modules.pop(module, None)

    def compare(old: str, new: str, name: str = "worker") -> bool:
        assert any(old in source for source in SOURCES.values())
        return hash_release(tmp_path / "old", old, old, name) != hash_release(tmp_path / "new", old, new, name)

    return compare


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("# the work", "# all the work"),
        ('"""The shop."""', '"""A shop."""\n# Lines move down.\n'),
        ("build(LIMIT)", "build(\n            LIMIT,\n        )"),
        ('"other"', '"another"'),
        ('"red"', '"blue"'),
        ('"unused"', '"still unused"'),
        ('"nightly"', '"weekly"'),
        ("import dataclass", "import dataclass, field"),
    ],
)
def test_an_unrelated_edit_does_not_count(is_edit, old: str, new: str) -> None:
    assert not is_edit(old, new)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("return helper()", "return [helper()]"),
        ("        build(LIMIT)", "    build(LIMIT)"),
        ("LIMIT = 10", "LIMIT = 20"),
        ('"Summarize"', '"Shorten"'),
        (" words", " lines"),
        ("the web", "the library"),
    ],
)
def test_an_edit_of_what_the_agent_may_use_counts(is_edit, old: str, new: str) -> None:
    assert is_edit(old, new)


def test_an_edit_of_a_lambda_counts(is_edit) -> None:
    assert is_edit('"short"', '"shorter"', "short")
