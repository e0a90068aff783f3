"""The worker of `test_crowd.py`. Everything that it produces contains its task's number."""

import asyncio
import json
import logging
import os
import threading
import urllib.request
from pathlib import Path

from zenmesh.agent import agent

logging.basicConfig(level=logging.INFO, format="%(message)s")
callers = []  # of the tasks that are running in this process


def ask_model(number, phase):
    body = {"model": "m", "messages": [{"role": "user", "content": f"{number} {phase}"}]}
    url = os.environ["ZENMESH_MODEL_URL"] + "/v1/chat/completions"
    urllib.request.urlopen(url, json.dumps(body).encode()).read()
    logging.info("#%d asked", number)


async def wait_for(path):
    while not path.exists():  # noqa: ASYNC110
        await asyncio.sleep(0.2)


@agent(concurrency=30)
async def work(task):
    number, fault, signals = task.input["number"], task.input["fault"], Path(task.input["signals"])
    assert set(callers) <= {task.caller}
    callers.append(task.caller)
    try:
        await task.once_async("first", lambda: asyncio.to_thread(ask_model, number, "first"))
        if task.saved is None:
            (task.out / f"file-{number}").write_text(f"#{number}")
            task.save({"number": number, "fault": fault})
        print(f"#{number}", "waiting")  # noqa: T201
        if task.saved["fault"] and not (signals / "finish").exists():
            await wait_for(signals / "faults")
            print(f"#{number} {fault}")  # noqa: T201
            task.save({"number": number, "fault": ""})
            threading.Event().wait() if fault == "block" else os._exit(1)
        await wait_for(signals / "finish")
        await task.once_async("last", lambda: asyncio.to_thread(ask_model, number, "last"))
        return task.saved["number"]
    finally:
        callers.remove(task.caller)
