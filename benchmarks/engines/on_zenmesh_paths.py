"""The workloads of `benchmarks.engine_paths` on one zenmesh node."""

from __future__ import annotations

import asyncio
import shutil
import subprocess
from pathlib import Path
from typing import Any

import zenmesh
from benchmarks.engines import IN_FLIGHT, main, path_steps, wait_until
from benchmarks.engines.on_zenmesh import start
from benchmarks.engines.paths import SUSPENSION_S, Work, measure_workloads
from tests.support.processes import ZENMESH

WEB_PORT = 7433
WORKER = """
import asyncio
from path_steps import add_one, call_model, create_messages, fetch_messages

def echo(task):
    return task.input

async def work(task):
    kind, size = task.input
    if kind == "input":
        return len(size)
    if kind == "result":
        return len(await task.step_async("fetch", fetch_messages, size))
    if kind == "state":
        task.session.state = [*(task.session.state or create_messages(size)), "turn"]
    if kind == "loop":
        history = []
        for number in range(size):
            history.append(await task.step_async(str(number), call_model, history))
    if kind in ("steps", "once", "resume"):
        for number in range(size):
            await task.step_async(str(number), add_one, number, once=kind == "once")
    if kind == "resume":
        await task.ask_async("Continue?")
    if kind == "fanout":
        await asyncio.gather(*(task.call("work", ["empty", number]) for number in range(size)))
    return size
"""


class Zenmesh:
    """See `Engine`."""

    def __init__(self, client: zenmesh.AsyncClient, status: Any) -> None:
        (home,) = (one.parent for one in Path("nodes").glob("*/config.toml"))
        self._client, self._blocking = client, zenmesh.connect(home)
        grant = "access", "grant", "benchmark", "--scope", "tasks", "--out", "grant.pem"
        subprocess.run([*ZENMESH, *grant, "--home", home], check=True)
        web = subprocess.Popen([*ZENMESH, "web", "--listen", f"127.0.0.1:{WEB_PORT}", "--home", home])
        self._remote = zenmesh.AsyncClient(f"https://localhost:{WEB_PORT}", credentials="grant.pem")
        self.roles = {status["pid"]: "node", web.pid: "web server"}
        wait_until(_is_web_server_ready, "zenmesh web")

    async def run(self, kind: str, value: object) -> object:
        return await self._client.run("work", [kind, value], subtask_depth=int(kind == "fanout"))

    async def run_remotely(self, number: int) -> object:
        return await self._remote.run("work", ["empty", number])

    def run_blocking(self, number: int) -> object:
        return self._blocking.run("echo", number)

    async def run_turn(self, session: str, kilobytes: int) -> object:
        return await self._client.run("work", ["state", kilobytes], session=session)

    async def suspend(self, steps: int) -> Work:
        async def resume() -> None:
            await task.answer(value="yes")
            assert await task.result() == steps

        task = await self._client.submit("work", ["resume", steps])
        await task.wait_for_question()
        await asyncio.sleep(SUSPENSION_S)
        return resume()


def _is_web_server_ready() -> bool:
    try:
        with zenmesh.connect(f"https://localhost:{WEB_PORT}", credentials="grant.pem") as client:
            return bool(client.status())
    except zenmesh.NotRunning:
        return False


async def paths(rounds: int, *numbers: int) -> object:
    shutil.copy(path_steps.__file__, ".")
    (client,) = await start(WORKER, 1)
    await client.lend("work", "worker:work", concurrency=IN_FLIGHT)
    await client.lend("echo", "worker:echo")
    return await measure_workloads(Zenmesh(client, await client.status()), rounds, numbers)


if __name__ == "__main__":
    main(paths)
