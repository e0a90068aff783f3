"""Measures the federation's performance targets on real nodes, for the first table in docs/reference/performance.md.

    ZENMESH_BENCH_SWARMS=10 python -m benchmarks targets

Five nodes measure the idle cost and the latencies. Then ten nodes with a hundred agents work for a minute at the
target rate, and for a minute as fast as they can. The environment variable selects one of the two federations.

The machine's speed varies by half. So before each federation, the last release runs its own version of this file, and
each row shows the ratio to it. That doubles the run time. `ZENMESH_BENCH_RELEASE` specifies another commit, and an
empty value disables the comparison.
"""

from __future__ import annotations

import os
import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import psutil

from benchmarks import idle, lending, moves
from benchmarks.coding import lacks_agents, wait_at_rest
from benchmarks.federations import MAX_CPU, MAX_RSS, reads_and_writes
from benchmarks.releases import chosen_release, figures_of, number_in
from benchmarks.report import Figure, Target, milliseconds, percentile
from tests.support import npm
from tests.support.coding import KEY, lend
from tests.support.processes import Federation, Home, patiently
from tests.support.releases import COMMITS, PREVIOUS
from tests.support.scripted_model import ScriptedModel

MESSAGE_S, SYNC_S, GRANT_S, MOVE_S = lending.MAX_P99_S, 1.0, 0.5, 5.0
SWARMS, AGENTS, TASKS_A_MINUTE = 10, 100, 1000

GRANTS, MOVES = 100, 3
ENTRIES, ENTRY_BYTES = 1000, 10_000
TASK_S, LOAD_S = 3, 60  # so the agents could do 2,000 tasks if zenmesh took no time
POLL_S = 0.01
PATIENCE_S = 60


def run() -> Iterator[Figure]:
    load = os.getloadavg()[0]
    release = chosen_release(COMMITS[PREVIOUS])
    print(f"\n{Target.HEAD}", flush=True)
    for size in os.environ.get("ZENMESH_BENCH_SWARMS", "5,10").split(","):
        before = figures_of(release, "targets", ZENMESH_BENCH_SWARMS=size) if release else {}
        with tempfile.TemporaryDirectory() as directory, Federation(Path(directory)) as federation:
            for target in {"5": _among_five, "10": _at_scale}[size](federation):
                new, old = number_in(target.value), before.get(target.name)
                yield replace(target, ratio=new / old if new and old else None)
    print(f"\nThe machine has {len(os.sched_getaffinity(0))} cores. Its load average was {load:.1f} at the start.\n")


def _among_five(federation: Federation) -> Iterator[Target]:
    pools = {"echo": lending.echo_pool(1), "here": moves.POOL, "there": moves.POOL}
    plain, coder, echo, *movers = federation.form("plain", "coder", *pools, agents=pools)
    plain.wait_offered("echo")
    at_rest = list(_at_rest(plain, coder))  # first, while the nodes hold little
    trips, (_, writes) = lending.one_after_another(plain), reads_and_writes(plain, echo)
    yield _time("a task goes to another swarm and back, p99", percentile(trips, 0.99), MESSAGE_S)
    yield _time("a write is readable at another swarm, p99", percentile(writes, 0.99), MESSAGE_S)
    yield _time(f"an agent is granted, the slowest of {GRANTS}", max(_grant(plain) for _ in range(GRANTS)), GRANT_S)
    slowest = max(moves.move(plain, movers).whole_s for _ in range(MOVES))
    yield _time(f"an agent moves with {moves.FILES >> 20} MiB, the slowest of {MOVES}", slowest, MOVE_S)
    megabytes = ENTRIES * ENTRY_BYTES / 1e6
    yield _time(f"a node catches up on {megabytes:g} MB of state", _sync(plain, [coder, echo, *movers]), SYNC_S)
    yield from at_rest


def _time(name: str, took_s: float, most_s: float) -> Target:
    aim = f"{most_s:g} s" if most_s >= 1 else f"{most_s * 1000:g} ms"
    return Target(name=name, aim=f"under {aim}", value=milliseconds(took_s), met=took_s < most_s)


def _grant(borrower: Home) -> float:
    """Return the seconds taken to lease an agent from another swarm, and release the agent."""
    borrower.wait_until(lambda _: _free(borrower), "a free agent")
    start = time.perf_counter()
    [lease] = borrower.call("lease/request", {"type": "echo"})["leases"]
    took = time.perf_counter() - start
    borrower.call("lease/release", {"lease": lease["lease"]})
    return took


def _free(home: Home) -> int:
    return sum(offer["free"] for offer in home.call("agents")["offers"] if offer["type"] == "echo")


