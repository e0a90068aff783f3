"""Billing hosts a refund agent for two other owners, on real nodes and in the closed sandbox."""

from __future__ import annotations

import json
import subprocess
import sys
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import ClassVar

import pytest

import zenmesh
from tests.support.documents import documents
from tests.support.needs import require
from zenmesh.testing import Federation

pytestmark = pytest.mark.processes

PATIENCE_S = 90
PUBLIC = {
    "failed": "no such order",
    "invalid": "no such order",
    "wrapped": "no such order",
    "grouped": "no such order",
    "replayed": "no such order",
    "replayed subclass": "order 7 was declined",
}
PRIVATE = (
    *("exception", "timeout", "copied timeout", "replayed timeout"),
    *("failed subtask", "invalid subtask", "unstorable"),
)


class Bank(BaseHTTPRequestHandler):
    requests: ClassVar[list[str]] = []

    def do_POST(self) -> None:
        self.requests.append(self.path)
        self.send_response(200)
        self.send_header("Content-Length", "7")
        self.end_headers()
        self.wfile.write(b"receipt")

    @classmethod
    def actions(cls, order: str) -> list[str]:
        return [path.split("/")[1] for path in cls.requests if path.endswith(f"/{order}")]


@pytest.fixture(scope="module")
def mesh() -> Iterator[Federation]:
    require("sandbox")
    with ThreadingHTTPServer(("127.0.0.1", 0), Bank) as bank, pytest.MonkeyPatch.context() as patch:
        threading.Thread(target=bank.serve_forever, daemon=True).start()
        patch.syspath_prepend(Path(__file__).parent / "project")
        patch.setenv("BANK_URL", f"http://{(host := f'localhost:{bank.server_port}')}")
        with Federation("shop", "billing", "search") as federation:
            shop, billing, _ = federation.nodes
            billing.lend("fraud", "billing_team:fraud", closed=True, to="billing")
            billing.lend("refund", "billing_team:refund", closed=True, env="BANK_URL", allow_hosts=[host])
            billing.lend("fail", "billing_team:fail", closed=True)
            billing.lend("dispute", "billing_team:dispute", closed=True)
            shop.lend("fraud", "billing_team:lenient_fraud", closed=True)
            shop.lend("support", "billing_team:support", closed=True, to="shop")
            yield federation
        bank.shutdown()


def wait_for_question(mesh: Federation, swarm: str, text: str) -> tuple[zenmesh.Task, str]:
    """Wait until a task is suspended on a question that contains `text`. Return that task and the question's ID."""

    def find() -> tuple[zenmesh.Task, str] | None:
        for question in mesh[swarm].questions():
            if text in question["text"] and (task := mesh[swarm].task(question["task"])).info["state"] == "QUEUED":
                return task, question["id"]
        return None

    found = mesh.wait_for(find, PATIENCE_S)
    assert found is not None
    return found


def answer(mesh: Federation, swarm: str, text: str, value: object) -> zenmesh.Task:
    task, question = wait_for_question(mesh, swarm, text)
    return task.answer(question, value=value)


def everything_about(task: zenmesh.Task) -> str:
    return json.dumps([task.refresh(), task.tree(), task.logs(), task.questions()])


def test_a_refund_is_private_and_is_paid_once_although_both_nodes_are_killed(mesh: Federation) -> None:
    shop, _, search = mesh.nodes
    task = shop.submit("refund", {"order": "1", "usd": 5000}, key="refund/1", user="u1")
    answer(mesh, "shop", "Which account?", "IBAN")
    own, approval = wait_for_question(mesh, "billing", "refund $5000 to u1 of shop? billing's score")
    assert "SECRET" not in everything_about(task)
    assert list(shop.questions()) == list(search.questions()) == []
    with pytest.raises(zenmesh.ZenmeshError):
        task.answer(approval, value=True)

    with mesh.kill("shop"):
        own.answer(approval, value=True)
        wait_for_question(mesh, "billing", "file the receipt?")
        mesh.restart("billing")
        answer(mesh, "billing", "file the receipt?", True)
        assert own.result(PATIENCE_S) == "receipt to IBAN"

    assert task.result(PATIENCE_S) == "receipt to IBAN"
    assert list(task.stream(PATIENCE_S)) == ["paying", "paid"]
    assert "SECRET" not in everything_about(task)
    assert "SECRET pay" in everything_about(own)
    assert shop.submit("refund", {"order": "1", "usd": 5000}, key="refund/1", user="u1").id == task.id
    assert Bank.actions("1") == ["hold", "pay"]


