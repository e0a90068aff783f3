"""The overhead of lending: a Claude Code turn compared with a local one, the gateway's latency, and idle memory.

The model is scripted and responds immediately. This requires bubblewrap and Node.js, like `make interop`.
"""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from statistics import median

import psutil

from benchmarks.report import Figure, lacks, left_out, milliseconds, percentile
from lending.gateway import bridge
from lending.protocol.effects.agent_io import Mode, Pool
from lending.sandbox.launch import launch_of
from tests.support import npm
from tests.support.coding import KEY, TURN_S, lend, repository, submit, wait_idle
from tests.support.gateways import gateway
from tests.support.loopback import loopback_only
from tests.support.processes import Federation, Home
from tests.support.scripted_model import Say, ScriptedModel, Shell
from zenmesh.coding.presets import PRESETS

FILES, TURNS = 5000, 5
REQUESTS = 200
WARM_S = 20  # longer than the pause between two turns

# Prints the seconds until the first text of each answer. The request has 100 messages and 100 KB.
CLIENT = """
import http.client, json, sys, time
message = {"role": "user", "content": [{"type": "text", "text": "word " * 200}]}
body = json.dumps({"model": "scripted", "stream": True, "messages": [message] * 100}).encode()
connection = http.client.HTTPConnection("127.0.0.1", int(sys.argv[1]))
for _ in range(int(sys.argv[2])):
    start = time.perf_counter()
    connection.request("POST", "/v1/messages", body)
    answer = connection.getresponse()
    assert any(b"text_delta" in line for line in answer)
    print(time.perf_counter() - start)
    answer.read()
"""


def run() -> Iterator[Figure]:
    with tempfile.TemporaryDirectory() as directory:
        yield from _first_token(Path(directory))
        if why := lacks_agents():
            yield left_out("a turn of a coding agent", why)
            return
        with ScriptedModel(KEY) as model, Federation(Path(directory)) as federation:
            alice, bob = federation.form("alice", "bob")
            without_pool, options = (
                memory_at_rest(alice),
                ("--preset", "claude", "--to", "bob", "--warm-s", str(WARM_S)),
            )
            lend(alice, model, "coder", *options, path=npm.coding_agents())
            yield _at_rest("all processes of a lender at rest", alice, without_pool, 1.15)
            yield from _turns(alice, bob, model, Path(directory))
            yield _at_rest("the same after these turns", alice, without_pool, 1.4)


def lacks_agents() -> str:
    """Return what this machine is missing to run a coding agent, or "" if nothing is missing."""
    try:
        npm.node_directory()
    except AssertionError as missing:
        return str(missing)
    return lacks("bwrap", "bubblewrap")


def _first_token(directory: Path) -> Iterator[Figure]:
    with ScriptedModel() as model, gateway(model_api="anthropic", model_url=model.url) as open_run:
        client = [sys.executable, "-c", CLIENT, str(model.port), str(REQUESTS)]
        bridged = [sys.executable, "-I", bridge.__file__, str(model.port), open_run(max_tokens=10**9).socket, *client]
        direct, through = (
            [float(line) for line in subprocess.check_output(command).split()]
            for command in (client, loopback_only(bridged, home=directory))
        )
    for share in (0.5, 0.99):
        ours, base = percentile(through, share), percentile(direct, share)
        name = f"the gateway delays the first token, p{share * 100:.0f}"
        yield Figure(name=name, value=milliseconds(ours - base), ratio=ours / base, aim="10 ms")


def wait_at_rest(home: Home) -> None:
    """Wait until this node's agent and gateway processes have exited.

    After a turn, that takes the pool's `warm_s`.
    """
    node = psutil.Process(home.status()["pid"])
    # Only the small process that starts agents stays.
    home.wait_until(lambda _: len(node.children(recursive=True)) <= 1, "agents at rest", WARM_S + TURN_S)


def wait_quiet(home: Home) -> None:
    """Wait until the node's agents have stopped computing, since a spare process loads after each turn."""
    node, before = psutil.Process(home.status()["pid"]), -1.0
    for _ in range(100):
        with suppress(psutil.NoSuchProcess):
            used = sum(child.cpu_times().user for child in node.children(recursive=True))
            if abs(used - before) < 0.025:
                return
            before = used
        time.sleep(0.3)


def memory_at_rest(home: Home) -> int:
    """Return an idle node's memory use in bytes: its own RSS plus the PSS of its other processes."""
    wait_at_rest(home)
    node = psutil.Process(home.status()["pid"])
    return node.memory_info().rss + sum(child.memory_full_info().pss for child in node.children(recursive=True))


def _at_rest(name: str, home: Home, without_pool: int, limit: float) -> Figure:
    memory = memory_at_rest(home)
    return Figure(name=name, value=f"{memory / 1e6:.0f} MB", ratio=memory / without_pool, aim="100 MB", limit=limit)


def _turns(alice: Home, bob: Home, model: ScriptedModel, directory: Path) -> Iterator[Figure]:
    files = {f"part{number % 100}/module{number}.py": f"VALUE = {number}\n" * 200 for number in range(FILES)}
    repo = repository(directory / "repo", files)
    steps = Shell("echo turn >> turns"), Say("Done.")
    direct, lent = [], []
    for turn in range(TURNS + 1):  # the first one sends the repository
        wait_idle(alice, "coder")
        wait_quiet(alice)
        direct.append(_local_turn(model, model.prompt("Work.", *steps), repo, directory / f"home{turn}"))
        start = time.perf_counter()
        submit(bob, model.prompt("Work.", *steps), "--type", "coder", "--repo", repo, "--wait", "--apply")
        lent.append(time.perf_counter() - start)
    assert (repo / "turns").read_text() == "turn\n" * 2 * (TURNS + 1)
    base = median(direct[1:])
    yield Figure(name=f"a local turn, {FILES:,} files", value=f"{base:.2f} s")
    for when, took, aim, limit in (
        ("sent before", median(lent[1:]), "0.5 s more", 2.1),
        ("sent for the first time", lent[0], "", 3.6),  # a single sample
    ):
        more = f"{took - base:.2f} s more"
        yield Figure(name=f"a lent turn, {when}", value=more, ratio=took / base, aim=aim, limit=limit)


def _local_turn(model: ScriptedModel, prompt: str, repo: Path, home: Path) -> float:
    """Return the duration of a local turn in seconds, run in the repository itself.

    The adapter acts as the editor.
    """
    preset = PRESETS["claude"]
    launch = launch_of(Pool(type="coder", command=preset.command, mode=Mode.ACP, preset="claude"))
    environment = {**launch.environment, "ANTHROPIC_BASE_URL": model.url, "ANTHROPIC_API_KEY": KEY}
    command = loopback_only(launch.command, home=home, path=npm.coding_agents(), environment=environment, model=model)
    task = {"op": "task", "id": "1", "input": prompt, "dir": str(repo), "state": str(home)}
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as adapter:
        adapter.stdout.readline()
        start = time.perf_counter()
        print(json.dumps(task), file=adapter.stdin, flush=True)
        end = next(line for line in map(json.loads, adapter.stdout) if line["op"] in ("result", "error"))
        assert end["op"] == "result", end
        return time.perf_counter() - start
