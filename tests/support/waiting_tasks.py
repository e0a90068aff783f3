"""A home of 0.9 with tasks that are waiting for an answer. See `home_with_questions/README.md`."""

from __future__ import annotations

import json
import os
import shutil
import tarfile
import tempfile
import time
from pathlib import Path

import tomlkit

import zenmesh
from bootstrap.home.secret_file import new_secret, write_secret
from tests.support.earlier import BEFORE_LARGE_STEPS, build
from tests.support.processes import Federation, Home, patiently
from tests.support.processes import zenmesh as run_command

STORED = Path(__file__).resolve().with_name("home_with_questions")
WORKERS = ("in_sequence", "concurrently", "delegating")
PATIENCE_S = 120


def lend_workers(home: Home) -> None:
    """Lend the workers of `orders.py` on a running node. Commands must run in the parent directory of its home."""
    shutil.copy(STORED / "orders.py", home.directory.parent)
    for name in (*WORKERS, "quote"):
        options = "--open", "--env", "STAGE", "--home", str(home.directory)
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


def _submit(node: zenmesh.Client) -> dict[str, str]:
    tasks = {name: node.submit(name, "pen", key=name, subtask_depth=2) for name in WORKERS}
    for name, task in tasks.items():
        if name != "concurrently":
            asking, question = open_question(node, task, "Which colour?")
            asking.answer(question, value="blue")
        open_question(node, task, "Approve?")
    return {name: task.id for name, task in tasks.items()}


def make() -> None:
    """Install 0.9 from git's history, and run it to create the home."""
    os.environ["STAGE"] = "before"
    with tempfile.TemporaryDirectory() as temporary:
        earlier = build(Path(temporary), BEFORE_LARGE_STEPS)
        with Federation(earlier.place, earlier.launch) as federation:
            shop = federation.home("shop")
            earlier.zenmesh("init", "--swarm", "shop", "--project", "demo", "--home", str(shop.directory))
            write_secret(secret := shop.directory / "fleet-secret", new_secret())
            shop.configure(secret_file=str(secret))
            earlier.zenmesh("federation", "create", "--name", "test", "--home", str(shop.directory))
            shop.run().wait_ready(PATIENCE_S)
            lend_workers(shop)
            tasks = {}
            for kind in "unshared", "shared":
                with zenmesh.connect(shop.directory, shared=kind == "shared") as node:
                    tasks[kind] = _submit(node)
            shop.wait_until(lambda status: not status["work"]["agents_busy"], "idle agents")
        config = tomlkit.parse((file := shop.directory / "config.toml").read_text()).unwrap()
        del config["agents"], config["secret_file"]
        file.write_text(tomlkit.dumps(config))
        with tarfile.open(STORED / "home.tar.gz", "w:gz") as archive:
            archive.add(shop.directory, "shop", filter=_portable)
    (STORED / "expected.json").write_text(json.dumps({"stopped_s": int(time.time()), **tasks}, indent=2) + "\n")


def _portable(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
    return None if member.name.endswith(("lock", ".sock", "control.settings", "/agents", "/releases")) else member


if __name__ == "__main__":
    make()
