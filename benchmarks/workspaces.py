"""The cost of installed packages for a turn: a repository whose setup creates 30,000 ignored files, versus none.

The agent is a shell in the closed sandbox, on real nodes. A turn has started when that shell runs its first command.
The two repositories alternate, and the medians are reported. Before each turn the lender becomes idle, as it does
while a user reads an answer. That hides the cost of copying a setup result, so the last figure is measured without
the pause.
"""

from __future__ import annotations

import os
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from unittest import mock

import psutil

import zenmesh
from benchmarks.lending import AS_LENT
from benchmarks.report import Figure, lacks, left_out, over
from benchmarks.repositories import make_repository
from tests.support.coding import wait_idle
from tests.support.processes import Federation, Home, patiently
from tests.support.trees import write

TRACKED, IGNORED = 1_000, 30_000  # files
TURNS, TASKS = 9, 3  # of each repository
MAX_RATIO, MAX_MORE_S = 1.2, 2.0
REST_S = 0.3  # the lender is idle once it uses almost no CPU for this long
PATIENCE_S = 300.0

# Fifty files in each package. They are empty: some disks take minutes to free the blocks of so many files.
INSTALL = """
import pathlib, sys
for number in range(int(sys.argv[1])):
    package = pathlib.Path(f"packages/{number // 50}")
    package.mkdir(parents=True, exist_ok=True)
    (package / f"{number}.py").touch()
"""


@dataclass(slots=True)
class _Project:
    node: zenmesh.Client
    top: Path
    ignored: int
    last: str | None = None

    def start(self, *, continued: bool) -> float:
        """Run a task or the next turn to its end, and return the seconds until it started."""
        newest = f"packages/{(self.ignored - 1) // 50}/{self.ignored - 1}.py" if self.ignored else "install.py"
        text, setup = (
            f"date +%s.%N | tee $ZENMESH_STATE/history; test -f {newest}",
            f"python3 install.py {self.ignored}",
        )
        began = time.time()
        task = self.node.submit(
            "shell", text=text, repo=self.top, setup=setup, continues=self.last if continued else None
        )
        started = float(str(task.result()))
        if self.last is not None:
            ran_again = any(event.get("what") == "setup" for event in task.typed_events(follow=False))
            assert not ran_again, "the setup was not reused"
        self.last = task.id
        return started - began


def run() -> Iterator[Figure]:
    if why := lacks("bwrap", "bubblewrap"):
        yield left_out("a turn with installed packages", why)
        return
    pool = {"type": "shell", "command": ["sh"], "closed": True, "runs_code": True, "lend_to": ["bob"]}
    pool |= AS_LENT
    with tempfile.TemporaryDirectory() as directory, Federation(Path(directory)) as federation:
        bob, alice = federation.form("bob", "alice", agents={"alice": pool})
        bob.wait_until(lambda _: bob.call("agents")["offers"], "agents are offered")
        with mock.patch.dict(os.environ, XDG_STATE_HOME=directory), zenmesh.connect(bob.directory) as node:
            bare, full = (_project(node, Path(directory, str(count)), count) for count in (0, IGNORED))
            yield from _compare(bare, full, lambda: _rest(alice))
        alice.stop()  # a kill would leave its `cp` running


def _project(node: zenmesh.Client, top: Path, ignored: int) -> _Project:
    write(top, {".gitignore": "packages/\n", "install.py": INSTALL})
    project = _Project(node, make_repository(top, TRACKED), ignored)
    project.start(continued=False)
    return project


def _compare(bare: _Project, full: _Project, rest: Callable[[], None]) -> Iterator[Figure]:
    def after_rest(project: _Project, continued: bool) -> float:
        rest()
        return project.start(continued=continued)

    def medians(count: int, *, continued: bool) -> list[float]:
        pairs = [(after_rest(bare, continued), after_rest(full, continued)) for _ in range(count)]
        return [median(side) for side in zip(*pairs, strict=True)]

    base, took = medians(TURNS, continued=True)
    yield Figure(name="a next turn starts, no ignored files", value=f"{base:.2f} s")
    yield Figure(
        name=f"a next turn starts, {IGNORED:,} ignored files",
        value=f"{took:.2f} s",
        ratio=took / base,
        aim=f"{MAX_RATIO} ×",
        limit=1.5,
    )
    base, took = medians(TASKS, continued=False)
    yield Figure(name="a new task starts, empty setup", value=f"{base:.2f} s")
    yield Figure(
        name=f"a new task starts, setup of {IGNORED:,} files",
        value=f"{took - base:+.2f} s",
        aim=f"{MAX_MORE_S:.0f} s more",
        broken=over(took - base, MAX_MORE_S, "s more"),
    )
    yield Figure(name="the same, at once after another", value=f"{full.start(continued=False) - base:+.2f} s")


def _rest(lender: Home) -> None:
    """Wait until the lender has measured, copied and removed what the last task left."""
    wait_idle(lender, "shell")
    node = psutil.Process(lender.status()["pid"])
    for _ in patiently(PATIENCE_S):
        with suppress(psutil.NoSuchProcess):
            before = sum(node.cpu_times()[:4])
            time.sleep(REST_S)
            copies = any(child.name() == "cp" for child in node.children())
            if not copies and sum(node.cpu_times()[:4]) - before < REST_S / 10:
                return
    raise AssertionError("the lender does not come to rest")
