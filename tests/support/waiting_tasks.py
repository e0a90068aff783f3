"""A home of 0.9 with tasks that are waiting for an answer. See `home_with_questions/README.md`."""

from __future__ import annotations

import shutil
from pathlib import Path

import zenmesh
from tests.support.processes import Home, patiently
from tests.support.processes import zenmesh as run_command

STORED = Path(__file__).resolve().with_name("home_with_questions")
WORKERS = ("in_sequence", "concurrently", "delegating")
PATIENCE_S = 120


def lend_workers(home: Home) -> None:
    """Lend the workers of `orders.py` on a running node. Commands must run in the parent directory of its home."""
    shutil.copy(STORED / "orders.py", home.directory.parent)
    for name in (*WORKERS, "quote"):
        options = "--open", "--to", "*", "--no-hosted", "--env", "STAGE", "--home", str(home.directory)
        run_command("lend", name, *options, "--", f"orders:{name}", launch=home.launch)


def open_question(node: zenmesh.Client, task: zenmesh.Task, text: str) -> tuple[zenmesh.Task, str]:
    """Wait until a task, or its subtask, is suspended at this question. Return that task and the question's ID."""
    for _ in patiently(PATIENCE_S):
        rows = node.call("task/list")["tasks"]
        assert not [row for row in rows if row["state"] == "FAILED"], rows
        for row in rows:
            if task.id in (row["id"], row["parent"]) and row["state"] == "QUEUED":
                for question in node.task(row["id"]).questions():
                    if question["text"] == text:
                        return node.task(row["id"]), question["id"]
    raise AssertionError(f"{task.info['type']} did not ask {text!r}: {rows}")
