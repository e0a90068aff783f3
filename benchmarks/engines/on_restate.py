"""The workloads on Restate, whose server must be on the PATH.

The settings are the defaults, and those of https://docs.restate.dev/server/clusters and
https://docs.restate.dev/develop/python/serving, with two exceptions that save Restate resources: a cluster takes no
snapshots, which need an object store, and Hypercorn runs one process instead of eight, like zenmesh's worker.
"""

from __future__ import annotations

import json
import re
import subprocess
import sys
import time
import tomllib
import urllib.request
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.engines import STEPS, main, run_workloads, wait_until

NODE_PORT, INGRESS_PORT, ADMIN_PORT = 5122, 8080, 9070  # of the first node
WORKER_ADDRESS = "127.0.0.1:9080"
PARTITIONS = 24  # the default
ELECTIONS = 'partition_apply_command_duration_seconds_count{.*"AnnounceLeader"'
SETTLE_S = 4  # a new cluster moves its partitions' leaders for several seconds

WORKER = f"""
import restate

tasks, sessions = restate.Service("tasks"), restate.VirtualObject("sessions")

async def add_one(number: int) -> int:
    return number + 1

@tasks.handler()
async def empty(context: restate.Context, number: int) -> int:
    return number + 1

@tasks.handler()
async def steps(context: restate.Context, number: int) -> int:
    for step in range({STEPS}):
        number = await context.run_typed(str(step), add_one, number=number)
    return number

@sessions.handler()
async def turn(context: restate.ObjectContext, number: int) -> list:
    history = [*(await context.get("history") or []), await context.run_typed("reply", add_one, number=number)]
    context.set("history", history)
    return history

app = restate.app([tasks, sessions])
"""
HYPERCORN = f"""
bind = "{WORKER_ADDRESS}"
h2_max_concurrent_streams = 2147483647
keep_alive_max_requests = 2147483647
keep_alive_timeout = 2147483647
workers = 0  # serve in the main process
"""


def start_node(index: int, addresses: list[str], replication: int) -> int:
    """Start one node, and return its process ID."""
    config = Path(f"restate-{index}.toml")
    config.write_text(f"""
        node-name = "node-{index}"
        bind-ip = "127.0.0.1"
        bind-port = {NODE_PORT + index}
        advertised-address = "{addresses[index]}"
        auto-provision = {json.dumps(index == 0)}
        default-replication = {replication}
        disable-telemetry = true
        metadata-client.addresses = {json.dumps(addresses)}
        ingress.bind-port = {INGRESS_PORT + index}
        admin.bind-port = {ADMIN_PORT + index}
    """)
    command = ["restate-server", "--no-logo", "--config-file", str(config)]
    effective = tomllib.loads(subprocess.check_output([*command, "--dump-config"], text=True))
    assert effective["bifrost"]["default-provider"] == "replicated", "Restate would not use its log servers"
    assert not effective["log-server"]["rocksdb-disable-wal-fsync"], "Restate would acknowledge unsynced data"
    return subprocess.Popen(command).pid


def request(port: int, path: str, body: object = None) -> str:
    """Return a node's response to a GET, or to a POST of `body`. Return "" if the request fails."""
    data = None if body is None else json.dumps(body).encode()
    message = urllib.request.Request(f"http://127.0.0.1:{port}{path}", data, {"Content-Type": "application/json"})
    try:
        with urllib.request.urlopen(message, timeout=10) as response:
            return str(response.read().decode())
    except OSError:
        return ""


def start(nodes: int, worker: str = WORKER) -> list[int]:
    """Start the worker and the nodes, wait until the partitions have settled, and return the nodes' process IDs."""
    Path("worker.py").write_text(worker)
    Path("hypercorn.toml").write_text(HYPERCORN)
    subprocess.Popen([sys.executable, "-m", "hypercorn", "--config", "hypercorn.toml", "worker:app"])
    addresses, replication = [f"http://127.0.0.1:{NODE_PORT + index}" for index in range(nodes)], min(nodes, 2)
    pids = [start_node(index, addresses, replication) for index in range(nodes)]

    def read_metric(pattern: str) -> list[int]:
        metrics = "".join(request(NODE_PORT + index, "/metrics") for index in range(nodes))
        return sorted(map(int, re.findall(rf"^restate_{pattern}.* (\d+)$", metrics, re.MULTILINE)))

    def has_stable_leaders() -> bool:
        before = read_metric(ELECTIONS)
        time.sleep(SETTLE_S if nodes > 1 else 0)
        return read_metric(ELECTIONS) == before

    wait_until(lambda: sum(read_metric("num_active_partitions{")) == replication * PARTITIONS, "Restate")
    wait_until(has_stable_leaders, "Restate")
    wait_until(lambda: request(ADMIN_PORT, "/deployments", {"uri": f"http://{WORKER_ADDRESS}"}), "Restate's worker")
    wait_until(lambda: request(INGRESS_PORT + nodes - 1, "/tasks/empty", 0), "Restate's ingress")
    return pids


async def compared(nodes: int) -> dict[str, Any]:
    """The client calls the last node, with aiohttp as a lightweight HTTP client."""
    import aiohttp

    roles = dict.fromkeys(start(nodes), "node")

    async def call(handler: str, key: str, number: int) -> object:
        async with http.post(handler, json=number, headers={"Idempotency-Key": key}) as response:
            return await response.json()

    async def turn(session: str, number: int) -> object:
        return await call(f"/sessions/{session}/turn", f"{session}/{number}", number)

    async with aiohttp.ClientSession(f"http://127.0.0.1:{INGRESS_PORT + nodes - 1}", raise_for_status=True) as http:
        return await run_workloads(partial(call, "/tasks/empty"), partial(call, "/tasks/steps"), turn, roles)


if __name__ == "__main__":
    main(compared)