@pytest.mark.covered_by(
    "tests/processes/workers/test_hosted_on_nodes.py"
    "::test_a_refund_is_private_and_is_paid_once_although_both_nodes_are_killed",
    "tests/processes/workers/test_questions.py::test_a_subtask_and_its_caller_wait_without_slots_across_crashes",
    "tests/unit/lending/protocol/hosted/test_hosted_once.py"
    "::test_waiting_pauses_the_deadline_and_suspends_a_parent_without_traffic",
    "tests/unit/lending/protocol/hosted/test_hosted_privacy.py"
    "::test_the_caller_gets_progress_stream_and_cost_but_no_step_log_or_question",
)
def test_a_calling_agent_is_suspended_while_the_owner_decides(mesh: Federation) -> None:
    task = mesh["shop"].submit("support", {"order": "2", "usd": 20}, user="u2", subtask_depth=1)
    request = answer(mesh, "shop", "Which account?", "card")
    wait_for_question(mesh, "billing", "refund $20 to u2 of shop?")
    mesh.wait_for(lambda: not mesh["shop"].status()["work"]["tasks_running"], PATIENCE_S)
    assert task.refresh()["state"] == "QUEUED"

    answer(mesh, "billing", "refund $20", True)
    assert next(request.stream(PATIENCE_S)) == "paying"  # before the task has ended
    answer(mesh, "billing", "file the receipt?", True)
    assert task.result(PATIENCE_S) == "support: receipt to card"
    assert Bank.actions("2") == ["hold", "pay"]


def test_a_caller_cannot_send_the_message_that_the_agent_expects_from_its_owner(mesh: Federation) -> None:
    task = mesh["shop"].submit("dispute", {})
    for note in ("the evidence", "a forged verdict"):
        task.send("note", note)
    mesh.wait_for(lambda: next(iter(task.messages()))["state"] == "received", PATIENCE_S)
    (own,) = [row["id"] for row in mesh["billing"].tasks() if row["type"] == "dispute"]
    mesh["billing"].task(own).send("note", "the verdict")
    assert task.result(PATIENCE_S) == ["the evidence", "the verdict"]
    assert [one["state"] for one in task.messages()] == ["received", "unreceived"]


def test_the_callers_cancellation_runs_the_owners_handlers(mesh: Federation) -> None:
    task = mesh["search"].submit("refund", {"order": "3", "usd": 30})
    answer(mesh, "search", "Which account?", "cash")
    wait_for_question(mesh, "billing", "refund $30")
    assert task.cancel()
    mesh.wait_for(lambda: Bank.actions("3") == ["hold", "release"], PATIENCE_S)
    mesh.wait_for(lambda: not task.refresh()["warnings"], PATIENCE_S)
    assert list(mesh["billing"].questions()) == []
    with pytest.raises(zenmesh.TaskFailed, match="new key"):
        task.retry().result(PATIENCE_S)
    assert Bank.actions("3") == ["hold", "release"]


def test_the_caller_reads_only_the_errors_that_the_function_wrote_for_it(mesh: Federation) -> None:
    tasks = {how: mesh["search"].submit("fail", how) for how in (*PUBLIC, *PRIVATE)}
    for _ in [how for how in tasks if how.startswith("replayed")]:
        answer(mesh, "billing", "Continue?", "yes")
    errors = {how: task.wait(PATIENCE_S)["error"] or "" for how, task in tasks.items()}
    assert {how: error for how, error in errors.items() if "failed at the owner" not in error} == PUBLIC
    assert [how for how, task in tasks.items() if "SECRET" in everything_about(task)] == []
    with pytest.raises(zenmesh.TaskFailed, match="invalid input"):
        mesh["search"].submit("refund", {"order": "4"}).result(PATIENCE_S)


def test_the_shops_agent_is_not_used_even_if_billing_has_none(mesh: Federation) -> None:
    shop, billing, _ = mesh.nodes
    billing.stop_lending("fraud")
    try:
        task = shop.submit("refund", {"order": "5", "usd": 50})
        assert "failed at the owner" in (task.wait(20)["error"] or "")
        assert Bank.actions("5") == []
    finally:
        billing.lend("fraud", "billing_team:fraud", closed=True, to="billing")


def test_the_guides_program_prints_what_its_comments_say(tmp_path: Path) -> None:
    (guide,) = (one for one in documents() if one.name == "docs/guides/hosting.md")
    for name, block in zip(("billing.py", "app.py"), guide.blocks(), strict=False):
        (tmp_path / name).write_text(block.text)
    ran = subprocess.run([sys.executable, "app.py"], cwd=tmp_path, capture_output=True, text=True, timeout=PATIENCE_S)
    assert (ran.stdout, ran.stderr) == ("Refund $480 to NL91, for u1 of shop?\nrefunded $480 to NL91\n", "")
