"""Plans of trivial steps on real nodes, compared with the same tasks run by `map`."""

from __future__ import annotations

import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from benchmarks.lending import echo_pool
from benchmarks.report import Figure
from tests.support.processes import Federation
from zenmesh import Client

STEPS = 1000
AGENTS = 2
MAX_BESIDE_MAP = 2
MAX_TENFOLD = 12
NOISE = 1.5  # each limit is its aim times this factor


def run(steps: int = STEPS) -> Iterator[Figure]:
    pool = echo_pool(AGENTS)
    with tempfile.TemporaryDirectory() as directory, Federation(Path(directory)) as federation:
        alpha, _ = federation.form("alpha", "beta", agents={"beta": pool})
        alpha.wait_until(lambda _: alpha.call("agents")["offers"], "agents are offered")
        with Client(alpha.directory) as node:
            _plan(node, Path(directory, "warm-up.toml"), AGENTS)
            mapped = _map(node, steps)
            many, few = (_plan(node, Path(directory, f"flat-{size}.toml"), size) for size in (steps, steps // 10))
            yield _figure(f"{steps:,} steps, beside map", many, mapped, MAX_BESIDE_MAP)
            yield _figure(f"{steps:,} steps, beside a tenth", many, few, MAX_TENFOLD)
            many, few = (
                _plan(node, Path(directory, f"chain-{size}.toml"), size, chain=True) for size in (steps, steps // 10)
            )
            yield _figure(f"a chain of {steps:,} steps, beside a tenth", many, few, MAX_TENFOLD)


def _map(node: Client, count: int) -> float:
    start = time.perf_counter()
    assert sum(1 for _ in node.map("echo", map(str, range(count)))) == count
    return time.perf_counter() - start


def _plan(node: Client, file: Path, count: int, *, chain: bool = False) -> float:
    with file.open("w") as out:
        for number in range(count):
            needs = [f"s{number - 1}"] if chain and number else []
            out.write(f'[steps.s{number}]\ntype = "echo"\ntext = "{number}"\nneeds = {needs}\n')
    start = time.perf_counter()
    assert node.run_plan(file).wait()["counts"] == {"DONE": count}
    return time.perf_counter() - start


def _figure(name: str, took: float, base: float, most: int) -> Figure:
    return Figure(name=name, value=f"{took:.2f} s", ratio=took / base, aim=f"{most} ×", limit=NOISE * most)
