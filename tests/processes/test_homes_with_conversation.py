"""A lender's and a borrower's homes from before checkpoints open intact, and their work continues."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

import zenmesh
from tests.support.archives import extract
from tests.support.coding import TURN_S, repository
from tests.support.old_homes import launch_at
from tests.support.processes import Federation
from tests.support.scripted_model import INPUT_TOKENS, ScriptedModel

pytestmark = pytest.mark.processes

STORED = Path(__file__).parents[1] / "support" / "homes_with_conversation"
ADDRESSES = {"alice": "/ip4/127.39.67.1/tcp/17431", "bob": "/ip4/127.39.67.2/tcp/17432"}  # as the homes know them


def assert_has(today: list[dict[str, Any]], before: list[dict[str, Any]]) -> None:
    """Assert that the earlier rows are still there. They may have more fields."""
    assert before
    assert without_new_fields(today, before) == before


def without_new_fields(new: Any, old: Any) -> Any:
    if isinstance(new, dict) and isinstance(old, dict):
        return {name: without_new_fields(new[name], old[name]) for name in old}
    if isinstance(new, list) and isinstance(old, list):
        return [without_new_fields(*pair) for pair in zip(new, old, strict=True)]
    return new


@pytest.mark.sandbox
def test_tasks_conversations_usage_and_grants_are_preserved(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    told = json.loads((STORED / "expected.json").read_text())
    ids = {row["key"]: row["id"] for row in told["tasks"]}
    extract(STORED / "homes.tar.gz", tmp_path)
    monkeypatch.setenv("HOLD", "")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    with Federation(tmp_path, launch_at(tmp_path, told["stopped_s"] + 60)) as federation, ScriptedModel() as model:
        alice, bob = federation.home("alice"), federation.home("bob")
        config = alice.directory / "config.toml"
        config.write_text(config.read_text().replace(told["model_url"], model.url))

        bob.run(listen=[ADDRESSES["bob"]]).wait_until(lambda status: True, "it answers", TURN_S)
        ended = [row for row in told["tasks"] if row["ended_ms"] is not None]
        assert_has(bob.call("task/list")["tasks"][: len(ended)], ended)
        assert_has(bob.call("task/events", {"task": ids["second turn"]})["events"], told["events"])
        assert_has(bob.call("usage")["borrowed"], told["usage"]["bob"]["borrowed"])
        assert_has(bob.cli("access", "list").json["grants"], told["grants"])

        alice.run(listen=[ADDRESSES["alice"]])
        with zenmesh.connect(bob.directory) as node:
            assert node.task(ids["second turn"]).diff().decode() == told["diff"]
            assert node.task(ids["kept"]).result(TURN_S).strip() == "held=yes", "it did not run again"
            running = node.task(ids["running"])
            running.result(TURN_S)
            assert running.diff().endswith(b"+held=\n")
            listed = {row["last_turn"]["id"]: row["turn_count"] for row in node.conversations()}
            assert listed[ids["second turn"]] == 2
            repo = repository(tmp_path / "repo", {"log": "zero\n"})
            third = node.submit(text="$ echo three >> log", continues=ids["second turn"], repo=repo)
            assert [line for line in third.result(TURN_S).splitlines() if line.startswith("$")] == [
                f"$ echo {word} >> log" for word in ("one", "two", "three")
            ]
            third.apply()
            assert (repo / "log").read_text().split() == ["zero", "one", "two", "three"]

        (before,), (today,) = told["usage"]["alice"]["lent"], alice.call("usage")["lent"]
        assert today["input_tokens"] == before["input_tokens"] + len(model.requests) * INPUT_TOKENS
        assert (today["tokens_per_day"], today["usd_per_day"]) == (50_000, None)
        assert [home.metrics()["node_disk_records_skipped_total"] for home in (alice, bob)] == [0, 0]
