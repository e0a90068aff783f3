"""Tasks that 0.9 left waiting for an answer finish after an upgrade, and repeat none of their steps or calls."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

import zenmesh
from tests.support.archives import extract
from tests.support.old_homes import launch_at
from tests.support.processes import Federation
from tests.support.waiting_tasks import PATIENCE_S, STORED, lend_workers, open_question

pytestmark = pytest.mark.processes

IN_SEQUENCE = [
    "3 x pen",
    "inner",
    "outer",
    "quote for pen",
    "quote for pen",
    "reserved",
    "blue",
    True,
    "paid",
    "shipped",
]
RESULTS = {
    "in_sequence": IN_SEQUENCE,
    "concurrently": [["quote for ink", "reserved ink"], ["quote for paper", "reserved paper"], True, "paid"],
    "delegating": {"subtask": IN_SEQUENCE},
}


def task_ids(node: zenmesh.Client) -> set[str]:
    return {row["id"] for row in node.call("task/list")["tasks"]}


def test_waiting_tasks_finish_without_repeating_a_step(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    stored = json.loads((STORED / "expected.json").read_text())
    extract(STORED / "home.tar.gz", tmp_path)
    monkeypatch.setenv("STAGE", "after")  # any earlier step now fails its task
    monkeypatch.chdir(tmp_path)
    with Federation(tmp_path, launch_at(tmp_path, stored["stopped_s"] + 3600)) as federation:
        shop = federation.home("shop")
        shop.configure(secret_file=str(shop.directory / "fleet-secret")).run().wait_ready(PATIENCE_S)
        lend_workers(shop)
        for kind in "unshared", "shared":
            with zenmesh.connect(shop.directory, shared=kind == "shared") as node:
                tasks, before = {name: node.task(id_) for name, id_ in stored[kind].items()}, task_ids(node)
                assert len(before) == 10  # with 6 quotes, and the subtask of `delegating`
                for task in tasks.values():
                    asking, question = open_question(node, task, "Approve?")
                    asking.answer(question, value=True)
                assert {name: task.result(PATIENCE_S) for name, task in tasks.items()} == RESULTS
                assert task_ids(node) == before
                assert list(tasks["in_sequence"].stream(PATIENCE_S))[-1:] == ["described"]
        assert shop.metrics()["node_disk_records_skipped_total"] == 0
