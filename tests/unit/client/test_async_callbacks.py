"""A callback that returns an awaitable is awaited by `AsyncClient`, and refused by `Client`."""

from __future__ import annotations

import anyio
import pytest

import zenmesh
from tests.unit.client.test_client import Scripted


def node_with_a_task() -> Scripted:
    """Return a node whose task is running when it is shown, and done when it is awaited."""

    def answer(operation: str, *_: object) -> dict[str, object]:
        return {"id": "ab", "revision": 1, "check": None, "state": "DONE" if operation == "task/wait" else "RUNNING"}

    return Scripted(answer)


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_async_client_awaits_a_callback(backend: str) -> None:
    states = []

    async def on_change(info: dict[str, object]) -> None:
        await anyio.lowlevel.checkpoint()
        states.append(info["state"])

    async def wait() -> None:
        task = await zenmesh.AsyncClient(node_with_a_task()).task("ab")
        await task.wait(on_change=on_change)

    anyio.run(wait, backend=backend)
    assert states == ["DONE"]


def test_client_refuses_an_async_callback() -> None:
    with pytest.raises(TypeError, match="AsyncClient"):
        zenmesh.Client(node_with_a_task()).task("ab").wait(on_change=lambda info: anyio.lowlevel.checkpoint())
