"""The guide to agents has the fields, messages and limits that there are, and its example is an agent."""

from __future__ import annotations

import json
import re
import sys
from pathlib import Path

import pytest

from bootstrap.home.config import POOL_FIELDS
from mesh.agents import context, dialogue, log
from mesh.protocol.agent_io import Mode, Pool
from tests.support.agents import working
from tests.support.documents import ROOT

GUIDE = (ROOT / "docs/guides/agents.md").read_text()


def rows(head: str) -> dict[str, str]:
    """The first two columns of the table of plain text that begins with `head`."""
    first, *lines = (head + GUIDE.partition(f"\n{head}")[2].partition("\n```")[0]).splitlines()
    second, third = (match.start() for match in list(re.finditer(r"(?<=  )\w", first)))
    return {line[:second].strip(): line[second:third].strip() for line in lines if line[0] != " "}


def test_every_field_of_a_pool_is_explained_with_its_default() -> None:
    assert rows("field  ") == {
        name: "" if field.default is None else json.dumps(field.default) for name, field in POOL_FIELDS.items()
    }


def test_every_operation_of_an_agent_is_explained() -> None:
    assert sorted(rows("op        fields")) == sorted(dialogue.HANDLERS)


def test_the_limits_are_those_of_the_code() -> None:
    assert context.MAX_VALUE == log.FILE_BYTES == 1024 * 1024
    assert f"{dialogue.MAX_RESULT >> 20} MiB. Use files for more" in GUIDE
    assert f"the process is ended after {context.STOP_S:.0f} seconds" in GUIDE
    assert f"after {context.Backoff.FIRST_S} s, and later up to {context.Backoff.LONGEST_S:.0f} s" in GUIDE


@pytest.mark.parametrize("number", [0, 1])
async def test_the_agents_in_the_guide_work(tmp_path: Path, number: int) -> None:
    code = re.findall(r"^```python\n(.*?)^```$", GUIDE, re.MULTILINE | re.DOTALL)[number]
    pool = Pool(type="count", command=(sys.executable, "-S", "-c", code), mode=Mode.LINES)
    async with working(tmp_path, pool) as desk:
        assert await desk.result("count-1", "four words\nto count") == 4


def test_each_promise_names_a_test_that_exists() -> None:
    named = set(re.findall(r"`(test_\w+)`", (ROOT / "docs/operating/security.md").read_text()))
    tests = "".join(path.read_text() for path in (ROOT / "tests").rglob("test_*.py"))
    assert named
    assert named <= set(re.findall(r"def (test_\w+)", tests))
