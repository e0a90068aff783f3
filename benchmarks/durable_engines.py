"""Waiting tasks and durable steps on zenmesh, DBOS and Temporal. `benchmarks.engines` describes the workloads.

Each program runs in its own namespace with only loopback, and keeps its state on disk. Memory is the peak of the
total PSS of its processes, including the client. Each ratio is zenmesh's figure over the other's.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import psutil

from benchmarks.engines import RESULT_FILE, STEPS
from benchmarks.report import Figure, lacks, left_out, milliseconds, over
from tests.support import pypi
from tests.support.loopback import loopback_only

PINS = "dbos==3.9.0", "temporalio==1.38.0", "pydantic-ai-slim==2.85.0"
PATIENCE_S, SAMPLE_S = 600, 0.5
NO_TEMPORAL = "temporal is not installed (it is in the conda-forge package temporalio-cli)"


class Run(NamedTuple):
    """The measurements of one program."""

    seconds: float
    megabytes: float
    lender_megabytes: float  # the peak RSS of the lender's node, if there is one


def run() -> Iterator[Figure]:
    if why := lacks("bwrap", "bubblewrap"):
        yield left_out("beside DBOS and Temporal", why)
        return
    has_temporal = bool(shutil.which("temporal"))
    if not has_temporal:
        yield left_out("beside Temporal", NO_TEMPORAL)
    others = ["DBOS", "Temporal"] if has_temporal else ["DBOS"]
    for engine in ("zenmesh", *others):
        measure(engine, "waiting", "1")  # compiles the bytecode
    ours = {slots: measure("zenmesh", "waiting", str(slots)) for slots in (10, 100, 1000)}
    for slots in (10, 100):
        for engine in others:
            yield from _compare(slots, ours[slots], engine)
    yield Figure(
        name="1,000 at a time, beside 100",
        value=f"{ours[1000].seconds:.1f} s, {ours[1000].megabytes:.0f} MB",
        ratio=ours[1000].seconds / ours[100].seconds,
        aim="1.3 ×",
    )
    node = ours[100].lender_megabytes
    yield Figure(name="the lender's node with 100 busy slots", value=f"{node:.0f} MB", broken=over(node, 100, "MB"))
    stepping = measure("zenmesh", "steps").seconds
    for engine in others:
        theirs = measure(engine, "steps").seconds
        yield Figure(
            name=f"a task of {STEPS} steps, beside {engine}'s",
            value=f"{milliseconds(stepping)} / {milliseconds(theirs)}",
            ratio=stepping / theirs,
            aim="under 1 ×",
        )
    yield from _replays()


def _replays() -> Iterator[Figure]:
    for is_concurrent in (False, True):
        counts = (500, 5000)
        few, many = (measure("zenmesh", "replay", str(n), str(n if is_concurrent else 1)).seconds for n in counts)
        yield Figure(
            name=f"replaying 5,000 {'concurrent' if is_concurrent else 'consecutive'} steps, beside 500",
            value=f"{many:.2f} s / {few:.2f} s",
            ratio=many / few,
            aim="10 ×",
        )


def _compare(slots: int, ours: Run, engine: str) -> Iterator[Figure]:
    theirs = measure(engine, "waiting", str(slots))
    yield Figure(
        name=f"{slots} at a time, beside {engine}",
        value=f"{ours.seconds:.1f} s / {theirs.seconds:.1f} s",
        ratio=ours.seconds / theirs.seconds,
        aim="1.1 ×" if (slots, engine) == (100, "DBOS") else "",
    )
    yield Figure(
        name="its memory",
        value=f"{ours.megabytes:.0f} MB / {theirs.megabytes:.0f} MB",
        ratio=ours.megabytes / theirs.megabytes,
        aim="under 1 ×" if (slots, engine) == (100, "Temporal") else "",
    )


def measure(engine: str, *arguments: str) -> Run:
    command: list[str | Path] = [pypi.installed("durable-engines", *PINS), "-m"]
    command += [f"benchmarks.engines.on_{engine.lower()}", *arguments]
    with tempfile.TemporaryDirectory() as name, Path(name, "log").open("w") as log:
        variables = {"PYTHONPATH": str(Path(__file__).parents[1]), "TMPDIR": name}
        isolated = loopback_only(command, home=Path(name), path=os.environ["PATH"], environment=variables)
        process = psutil.Popen(isolated, cwd=name, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        samples, deadline = [], time.monotonic() + PATIENCE_S
        try:
            while process.poll() is None and time.monotonic() < deadline:
                samples.append(_memory(process))
                time.sleep(SAMPLE_S)
        finally:
            with suppress(psutil.NoSuchProcess):
                process.kill()
        if not (result := Path(name, RESULT_FILE)).exists():
            raise RuntimeError(f"{engine} failed\n{Path(log.name).read_text()}")
        total, lender = map(max, zip(*samples, strict=True))
        return Run(float(result.read_text()), total / 1e6, lender / 1e6)


def _memory(root: psutil.Process) -> tuple[int, int]:
    """Return the total PSS of the descendants of `root`, and the RSS of the lender's node, in bytes."""
    total = lender = 0
    with suppress(psutil.Error):
        for process in root.children(recursive=True):
            with suppress(psutil.Error):
                memory = process.memory_full_info()
                total += memory.pss
                if any(file.path.endswith("/lender/lock") for file in process.open_files()):
                    lender = memory.rss
    return total, lender
