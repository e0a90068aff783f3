"""The patches of a shared process work with the libraries that zenmesh does not depend on."""

from __future__ import annotations

import json
import os
import subprocess
from dataclasses import replace
from pathlib import Path

import psutil
import pytest

from tests.support import pypi
from tests.support.agents import eventually, working
from tests.support.installing import ROOT
from tests.support.scripted_model import ScriptedModel
from tests.unit.lending.agents.test_gateway_shared import ASK
from tests.unit.lending.agents.test_shared_process import GO, WORKER, end_of, pool_of, result_of, waiting

CLIENTS = """
import asyncio, json, os, sys
from types import SimpleNamespace
from zenmesh.agent import current
from zenmesh.agent.process import patches

patches.install()
import aiohttp, httpx2

async def main(url, body):
    async with aiohttp.ClientSession() as first, httpx2.AsyncClient() as second:
        for task in (SimpleNamespace(id="t1"), None):
            current.CURRENT_TASK.set(task)
            await (await first.post(url, json=body)).read()
            await second.post(url, json=body)
            httpx2.post(url, json=body)

asyncio.run(main(os.environ["ZENMESH_MODEL_URL"] + "/v1/chat/completions", json.loads(sys.argv[1])))
"""


@pytest.fixture(scope="module")
def python() -> Path:
    return pypi.patched_libraries()


def test_requests_of_aiohttp_and_httpx2_name_their_task(python: Path) -> None:
    with ScriptedModel() as model:
        environment = os.environ | {"ZENMESH_MODEL_URL": model.url}
        subprocess.run([python, "-c", CLIENTS, json.dumps(ASK)], env=environment, check=True)
    assert [request.headers.get("zenmesh-task") for request in model.requests] == ["t1"] * 3 + [None] * 3


async def test_a_subprocess_under_uvloop_belongs_to_its_task(tmp_path: Path, python: Path) -> None:
    worker = WORKER.replace("work.run()", "import uvloop; uvloop.run(work.run_async())")
    prints = """
await (await asyncio.create_subprocess_exec("sh", "-c", "echo exec $ZENMESH_TASK")).wait()
await (await asyncio.create_subprocess_shell("echo shell $ZENMESH_TASK >&2")).wait()
piped = await asyncio.create_subprocess_shell("echo piped $ZENMESH_TASK", stdout=subprocess.PIPE)
return (await piped.communicate())[0].decode()
"""
    lingers = """
parent = await asyncio.create_subprocess_shell("sleep 600 & wait")
bare = await asyncio.create_subprocess_exec("sleep", "600", env={"PATH": os.defpath})
shared["children"] = parent, bare
task.progress(0.5)
await asyncio.sleep(600)
"""
    worker = f"import sys; sys.path.append({str(ROOT)!r})\n{worker}"
    async with working(tmp_path, replace(pool_of(), command=(str(python), "-c", worker, "asyncio"))) as driver:
        neighbour = await waiting(driver, "test-1")
        ended = await end_of(driver, await driver.start("test-2", prints, task="a"))
        assert (sorted(ended.log.splitlines()), ended.value) == (["exec a", "shell a"], b'"piped a\\n"')

        run = await waiting(driver, "test-2", lingers)
        process = psutil.Process(await result_of(driver, "test-3", "return os.getpid()"))
        await eventually(lambda: len(process.children(recursive=True)) == 3)
        children = process.children(recursive=True)
        driver.stop(run)
        await end_of(driver, run)
        await eventually(lambda: not any(map(is_alive, children)))
        assert await result_of(driver, "test-3", GO) == json.loads((await end_of(driver, neighbour)).value)


def is_alive(process: psutil.Process) -> bool:
    try:
        return process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


DEFAULT_POOL = """
import asyncio, threading, uvloop
from concurrent.futures import ThreadPoolExecutor
from zenmesh.agent.process.thread_pool import enlarge_default_pool

async def keeps(pool):
    if pool:
        asyncio.get_running_loop().set_default_executor(pool)
    before = await asyncio.to_thread(threading.current_thread)
    enlarge_default_pool()
    after = await asyncio.to_thread(threading.current_thread)
    return before.name.rpartition("_")[0] == after.name.rpartition("_")[0]

for pool in None, *(ThreadPoolExecutor(**one) for one in ({"max_workers": 2}, {"thread_name_prefix": "own"})):
    print(uvloop.run(keeps(pool)))
"""


def test_a_configured_thread_pool_is_kept_under_uvloop(python: Path) -> None:
    variables = os.environ | {"PYTHONPATH": str(ROOT), "ZENMESH_CONCURRENCY": "4"}
    output = subprocess.check_output([python, "-c", DEFAULT_POOL], env=variables, text=True)
    assert output.split() == ["False", "True", "True"]
