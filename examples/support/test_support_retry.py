"""A bad release fails some tickets. After a fix, they are found and rerun with the `zenmesh` command."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from schemas import Order

from zenmesh.testing import Federation

pytestmark = pytest.mark.long

TIMEOUT_S = 180  # only a failing test waits this long
BILLING = Path(__file__).with_name("billing.py").read_text()
# After paying the refund, this release fails for items whose name is not ASCII.
BAD_BILLING = BILLING.replace('    return f"We have ref', '    order.item.encode("ascii")\n    return f"We have ref')
# No ticket needs the real agent, which is slow to start.
KNOWLEDGE = """from zenmesh.agent import Task, agent
@agent()
def knowledge(task: Task, question: str) -> str:
    "Answer a general question."
"""


def test_failed_tickets_are_rerun_without_repeating_refunds_or_model_calls(services, tmp_path, monkeypatch):
    for number in range(100):
        order = Order(id=f"B-{number}", item="mug" if number % 5 else "café cup", usd="12.00")
        monkeypatch.setitem(services.orders, order.id, order)
    worker = tmp_path / "released_billing.py"
    worker.write_text(BAD_BILLING)
    (tmp_path / "unused_knowledge.py").write_text(KNOWLEDGE)
    monkeypatch.syspath_prepend(tmp_path)

    with Federation("support", "billing") as mesh:

        def zenmesh(*arguments, swarm="support"):
            command = sys.executable, "-m", "frontends.cli", *arguments, "--home", mesh.directory / swarm
            return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout

        def listed(*filters):
            return json.loads(zenmesh("task", "list", "--json", *filters))["tasks"]

        model = {"model_api": "openai", "models": ["mock"], "key_env": "MOCK_KEY", "model_url": services.model_url}
        model["tokens_per_day"] = 20_000_000
        payments = {"env": "PAYMENTS_URL", "allow_hosts": [os.environ["PAYMENTS_URL"].removeprefix("http://")]}
        node = mesh["support"]
        node.lend("triage", "triage:triage", **model)
        node.lend("knowledge", "unused_knowledge:knowledge")
        mesh["billing"].lend("billing", "released_billing:billing", **payments, **model)

        plea = "Please help! " * 20
        tickets = [{"id": str(n), "chat": str(n), "text": f"Order B-{n} arrived broken. {plea}"} for n in range(100)]
        tasks = [
            node.submit("triage", one, session=one["chat"], key=f"ticket/{one['id']}", subtask_depth=1)
            for one in tickets
        ]
        assert sum(task.wait(TIMEOUT_S)["state"] == "FAILED" for task in tasks) == 20

        failures = listed("--unresolved", "--key-prefix", "ticket/", "--since", "1h")
        assert [row["key"] for row in failures] == [f"ticket/{number}" for number in range(0, 100, 5)]
        assert "UnicodeEncodeError" in failures[1]["error"]
        assert json.loads(zenmesh("task", "input", failures[1]["id"])) == tickets[5]
        assert "ticket/5 " in zenmesh("task", "list", "--key", "ticket/5")
        assert (services.payments.posts, services.model.posts) == (100, 380)

        worker.write_text(BILLING)
        zenmesh("reload", swarm="billing")
        assert "started 20 tasks" in zenmesh("task", "retry", "--key-prefix", "ticket/")
        assert "no matching task" in zenmesh("task", "retry", "--key-prefix", "ticket/")
        for number in range(0, 100, 5):
            reply = node.task(key=f"ticket/{number}").result(TIMEOUT_S)
            assert reply.endswith(f"order B-{number} (receipt {services.orders[f'B-{number}'].receipt}).")
        assert listed("--unresolved") == []

    # Each ticket needs two model calls for triage and two for billing. Only triage's last call was missing.
    assert (services.payments.posts, services.model.posts) == (100, 400)
