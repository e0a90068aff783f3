"""A chat on real nodes: its turns run in order, share a state, and clean up when a message interrupts them."""

from __future__ import annotations

import asyncio

import pytest

import zenmesh
from zenmesh.agent import Task, agent

pytestmark = pytest.mark.processes


@agent(concurrency=4)
async def chat(task: Task, message: str) -> list[str]:
    task.session.state = [*(task.session.state or []), message]
    if message == "slow":
        task.on_cancel("apologize", list, ())
        await task.ask_async("Continue?")
    await asyncio.sleep(0.05 if message == "0" else 0)
    return task.session.state


@pytest.mark.federation("shop", "worker")
def test_the_turns_of_a_chat_run_in_order_and_share_a_state(federation) -> None:
    shop = federation["shop"]
    federation["worker"].lend("chat", chat)
    turns = [shop.submit("chat", str(number), session="user/42", key=f"m{number}") for number in range(4)]
    assert [turn.result(30) for turn in turns] == [list("0123"[: number + 1]) for number in range(4)]
    with pytest.raises(zenmesh.Rejected, match="different type or input"):
        shop.submit("chat", "other", session="user/42", key="m0")

    slow = shop.submit("chat", "slow", session="user/42")
    slow.wait_for_question(30)
    assert shop.submit("chat", "hello", session="user/7").result(30) == ["hello"]
    last = shop.submit("chat", "4", session="user/42", if_busy="cancel")
    assert last.result(30) == shop.session("chat", "user/42").state == list("01234")
    assert (slow.refresh()["error_code"], slow.info["cleanup_state"]) == ("superseded", "done")

    assert shop.remove_session("chat", "user/42")
    assert shop.session("chat", "user/42").state is None
    assert [row["name"] for row in shop.sessions()] == ["user/7"]
    assert len(list(shop.tasks(session="user/42"))) == shop.remove_tasks(session="user/42") == 7
    assert [row["session"] for row in shop.tasks()] == ["user/7"]
    with pytest.raises(zenmesh.UsageError):
        shop.remove_tasks(user=None)
