"""`zenmesh task replay` and `replay_task` predict what waiting tasks do after a deployment."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

import zenmesh
from tests.support.processes import patiently
from zenmesh.testing import replay_task

pytestmark = pytest.mark.processes

PATIENCE_S = 120
CODE = """
def pay(path, key):
    with open(path, "a") as ledger:
        print("paid", file=ledger)
    return "x" * (2 << 20)

async def order(task):
    given = task.idempotency_key("pay"), task.key, task.caller, task.user, task.session and task.session.state
    assert not (task.session and task.session.superseded)
    await task.step_async("pay", pay, task.input, given, once=True)
    return 1 / await task.ask_async("How many?", answer_type=int)
"""


def run(home: Path, *words: str) -> subprocess.CompletedProcess:
    command = [Path(sys.executable).with_name("zenmesh"), *words, "--home", home]
    return subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S)


def list_outcomes(home: Path, *words: str) -> tuple[int, dict[str, tuple[str, list[str]]]]:
    ran = run(home, "task", "replay", *words, "--json")
    assert ran.stdout, ran.stderr
    return ran.returncode, {row["id"]: (row["outcome"], row["next"]) for row in json.loads(ran.stdout)["tasks"]}


@pytest.mark.sandbox
def test_a_renamed_payment_is_found_before_it_is_repeated(tmp_path: Path, monkeypatch) -> None:
    (project := tmp_path / "project").mkdir()
    (code := project / "dry_orders.py").write_text(CODE)
    monkeypatch.chdir(project)
    monkeypatch.syspath_prepend(project)
    with zenmesh.LocalFederation("shop") as mesh:
        node, home, ledger = mesh["shop"], mesh.directory / "shop", tmp_path / "ledger"
        node.lend("order", "dry_orders:order")
        own = node.submit("order", str(ledger), user="ann", session="chat")
        shared = node.submit("order", str(ledger), shared=True)
        for task in (own, shared):
            task.wait_for_question(timeout=PATIENCE_S)
            assert any(node.call("task/show", {"task": task.id})["state"] == "QUEUED" for _ in patiently(PATIENCE_S))
        waits = "continues", ["wait for the answer to 'How many?'"]
        assert list_outcomes(home, "order") == (0, {own.id: waits, shared.id: waits})

        own.answer(value=0)
        own.wait(timeout=PATIENCE_S)
        assert isinstance(replay_task("dry_orders:order", own).error, ZeroDivisionError)

        code.write_text(CODE.replace('"pay", pay', '"charge", pay'))
        assert list_outcomes(home, "dry_orders:order") == (6, {shared.id: ("fails", [])})
        assert f"would break 1 unfinished task ({shared.id[:8]}: would fail" in run(home, "reload").stderr
        assert "order has 1 waiting task" in run(home, "reload", "--force").stderr
        shared.answer(value=1)
        assert shared.wait(timeout=PATIENCE_S)["warning_codes"] == ["action_skipped"]
        assert ledger.read_text().count("paid") == 2
        repeated = shared.retry(accept_warnings=True)
        assert "stale_answer" in repeated.wait(timeout=PATIENCE_S)["warning_codes"]
        accepted = repeated.retry(accept_warnings=True)
        assert (accepted.result(timeout=PATIENCE_S), ledger.read_text().count("paid")) == (1, 3)

        code.write_text(f"open({str(ledger)!r}).close()\n{CODE}")
        refused = run(home, "task", "replay", "order", own.id)
        assert (refused.returncode, "FileNotFoundError" in refused.stderr) == (2, True)
        assert f"({code}, line 1)" in refused.stderr
        assert list_outcomes(home, "order", own.id, "--open") == (6, {own.id: ("fails", [])})

        assert list(list_outcomes(home, "order", "--state", "failed", "--open")[1]) == [own.id]
        retried = own.retry()
        retried.wait(timeout=PATIENCE_S)
        assert list(list_outcomes(home, "order", "--state", "failed", "--open")[1]) == [retried.id]
