"""The programs and files that the manual shows work, and its list of pool fields is complete."""

from __future__ import annotations

import json
import re
import sys
import tomllib
from pathlib import Path

import pytest

from bootstrap.home.config import POOL_FIELDS, check_config
from chaos.scenarios.scenario import load
from chaos.simulator.runner import run
from lending.protocol.effects.agent_io import Mode, Pool
from tests.support.agents import working
from tests.support.documents import ROOT, documents


def example(page: str, language: str) -> str:
    """The first block of this language on a page."""
    (document,) = (one for one in documents() if one.name == f"docs/{page}.md")
    return next(block.text for block in document.blocks() if block.language == language)


@pytest.mark.parametrize("page", ["guides/agents", "reference/json-lines"])
async def test_an_example_agent_counts_words(tmp_path: Path, page: str) -> None:
    pool = Pool(type="count", command=(sys.executable, "-S", "-c", example(page, "python")), mode=Mode.LINES)
    async with working(tmp_path, pool) as driver:
        assert await driver.result("count-1", "four words\nto count") == 4


@pytest.mark.parametrize(
    "page",
    ["start/teammates", "guides/agents", "guides/tasks", "guides/hive", "operating/ray", "operating/governance"],
)
def test_an_example_configuration_is_valid(page: str) -> None:
    check_config({"swarm": "alice", "project": "shop"} | tomllib.loads(example(page, "toml")))  # raises if invalid


@pytest.mark.parametrize("name", ["support.py", "services.py"])
def test_the_container_example_has_the_tutorials_code(name: str) -> None:
    (tutorial,) = (one for one in documents() if one.name == "docs/start/tutorial.md")
    _docstring, code = (ROOT / "examples/containers" / name).read_text().split("\n\n", 1)
    assert f"# {name}\n{code}" in [block.text for block in tutorial.blocks()]


def test_example_scenario_passes() -> None:
    assert run(load(example("internals/scenarios", "json").encode())).violation is None


def test_every_field_of_a_pool_is_listed_with_its_default() -> None:
    head, *lines = example("reference/pools", "text").splitlines()
    second, third = (match.start() for match in re.finditer(r"(?<=  )\w", head))
    assert {line[:second].strip(): line[second:third].strip() for line in lines if line[0] != " "} == {
        name: "" if field.default is None else json.dumps(field.default) for name, field in POOL_FIELDS.items()
    }
