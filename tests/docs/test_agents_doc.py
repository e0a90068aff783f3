"""The guide to agents has the fields, messages and limits that there are, and its example is an agent."""

from __future__ import annotations

import json
import re
import sys
from pathlib import Path

from bootstrap.home.config import POOL_FIELDS
from mesh.agents import dialogue, log, place
from mesh.protocol.agent_io import Mode, Pool
from tests.support.agents import working

GUIDE = (Path(__file__).parents[2] / "docs" / "agents.md").read_text()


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
    assert place.MAX_VALUE == log.FILE_BYTES == 1024 * 1024
    assert "1 MiB. Use files for more" in GUIDE
    assert f"the process is ended after {place.STOP_S:.0f} seconds" in GUIDE
    assert f"after {place.Backoff.FIRST_S} s, and later up to {place.Backoff.LONGEST_S:.0f} s" in GUIDE


async def test_the_agent_in_the_guide_works(tmp_path: Path) -> None:
    (code,) = re.findall(r"^```python\n(.*?)^```$", GUIDE, re.MULTILINE | re.DOTALL)
    pool = Pool(type="count", command=(sys.executable, "-c", code), mode=Mode.LINES)
    async with working(tmp_path, pool) as desk:
        assert await desk.result("count-1", "four words to count") == 4
