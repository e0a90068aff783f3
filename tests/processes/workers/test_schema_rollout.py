"""A team changes the input of a typed agent while its tasks are waiting."""

from __future__ import annotations

import pytest

import zenmesh
from tests.support.processes import zenmesh as cli

pytestmark = pytest.mark.processes

WORKER = '''
from pydantic import BaseModel

class Request(BaseModel):
    {fields}

def refund(task, request: Request) -> str:
    """{docstring}"""
    return task.ask("Refund?")

def forward(task):
    return task.call_sync("refund", {{"user": "u1"}}, schema=task.input)
'''


def test_a_deploy_is_checked_against_a_suspended_task(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)

    def deploy(fields: str, docstring: str = "Refund an order.") -> list[str]:
        (tmp_path / "refunds.py").write_text(WORKER.format(fields=fields, docstring=docstring))
        return list(node.lend("refund", "refunds:refund")["warnings"])

    with zenmesh.LocalFederation("billing") as mesh:
        (node,) = mesh.nodes
        deploy("user: str")
        first = node.schema("refund")["hash"]
        node.lend("forward", "refunds:forward")
        task = node.submit("forward", first, subtask_depth=1)
        task.wait_for_question(timeout=60)
        (question,) = task.questions()
        assert node.task(question["task"]).info["schema"] == first

        (warning,) = deploy("customer: str")
        assert question["task"][:8] in warning
        assert node.schema("refund")["input"]["required"] == ["customer"]
        with pytest.raises(zenmesh.Rejected, match=f"has the schema {first}"):
            node.submit("refund", {"user": "u2"}, schema=first)

        assert deploy("user: str; note: str = 'none'", "Refund a whole order.") == []
        task.answer(question["id"], value="paid")
        assert task.result(60) == "paid"

        assert cli("agents", "refund", "--home", str(node._home)).out.splitlines()[:7] == [
            "refund, lent by billing",
            f"schema: {node.schema('refund')['hash']}",
            "",
            "  Refund a whole order.",
            "",
            "input:",
            "  user: string",
        ]
