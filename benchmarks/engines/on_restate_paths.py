"""The workloads of `benchmarks.engine_paths` on one Restate node.

Restate has no once-only steps, so it runs plain ones. Its ingress has no TLS, so its remote client uses plain HTTP.
"""

from __future__ import annotations

import asyncio
import http.client
import json
import shutil
import threading
import uuid
from pathlib import Path
from typing import Any

from benchmarks.engines import main, path_steps
from benchmarks.engines.on_restate import INGRESS_PORT, start
from benchmarks.engines.paths import SUSPENSION_S, Work, measure_workloads

WORKER = """
import datetime, pathlib, restate
from path_steps import add_one, call_model, create_messages, fetch_messages

tasks, sessions = restate.Service("tasks"), restate.VirtualObject("sessions")
approvals = restate.Workflow("approvals")

@tasks.handler()
async def empty(context: restate.Context, number: int) -> int:
    return number

@tasks.handler()
async def work(context: restate.Context, request: list) -> int:
    kind, size = request
    if kind == "input":
        return len(size)
    if kind == "result":
        return len(await context.run_typed("fetch", fetch_messages, kilobytes=size))
    if kind == "loop":
        history = []
        for number in range(size):
            history.append(await context.run_typed(str(number), call_model, history=history))
    if kind in ("steps", "once"):
        for number in range(size):
            await context.run_typed(str(number), add_one, number=number)
    if kind == "fanout":
        for call in [context.service_call(work, ["empty", number]) for number in range(size)]:
            await call
    return size

@sessions.handler()
async def turn(context: restate.ObjectContext, size: int) -> int:
    context.set("state", [*(await context.get("state") or create_messages(size)), "turn"])
    return size

@approvals.main(inactivity_timeout=datetime.timedelta(seconds=1))
async def begin(context: restate.WorkflowContext, size: int) -> int:
    for number in range(size):
        await context.run_typed(str(number), add_one, number=number)
    with open(context.key(), "a") as attempts:
        attempts.write("+")
    await context.promise("answer").value()
    return size

@approvals.handler()
async def answer(context: restate.WorkflowSharedContext, text: str) -> None:
    await context.promise("answer").resolve(text)

app = restate.app([tasks, sessions, approvals])
"""


class Restate:
    """See `Engine`. `session` is aiohttp's."""

    def __init__(self, session: Any, pids: list[int]) -> None:
        self.roles = dict.fromkeys(pids, "node")
        self._session = session
        self._thread = threading.local()

    async def _call(self, handler: str, value: object) -> object:
        headers = {} if handler.startswith("/approvals") else _create_headers()  # a workflow's ID is its key
        async with self._session.post(handler, json=value, headers=headers) as response:
            return json.loads(await response.read() or "null")

    async def run(self, kind: str, value: object) -> object:
        return await self._call("/tasks/work", [kind, value])

    async def run_remotely(self, number: int) -> object:
        return await self.run("empty", number)

    def run_blocking(self, number: int) -> object:
        if not hasattr(self._thread, "connection"):
            self._thread.connection = http.client.HTTPConnection("127.0.0.1", INGRESS_PORT)
        self._thread.connection.request("POST", "/tasks/empty", str(number), _create_headers())
        return json.load(self._thread.connection.getresponse())

    async def run_turn(self, session: str, kilobytes: int) -> object:
        return await self._call(f"/sessions/{session}/turn", kilobytes)

    async def suspend(self, steps: int) -> Work:
        async def resume() -> None:
            await self._call(f"/approvals/{attempts}/answer", "yes")
            assert await result == steps
            assert attempts.read_text() != "+", "Restate has not replayed the steps"  # noqa: ASYNC240

        attempts = Path(uuid.uuid4().hex)
        result = asyncio.create_task(self._call(f"/approvals/{attempts}/begin", steps))
        while not (attempts.exists() or result.done()):  # noqa: ASYNC110, ASYNC240  another process writes it
            await asyncio.sleep(0.2)
        await asyncio.sleep(SUSPENSION_S)
        return resume()


def _create_headers() -> dict[str, str]:
    return {"Content-Type": "application/json", "Idempotency-Key": uuid.uuid4().hex}


async def paths(rounds: int, *numbers: int) -> object:
    import aiohttp

    shutil.copy(path_steps.__file__, ".")
    pids, url, connector = start(1, WORKER), f"http://127.0.0.1:{INGRESS_PORT}", aiohttp.TCPConnector(limit=0)
    async with aiohttp.ClientSession(url, connector=connector, raise_for_status=True) as session:
        return await measure_workloads(Restate(session, pids), rounds, numbers)


if __name__ == "__main__":
    main(paths)
