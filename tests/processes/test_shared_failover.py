"""On real nodes, a shared task outlives a machine that was both its leader and its lender."""

from __future__ import annotations

from pathlib import Path

import pytest

from chaos.live.user_traces import lines_of
from zenmesh.testing import Federation

pytestmark = pytest.mark.processes

WORKERS = """
import asyncio, os

def price(task):
    return 40

async def refund(task):
    def pay():
        with open(task.input + "/payments", "a") as payments:
            print(task.idempotency_key("pay"), file=payments)
        return "receipt"

    amount = await task.call("price")
    receipt = await task.step_async("pay", pay, once=True)
    resumed = task.saved
    task.save("paid")
    task.write(task.idempotency_key("pay"))
    while not resumed:
        task.progress(0.5)
        await asyncio.sleep(0.05)
    return [amount, receipt, resumed, task.caller]
"""


def test_a_task_resumes_elsewhere_with_its_subtask_payment_and_progress(tmp_path: Path, monkeypatch) -> None:
    (project := tmp_path / "project").mkdir()
    (project / "refunds.py").write_text(WORKERS)
    monkeypatch.syspath_prepend(project)
    monkeypatch.chdir(project)
    with Federation("a", "b", "c") as federation:
        assert list(federation["a"].tasks(shared=True)) == []
        leader = federation.wait_for(lambda: federation["a"].status()["shared_tasks"]["leader"])
        one, other = (federation[name] for name in "abc" if name != leader)
        federation[leader].lend("refund", "refunds:refund")
        one.lend("price", "refunds:price", to="@fleet")
        task = one.submit("refund", str(tmp_path), key="ticket-1", shared=True, subtask_depth=1)
        key = next(iter(task.stream()))
        other.lend("refund", "refunds:refund")
        trace = federation.directory / f"{leader}.trace"
        federation.wait_for(lambda: any(line.get("step") == "received" for line in lines_of(trace)))  # its progress
        with federation.kill(leader):
            again = other.submit("refund", str(tmp_path), key="ticket-1", shared=True, subtask_depth=1)
            assert (again.id, again.result(timeout=120)) == (task.id, [40, "receipt", "paid", "@fleet"])
            # The first attempt's last values may be lost with its leader.
            assert [value for value in again.stream() if isinstance(value, str)] in ([key, key], [key])
    assert (tmp_path / "payments").read_text() == f"{key}\n"
