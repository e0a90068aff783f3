"""A remote tool requires the schema that it showed to the model, while the agent is redeployed on real nodes."""

from __future__ import annotations

from pathlib import Path

import anyio
import pytest

import zenmesh
from zenmesh.contrib._remote import RemoteAgent

pytestmark = pytest.mark.processes

WORKERS = '''
from pydantic import create_model
from zenmesh.contrib import _remote

Order = create_model("Order", cents=(int, 0))
RenamedOrder = create_model("Order", amount=(int, 0))

def original(task, order: Order) -> int:
    return order.cents

def documented(task, order: Order) -> int:
    """Give the money back."""
    return order.cents

def renamed(task, order: RenamedOrder) -> int:
    return order.amount

async def support(task, started_by: str):
    if started_by == "0.9":  # it stored the schema as the node returned it
        async def fetch():
            async with _remote.AsyncClient() as node:
                return await node.schema("refund")
        real, _remote._fetch_schema = _remote._fetch_schema, lambda *_: fetch()
    tool = await _remote.RemoteAgent.fetch("refund", None, None, {})
    if started_by == "0.9":
        _remote._fetch_schema = real
    results = [await tool.call({"cents": 1})]
    while await task.ask_async(f"Refund {len(results) + 1}?", answer_type=bool):
        results.append(await tool.call({"cents": len(results) + 1}))
    return results
'''


def test_calls_follow_a_release_only_if_it_reads_the_same_input(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "releases.py").write_text(WORKERS)
    monkeypatch.syspath_prepend(tmp_path)
    with zenmesh.LocalFederation("shop", "billing") as mesh:
        shop, billing = mesh.nodes
        shop.lend("support", "releases:support")
        shop.lend("refund", "releases:original")

        def answer(task: zenmesh.Task, value: bool) -> None:
            task.answer(task.wait_for_question(60)["id"], value=value)
            task.wait_for_question(60)

        def deploy(worker: str) -> None:
            billing.lend("refund", f"releases:{worker}")
            assert shop.submit("refund", {}, schema=billing.schema("refund")["hash"], to="billing").result(60) == 0

        outside = anyio.run(RemoteAgent.fetch, "refund", None, shop, {})
        replayed, refused, upgraded = (
            shop.submit("support", version, subtask_depth=1) for version in ("0.10", "0.10", "0.9")
        )
        for task in replayed, refused, upgraded:
            assert task.wait_for_question(60)
        shop.stop_lending("refund")
        deploy("documented")  # billing has never had the original schema
        answer(replayed, True)
        assert anyio.run(outside.call, {"cents": 7}) == "7"

        deploy("renamed")  # it would ignore `cents`, and refund 0
        answer(replayed, False)
        assert replayed.result(60) == ["1", "2"]
        answer(refused, True)
        assert "accepts the input that the model was shown" in refused.wait(60)["error"]
        with pytest.raises(zenmesh.Rejected, match="accepts the input that the model was shown"):
            anyio.run(outside.call, {"cents": 7})
        answer(upgraded, True)
        assert [task["schema"] for task in shop.tasks(parent=upgraded.id)] == [None, None]
