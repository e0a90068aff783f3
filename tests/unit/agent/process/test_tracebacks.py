"""A worker's traceback starts with the user's frames, and stays short."""

from __future__ import annotations

import asyncio
import json
import re
from functools import partial

import pytest

from zenmesh.agent.common.waiting import Changes
from zenmesh.agent.process.tracebacks import format_traceback


def traceback_of(function) -> str:
    """Call `function` from a frame of zenmesh, as the runner does."""
    with pytest.raises(BaseException) as caught:
        Changes().wait(function)
    return format_traceback(caught.value.with_traceback(caught.tb.tb_next))


def outline(text: str) -> list[str]:
    """Return the lines without source code, with each frame reduced to its function's name."""
    lines = (re.sub(r'^  File ".*, in ', "", line) for line in text.splitlines() if line and line[:4] != "    ")
    return [line.strip().removesuffix(" (most recent call last):") for line in lines]


def parse() -> None:
    json.loads("{")


def assess() -> None:
    try:
        parse()
    except ValueError as error:
        raise KeyError("currency") from error


def test_the_users_frames_precede_libraries_and_causes() -> None:
    *lines, last = outline(traceback_of(assess))
    assert lines == [
        *("Traceback", "assess", "KeyError: 'currency'"),
        *("Caused by", "assess", "parse", "[2 frames in json]", "raw_decode"),
    ]
    assert last.startswith("json.decoder.JSONDecodeError: ")


GROUP = """
async def fail(number):
    raise ValueError(f"{number} {message}")

async def work():
    async with asyncio.TaskGroup() as group:
        for number in range(50):
            group.create_task(fail(number))
"""


@pytest.mark.parametrize(
    ("file", "message", "shown"),
    [
        ("/shop/agent.py", "x" * 100_000, 5),
        ("/shop/agent.py", "語" * 100_000, 2),  # 3 kB for each exception
        ("/long" * 200 + "/agent.py", "x" * 100_000, 2),  # likewise
    ],
    ids=["ascii", "japanese", "long path"],
)
def test_a_group_is_replaced_by_the_first_members_that_fit_in_the_log(file, message, shown) -> None:
    exec(compile(GROUP, file, "exec"), module := {"__name__": "agent", "asyncio": asyncio, "message": message})
    lines = outline(text := traceback_of(partial(asyncio.run, module["work"]())))
    assert (lines[:2], lines[3], lines[4][:14]) == (["Traceback", "work"], "fail", "ValueError: 0 ")
    assert (text.count("ValueError: "), lines[5]) == (shown, "Also raised")
    assert lines[-1] == "Further exceptions are omitted."
    assert len(text.encode()) < 8192


def test_an_agent_in_site_packages_is_the_users_code() -> None:
    source = "def work(): helper()\ndef helper(): innermost()\ndef innermost(): 1 / 0"
    exec(compile(source, "/env/site-packages/shop/agent.py", "exec"), module := {"__name__": "shop.agent"})
    assert outline(traceback_of(module["work"]))[1:4] == ["work", "helper", "innermost"]


def test_debugging_shows_every_frame(monkeypatch) -> None:
    monkeypatch.setenv("ZENMESH_DEBUG", "1")
    assert {"wait", "loads", "decode"} <= set(outline(traceback_of(assess)))
