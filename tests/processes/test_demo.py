"""`zenmesh demo`: the story comes true, told line by line or as one object at the end, and leaves nothing behind."""

from __future__ import annotations

import tempfile
from pathlib import Path
from typing import Any

import pytest

from bootstrap.live import demo
from tests.support.commands import command, conforms

pytestmark = pytest.mark.processes


def test_the_story_in_lines_and_as_one_object(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It is played once; the second command only shows how it ended."""
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    endings: list[dict[str, Any]] = []
    play = demo.run_demo

    def played(swarms: int, keep: bool, *, aloud: bool) -> dict[str, Any]:
        if aloud:
            endings.append(play(swarms, keep, aloud=aloud))
        return endings[-1]

    monkeypatch.setattr(demo, "run_demo", played)
    told = command("demo", "--swarms", "2").out
    assert (
        told.count("\n• ") == told.count("    done in ") == 8
    )  # with one lender, nobody can take over a running agent
    assert "in attempt 2" in told
    assert '{"boreas": {"step": 1, "goal": "ship"}}' in told

    ended = command("demo", "--swarms", "2", "--json").json
    conforms(ended, "demo")
    assert ended["directory"] is None
    assert [row["lifecycle"] for row in ended["swarms"]] == ["OPERATIONAL"] * 2
    assert len({(row["state_root"], row["height"]) for row in ended["swarms"]}) == 1
    assert any("killed (kill -9) in the middle" in row["step"] for row in ended["steps"])
    assert list(tmp_path.iterdir()) == []
