"""The time from `task.write` to a reader on another node, and the CPU time of a token, beside the last release.

All tasks share one worker process, and all readers share one `AsyncClient`. `benchmarks.engines.streaming` contains
the workloads. `many_streams` measures more of them.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from statistics import median
from typing import Any

from benchmarks.engines import streaming
from benchmarks.engines.streaming import Case
from benchmarks.releases import last_release
from benchmarks.report import Figure, lacks, left_out, milliseconds, percentile
from tests.support.loopback import loopback_only
from tests.support.surroundings import ROOT

HUNDRED = Case(streams=100, tokens=200, rate=20)
CASES = (Case(1, 250, 50), Case(10, 250, 50), HUNDRED)
PATIENCE_S = 900

Result = dict[str, Any]


def run() -> Iterator[Figure]:
    if why := lacks("bwrap", "bubblewrap"):
        yield left_out("streams", why)
        return
    results = measure("on_zenmesh", CASES)
    for case, result in zip(CASES, results, strict=True):
        yield delay("zenmesh", case, result, aim="p99 under 50 ms")
    with last_release() as source:
        before = None if source is None else measure("on_zenmesh", [HUNDRED], source=source)[0]
    yield cpu_time("zenmesh", HUNDRED, results[-1], before, aim="1 × the last release")
    if before is not None:
        yield delay("the last release", HUNDRED, before)
        yield cpu_time("the last release", HUNDRED, before)


def delay(name: str, case: Case, result: Result, aim: str = "") -> Figure:
    """A case's tasks all end within a second, which is a burst of other work. The last figure leaves that out."""
    p99, steady = (milliseconds(percentile(result[key], 0.99)) for key in ("delays", "delays_before_ends"))
    value = f"{milliseconds(median(result['delays']))}, {p99} ({steady} until a task ends)"
    return Figure(name=f"{name}, {case.streams} × {case.rate} tokens/s: p50, p99", value=value, aim=aim)


def cpu_time(name: str, case: Case, result: Result, baseline: Result | None = None, aim: str = "") -> Figure:
    total = sum(result["cpu"].values())
    roles = ", ".join(f"{role} {seconds * 1e6:.0f}" for role, seconds in result["cpu"].items())
    return Figure(
        name=f"{name}, {case.streams} streams: CPU per token",
        value=f"{total * 1e6:.0f} µs" + (f" ({roles})" if len(result["cpu"]) > 1 else ""),
        ratio=None if baseline is None else total / sum(baseline["cpu"].values()),
        aim=aim,
    )


def measure(workload: str, cases: Sequence[Case], python: Path | None = None, source: Path = ROOT) -> list[Result]:
    """Run a workload on the zenmesh in `source`, in a namespace with only loopback."""
    command: list[str | Path] = [python or sys.executable, streaming.__file__, workload, json.dumps(cases)]
    with tempfile.TemporaryDirectory() as name:
        variables = {"PYTHONPATH": str(source), "TMPDIR": name}
        isolated = loopback_only(
            command, home=Path(name), path=os.environ["PATH"], environment=variables, starts_sandboxes=True
        )
        ran = subprocess.run(isolated, cwd=name, capture_output=True, text=True, timeout=PATIENCE_S)
        if not (file := Path(name, streaming.RESULT_FILE)).exists():
            raise RuntimeError(f"{workload} failed\n{ran.stdout}{ran.stderr}")
        return list(json.loads(file.read_text()))
