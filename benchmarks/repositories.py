"""A turn on a repository at another swarm, on real nodes, compared with a local `rsync -a` of the same files.

A turn covers everything: selecting and sending the files, creating the lender's repository, running a program that
edits one file, and applying its change. rsync only copies one way, into a directory that it reuses.

After a turn the lender checks the tree that it caches. A pause hides that cost, so the last figure is measured
without one.
"""

from __future__ import annotations

import os
import random
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from statistics import median
from unittest import mock

from benchmarks.lending import AS_LENT
from benchmarks.report import Figure, lacks, left_out
from bootstrap.home.socket_path import find_socket
from tests.support.api_client import Client
from tests.support.processes import Federation, Home
from tests.support.trees import sh, write
from zenmesh import files

AIMS = {5_000: ("", "under 1 s"), 30_000: ("2 × rsync", "2 × rsync")}  # the first time, and after an edit
LIMIT = 6  # as a multiple of rsync's time
FIRST_LIMIT = {5_000: 8, 30_000: LIMIT}
EDITS = 5  # turns after the first; the median is reported
MEAN_SIZE = 6_000  # bytes of a file
PAUSE_S = 3.0  # between turns, to simulate a user reading the answer


def run() -> Iterator[Figure]:
    if why := lacks("rsync", "rsync"):
        yield left_out("a turn beside rsync", why)
    pool = {"type": "editor", "command": ["sh", "-c", "echo more >> README"], **AS_LENT}
    with tempfile.TemporaryDirectory() as directory, Federation(Path(directory)) as federation:
        home, lender = federation.form("alpha", "beta", agents={"beta": pool})
        home.wait_until(lambda _: home.call("agents")["offers"], "agents are offered")
        with mock.patch.dict(os.environ, XDG_STATE_HOME=directory):
            for count in AIMS:
                yield from _turns(home, make_repository(Path(directory, str(count)), count), count)
        status = Path(f"/proc/{lender.status()['pid']}/status").read_text().split()
        peak = int(status[status.index("VmHWM:") + 1]) * 1024
        yield Figure(name="peak memory of the lender's node", value=f"{peak / 1e6:.0f} MB", aim="under 100 MB")


def make_repository(top: Path, count: int) -> Path:
    """Write and commit files of different sizes, twenty in a directory."""
    draw = random.Random(count)
    names = (f"part{number // 400}/module{number // 20}/file{number}.py" for number in range(count))
    for name in names:
        write(top, {name: draw.randbytes(int(draw.expovariate(2 / MEAN_SIZE))).hex()})
    write(top, {"README": ""})
    # With this threshold git writes one pack, as a clone has, and no file for each object.
    sh(top, "git init -q --template=; git -c core.bigFileThreshold=1 add -A; git -c gc.auto=0 commit -qm first")
    return top


def _turns(home: Home, top: Path, count: int) -> Iterator[Figure]:
    store = files.NodeChunks(Client(find_socket(home.directory)).call_raw)

    def turn() -> None:
        sent = files.send_repository(top, store, print)
        task = home.call("task/submit", {"type": "editor", "files": sent.hex(), "repo": True, "want_files": True})
        while task["state"] in ("QUEUED", "RUNNING"):
            task = home.call("task/wait", {"task": task["id"], "wait_s": 20})
        assert files.apply(sent, bytes.fromhex(task["files"]), store, print) == [files.Change("README", "modified")]

    def rsync() -> None:
        subprocess.run(["rsync", "-a", "--exclude=.git", f"{top}/", f"{top}.copy"], check=True)

    def measure() -> tuple[float, float]:
        return _timed(rsync) if not lacks("rsync", "rsync") else 0, _timed(turn)

    def figure(when: str, base: float, took: float, aim: str = "", limit: float | None = LIMIT) -> Figure:
        name = f"a turn on {count:,} files, {when}"
        return Figure(name=name, value=f"{took:.2f} s", ratio=took / base if base else None, aim=aim, limit=limit)

    yield figure("the first time", *measure(), AIMS[count][0], FIRST_LIMIT[count])
    base, took = map(median, zip(*(measure() for _ in range(EDITS)), strict=True))
    back_to_back = _seconds(turn)
    yield figure("after one edit", base, took, AIMS[count][1])
    yield figure("at once after another", base, back_to_back, limit=None)


def _timed(work: Callable[[], None]) -> float:
    os.sync()
    time.sleep(PAUSE_S)
    return _seconds(work)


def _seconds(work: Callable[[], None]) -> float:
    start = time.perf_counter()
    work()
    return time.perf_counter() - start
