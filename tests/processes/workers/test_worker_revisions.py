"""One release with a revision serves old and new tasks, and survives a rollback."""

from __future__ import annotations

from pathlib import Path

import pytest

import zenmesh
from tests.processes.workers.test_dry_runs import PATIENCE_S, run
from zenmesh.agent import agent
from zenmesh.testing import run_worker

pytestmark = pytest.mark.processes

CODE = """
from zenmesh.agent import agent

def pay(path):
    with open(path, "a") as ledger:
        print("paid", file=ledger)

@agent(revision={revision})
def order(task):
    task.step({name}, pay, task.input, once=True)
    task.ask("Ship it?", answer_type=bool)
    return [{revision}, task.revision]
"""
OLD = CODE.format(revision=1, name='"pay"')
NEW = CODE.format(revision=2, name='"charge" if task.revision >= 2 else "pay"')


def test_a_worker_is_tested_with_its_own_revision_or_an_older_one() -> None:
    worker = agent(revision=3)(lambda task: task.revision)
    assert (run_worker(worker).result, run_worker(worker, revision=2).result) == (3, 2)
    with pytest.raises(ValueError, match="revision must be an integer"):
        agent(revision=0)


def test_old_and_new_tasks_each_pay_once(tmp_path: Path, monkeypatch) -> None:
    (project := tmp_path / "project").mkdir()
    monkeypatch.chdir(project)
    monkeypatch.syspath_prepend(project)
    with zenmesh.LocalFederation("shop") as mesh:
        node, home, ledger = mesh["shop"], mesh.directory / "shop", tmp_path / "ledger"

        def deploy(code: str) -> None:
            (project / "revised_orders.py").write_text(code)
            node.lend("order", "revised_orders:order")

        def start():
            task = node.submit("order", str(ledger))
            task.wait_for_question(timeout=PATIENCE_S)
            return task

        deploy(OLD)
        old = start()
        deploy(NEW)
        new = start()
        assert "keep the code for revision 1 (1 task)" in run(home, "task", "replay", "order", "--open").stdout
        old.answer(value=True)
        assert old.result(timeout=PATIENCE_S) == [2, 1]
        assert "no waiting task needs the code" in run(home, "task", "replay", "order", "--open").stdout

        deploy(OLD)
        later = start()
        for task in (new, later):
            task.answer(value=True)
        assert later.result(timeout=PATIENCE_S) == [1, 1]
        deploy(NEW)
        assert new.result(timeout=PATIENCE_S) == [2, 2]
        assert ledger.read_text().count("paid") == 3
