"""The time from starting the last of five machines until all are OPERATIONAL, compared with five serf agents.

All machines run the same command, each in a network namespace, and discover each other over mDNS. Four are already
waiting. The clock starts with the last one's process, so it includes creating its home and keys. Five voters are
expected, so the federation cannot be founded earlier. The serf agents are given the first agent's address, and the
clock stops when each sees five members. serf has no founding step and no voting.
"""

from __future__ import annotations

import json
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median

from benchmarks.report import Figure, lacks, left_out, over
from chaos.live import netns
from tests.support.fleets import fleet, one_federation
from tests.support.processes import patiently

MACHINES = 5
RUNS = 3
MOST_S = 15.0
STEADY_S = 3.0  # before the last start, so that the others have nothing left to do


def run() -> Iterator[Figure]:
    name = f"the last of {MACHINES} machines starts: all OPERATIONAL"
    if why := netns.missing():
        yield left_out(name, why)
        return
    runs = [_ours() for _ in range(RUNS)]
    ours = median(ready for ready, _ in runs)
    yield Figure(name=name, value=f"{ours:.1f} s", aim="5 s", broken=over(ours, MOST_S, "s"))
    yield Figure(name="until all of them vote", value=f"{median(voting for _, voting in runs):.1f} s")
    name = f"the same among {MACHINES} agents of serf"
    if why := lacks("serf", "serf"):
        yield left_out(name, why)
        return
    theirs = median(_serfs() for _ in range(RUNS))
    yield Figure(name=name, value=f"{theirs:.1f} s", ratio=ours / theirs)


def _ours() -> tuple[float, float]:
    with tempfile.TemporaryDirectory() as directory, fleet(Path(directory), MACHINES, forks=False) as machines:
        *first, last = machines.homes
        for home in first:
            machines.up(home, "--expect", str(MACHINES))
        for home in first:
            home.wait_until(lambda status: "1 more machine" in status["lifecycle_reason"], "waiting for the last")
        time.sleep(STEADY_S)
        began = time.monotonic()
        machines.up(last, "--expect", str(MACHINES))
        for home in machines.homes:
            home.wait_ready()
        ready = time.monotonic() - began
        one_federation(machines.homes, voters=MACHINES)
        return ready, time.monotonic() - began


def _serfs() -> float:
    with netns.Lan(MACHINES, ipv6=False) as lan:
        for index in range(MACHINES - 1):
            _start_serf(lan, index)
        _until_all_see(lan, MACHINES - 1)
        time.sleep(STEADY_S)
        began = time.monotonic()
        _start_serf(lan, MACHINES - 1)
        _until_all_see(lan, MACHINES)
        return time.monotonic() - began


def _start_serf(lan: netns.Lan, index: int) -> None:
    options = [f"-node=m{index}", f"-bind={lan.ipv4(index)}", f"-retry-join={lan.ipv4(0)}", "-retry-interval=1s"]
    lan.exec(index, ["serf", "agent", *options], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def _until_all_see(lan: netns.Lan, count: int) -> None:
    for index in range(count):
        for _ in patiently(120):  # an agent that missed the gossip learns of a member at its next full sync
            ran = lan.run(index, ["serf", "members", "-status=alive", "-format=json"])
            if ran.returncode == 0 and len(json.loads(ran.stdout)["members"]) == count:
                break
        else:
            raise AssertionError(f"an agent of serf does not see {count} members")