def _sync(late: Home, writers: Sequence[Home]) -> float:
    """Return the seconds in which `late` links to the writers, and gets all that they wrote while it was off.

    The writers are paused while it starts, so that none of this happens before the clock runs. A writer's entries
    arrive in order, so this polls for the last of each: a list of all would take the node a third of its time.
    """

    def write(number: int) -> None:
        writers[number % len(writers)].put(f"state/{number}", os.urandom(ENTRY_BYTES // 2).hex())

    def count(home: Home) -> int:
        return sum(map(len, home.call("memory/list", {"prefix": "state/"})["keys"].values()))

    late.stop()
    with ThreadPoolExecutor(16) as threads:
        list(threads.map(write, range(ENTRIES)))
    for writer in writers:
        writer.put("last", True)
    for writer in writers:
        writer.wait_until(lambda _, writer=writer: count(writer) == ENTRIES, "all entries")
    for writer in writers:
        writer.pause()
    late.run().wait_until(lambda _: count(late) == 0, "it runs, without the entries")
    start = time.perf_counter()
    for writer in writers:
        writer.resume()
    polls = patiently(PATIENCE_S, POLL_S)
    assert any(len(late.get("last")) == len(writers) and count(late) == ENTRIES for _ in polls), late.log()
    return time.perf_counter() - start


def _at_rest(plain: Home, coder: Home) -> Iterator[Target]:
    with ScriptedModel(KEY) as model:
        if not (lack := lacks_agents()):
            lend(coder, model, "coder", "--preset", "claude", "--to", plain.name, path=npm.coding_agents())
            wait_at_rest(coder)
        time.sleep(idle.SETTLE_S)
        meters = _Meter(plain), _Meter(coder)
        time.sleep(idle.IDLE_S)
        yield from _cost("an idle swarm without pools", *meters[0].read())
        yield from _cost("an idle swarm that lends Claude Code", *meters[1].read(), lack)


def _cost(name: str, cores: float, memory: int, lack: str = "") -> Iterator[Target]:
    for what, aim, value, met in (
        ("CPU", f"{MAX_CPU * 100:g} % of a core", f"{cores * 100:.1f} %", cores < MAX_CPU),
        ("memory", f"{MAX_RSS / 1e6:g} MB", f"{memory / 1e6:.0f} MB", memory < MAX_RSS),
    ):
        yield Target(name=f"{name}: {what}", aim=f"under {aim}", value="" if lack else value, met=met, lack=lack)


class _Meter:
    """Measures a node and its descendants, except the `echo` programs, which represent a user's own agents."""

    def __init__(self, home: Home) -> None:
        self._node = psutil.Process(home.status()["pid"])
        self._before, self._began = self._cpu_seconds(), time.monotonic()

    def read(self) -> tuple[float, int]:
        """Return the cores used so far, and the bytes now: the node's RSS, and the PSS of the other processes."""
        cores = (self._cpu_seconds() - self._before) / (time.monotonic() - self._began)
        return cores, self._node.memory_info().rss + sum(one.memory_full_info().pss for one in self._helpers())

    def _cpu_seconds(self) -> float:
        # Including their exited children.
        return sum(sum(one.cpu_times()[:4]) for one in (self._node, *self._helpers()))

    def _helpers(self) -> Iterator[psutil.Process]:
        for one in self._node.children(recursive=True):
            with suppress(psutil.NoSuchProcess):
                if one.cmdline()[1:3] != ["-c", lending.ECHO]:
                    yield one


def _at_scale(federation: Federation) -> Iterator[Target]:
    """Measure ten swarms at work. Each gives its tasks to all other swarms, and none to itself."""
    names, each = [f"n{number}" for number in range(SWARMS)], AGENTS // SWARMS
    homes = federation.form(*names, agents=dict.fromkeys(names, lending.echo_pool(each, TASK_S)))
    for home in homes:
        home.wait_until(lambda _, home=home: _free(home) == AGENTS - each, "all agents of the others are free")
    paced, highest = _load(homes, 60 * AGENTS / TASKS_A_MINUTE), _load(homes, 0)
    yield Target(
        name=f"{SWARMS} swarms with {AGENTS} agents, on tasks of {TASK_S} s",
        aim=f"{TASKS_A_MINUTE:,} tasks a minute",
        value=f"{highest.rate:,.0f}, on {highest.agents} agents",
        met=highest.rate >= TASKS_A_MINUTE and highest.agents == AGENTS,
    )
    cpu, memory = _cost("the most that one of those swarms takes", paced.cores, max(paced.memory, highest.memory))
    rates = f"{cpu.value} at {paced.rate:,.0f} a minute ({highest.cores * 100:.1f} % at {highest.rate:,.0f})"
    yield replace(cpu, value=rates, met=cpu.met and paced.rate >= TASKS_A_MINUTE)
    yield memory


class _Load(NamedTuple):
    """The tasks per minute, how many agents ran them, and the highest resource use of any one swarm."""

    rate: float
    agents: int
    cores: float
    memory: int


def _load(homes: Sequence[Home], period_s: float) -> _Load:
    """Run one client for each agent, which submits a task every `period_s`, or as soon as its last is done.

    The clients are spread evenly over the period. The measurement begins when all of them are at work.
    """
    each, began = AGENTS // SWARMS, time.monotonic()
    start = began + max(period_s, TASK_S)

    def client(number: int) -> list[tuple[str, str]]:
        """Return the swarm and the agent of each task that began during the measurement."""
        turn, own = divmod(number, len(homes))
        lender, done = homes[(own + 1 + turn % (len(homes) - 1)) % len(homes)].name, []
        due = began + (start - began) * (number + 0.5) / (each * len(homes))
        while (due := max(due, time.monotonic())) < start + LOAD_S:
            _sleep_until(due)
            task = lending.work(homes[own], len(done), swarm=lender)
            done += [(task["swarm"], task["agent"])] * (due >= start)
            due += period_s
        return done

    with ThreadPoolExecutor(each * len(homes)) as threads:
        clients = threads.map(client, range(each * len(homes)))
        _sleep_until(start)
        meters = [_Meter(home) for home in homes]
        _sleep_until(start + LOAD_S)
        cores, memory = map(max, zip(*(meter.read() for meter in meters), strict=True))
        done = [where for of_client in clients for where in of_client]
    return _Load(len(done) * 60 / LOAD_S, len(set(done)), cores, memory)


def _sleep_until(moment: float) -> None:
    time.sleep(max(0, moment - time.monotonic()))
