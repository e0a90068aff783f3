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

HOSTED = """
from pydantic import BaseModel
from zenmesh.agent import agent

class Request(BaseModel):
    {field}: str

@agent(hosted={hosted})
def refund(task, request: Request) -> str:
    return task.ask("Refund?", to="caller")
"""

AMOUNT = """
from pydantic import AliasChoices, BaseModel, Field

class Request(BaseModel):
    {field}: int = 100

def refund(task, request: Request) -> int:
    return request.{field}
"""


def test_a_function_that_declares_itself_hosted_protects_its_unfinished_requests(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)

    def deploy(field: str = "user", *, declared: bool = True, **options):
        (tmp_path / "hosted_refunds.py").write_text(HOSTED.format(field=field, hosted=declared))
        return billing.lend("refund", "hosted_refunds:refund", **options)

    with zenmesh.LocalFederation("shop", "billing") as mesh:
        shop, billing = mesh.nodes
        lent = deploy(requests_per_day=5)
        assert (lent["hosted"], lent["pool"]["requests_per_day"], "hosted" in lent["pool"]) == (True, 5, False)
        task = shop.submit("refund", {"user": "u1"})
        task.wait_for_question(timeout=60)

        with pytest.raises(zenmesh.UsageError, match="new schema does not fit 1 unfinished task"):
            deploy("customer")
        with pytest.raises(zenmesh.UsageError, match="1 unfinished request and would no longer be hosted"):
            deploy(declared=False)
        assert deploy(declared=False, hosted=True)["hosted"]
        with pytest.raises(zenmesh.UsageError, match="would no longer be hosted"):
            deploy(declared=False, hosted=False)
        summary = cli("lend", "refund", "--memory-prefix", "refunds/", "--home", str(billing._home)).out
        assert "up to 5 requests per day" in summary
        assert "the memory prefix refunds/" in summary

        forced = deploy(declared=False, hosted=False, force=True)
        assert "hosted" not in forced
        assert "refund is no longer hosted, and still has 1 unfinished request" in forced["warnings"]
        task.answer(value="paid")
        assert task.result(60) == "paid"


def test_a_deploy_is_checked_against_a_suspended_task(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)

    def deploy(fields: str, docstring: str = "Refund an order.", force: bool = False) -> list[str]:
        (tmp_path / "refunds.py").write_text(WORKER.format(fields=fields, docstring=docstring))
        warnings = node.lend("refund", "refunds:refund", force=force)["warnings"]
        return [text for text in warnings if "zenmesh task replay" not in text]  # a forced change has that

    with zenmesh.LocalFederation("billing") as mesh:
        (node,) = mesh.nodes
        deploy("user: str")
        first = node.schema("refund")["hash"]
        node.lend("forward", "refunds:forward")
        task = node.submit("forward", first, subtask_depth=1)
        task.wait_for_question(timeout=60)
        (question,) = task.questions()
        assert node.task(question["task"]).info["schema"] == first

        with pytest.raises(zenmesh.UsageError, match=question["task"][:8]):
            deploy("customer: str")
        assert node.schema("refund")["hash"] == first
        (warning,) = deploy("customer: str", force=True)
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


def test_a_renamed_optional_field_is_never_ignored_silently(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    with zenmesh.LocalFederation("shop", "billing") as mesh:
        shop, billing = mesh.nodes
        for field in ("usd", "dollars"):
            (tmp_path / "amounts.py").write_text(AMOUNT.format(field=field))
            billing.lend("ordinary", "amounts:refund")
            billing.lend("hosted", "amounts:refund", hosted=True)
            results = [shop.submit(name, {field: 7}).result(60) for name in ("ordinary", "hosted")]
            assert results == [7, 7]

        for name, options in (("ordinary", {}), ("hosted", {}), ("ordinary", {"session": "user/42"})):
            with pytest.raises(zenmesh.TaskFailed, match="usd: the agent has no such field") as failed:
                shop.submit(name, {"usd": 7}, retries=3, **options).result(60)
            assert (failed.value.error_code, failed.value.error_type) == ("invalid_input", "InvalidInput")
        assert shop.submit("ordinary", {"dollars": 8}, session="user/42").result(60) == 8

        aliased = AMOUNT.format(field="dollars").replace(
            "100", 'Field(validation_alias=AliasChoices("dollars", "usd"))'
        )
        (tmp_path / "amounts.py").write_text(aliased)
        billing.lend("hosted", "amounts:refund", hosted=True)
        assert shop.submit("hosted", {"usd": 9}).result(60) == 9
