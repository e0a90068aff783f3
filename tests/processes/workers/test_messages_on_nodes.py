"""Messages from the clients and the command line to a worker on real nodes."""

from __future__ import annotations

import asyncio

import pytest

import zenmesh
from tests.support.processes import patiently
from tests.support.processes import zenmesh as cli
from zenmesh.testing import Federation

pytestmark = pytest.mark.processes

PATIENCE_S = 60
WORKER = """
def add(task):
    numbers = []
    try:
        task.receive("never", timeout=0)
    except TimeoutError:
        while number := task.receive("number", message_type=int, timeout=3600):
            numbers.append(number)
    return numbers
"""


def test_messages_are_received_once_across_a_suspension_and_a_crash(tmp_path, monkeypatch, caplog) -> None:
    (tmp_path / "adding.py").write_text(WORKER)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.chdir(tmp_path)
    with Federation("shop") as federation:
        shop, home = federation["shop"], ("--home", str(federation.directory / "shop"))
        shop.lend("add", worker="adding:add")
        task = shop.submit("add", key="sum", delay_s=2)
        for name, value in (("number", "one"), ("number", 1), ("unknown", "lost?")):
            task.send(name, value, key=str(value))
        assert any(task.refresh()["reason_code"] == "waits_for_message" for _ in patiently(PATIENCE_S))
        assert "no questions" in cli("task", "questions", *home).out
        federation.kill("shop").undo()

        async def send(value: int, key: str) -> None:
            async with zenmesh.AsyncClient(federation.directory / "shop") as client:
                await (await client.task(key="sum")).send("number", value, key=key)

        asyncio.run(send(1, "1"))
        with pytest.raises(zenmesh.UsageError, match="expected an integer"):
            task.send("number", "two")
        cli("task", "send", "--key", "sum", "--name", "number", "--input", "2", *home)
        task.send("number", 0)
        assert task.result(PATIENCE_S) == [1, 2]
        assert "without receiving 2 messages" in caplog.text
        assert [one["state"] for one in task.messages()] == ["invalid", "received", "unreceived", *["received"] * 2]
        assert '"lost?"' in cli("task", "messages", task.id, *home).out
        assert "message unknown" in cli("task", "show", task.id, *home).out
        with pytest.raises(zenmesh.Rejected, match="has already ended"):
            task.send("number", 3)
