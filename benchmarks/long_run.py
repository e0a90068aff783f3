"""The memory and the disk of three real nodes under a steady load of tasks, turns, plans, writes and moves.

    ZENMESH_LONG_RUN_S=3600 ZENMESH_LONG_RUN_ROUND_S=15 python -m benchmarks long_run

A round starts every 5 s by default, or later if the last one is not over. Growth counts from the end of the
first third, when the caches are full. Writes reuse their keys: the data that the nodes must hold stays the
same. A turn edits a repository in the closed sandbox, and asks a scripted model through the gateway.
"""

from __future__ import annotations

import os
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from unittest import mock

import psutil

import zenmesh
from benchmarks.lending import ECHO
from benchmarks.moves import AGENT, move
from benchmarks.report import Figure
from benchmarks.repositories import make_repository
from tests.support.coding import KEY, lend
from tests.support.processes import Federation, Home
from tests.support.scripted_model import ScriptedModel

DURATION_S = float(os.environ.get("ZENMESH_LONG_RUN_S", "120"))
ROUND_S = float(os.environ.get("ZENMESH_LONG_RUN_ROUND_S", "5"))
BATCH, SINGLES, STEPS, WRITES = 90, 10, 3, 30  # per round; each round also has one move and one turn
FILES, TURNS = 200, 4  # of the repository, and of a conversation
MOVED_BYTES = 100_000
MAX_GROWTH = 10_000_000
REPORTS = 12
SHOWN_FROM = 50_000  # bytes
PATIENCE_S = 120.0
ROLES = ("the borrower", "one lender", "the other lender")
TURN = """
curl -sf -o /dev/null -d '{}' "$OPENAI_BASE_URL/responses" || exit
head -c 10000 /dev/urandom | base64 | tee part0/written >> "$ZENMESH_STATE/history"
"""


def run(duration_s: float = DURATION_S) -> Iterator[Figure]:
    with (
        tempfile.TemporaryDirectory() as directory,
        ScriptedModel(KEY) as model,
        Federation(Path(directory)) as federation,
        mock.patch.dict(os.environ, XDG_STATE_HOME=f"{directory}/state"),
    ):
        load = _Load(_form(federation, model), make_repository(Path(directory, "repo"), FILES))
        readings: list[list[int]] = []
        began = time.monotonic()
        for report in range(1, REPORTS + 1):
            while (start := time.monotonic()) < began + duration_s * report / REPORTS:
                yield from load.round()
                time.sleep(max(0, start + ROUND_S - time.monotonic()))
            readings.append(_resident(load.homes))
            yield Figure(name=f"after {time.monotonic() - began:.0f} s", value=load.counts)
            yield from _sizes(load.homes, readings[-1])
        load.homes[1].stop()  # a kill would leave its gateway and sandbox running
    if 10 * load.done["failures"] > load.done["rounds"]:
        yield Figure(name="rounds that failed", value=f"{load.done['failures']}", broken="OVER A TENTH")
    for role, before, after in zip(ROLES, readings[REPORTS // 3 - 1], readings[-1], strict=True):
        yield Figure(
            name=f"anonymous memory of {role}",
            value=f"{before / 1e6:.1f} to {after / 1e6:.1f} MB",
            ratio=after / before,
            aim="grows < 10 MB",
            broken="GREW OVER 10 MB" if after - before > MAX_GROWTH else "",
        )


def _form(federation: Federation, model: ScriptedModel) -> list[Home]:
    worker = {"type": "worker", "mode": "lines", "command": [sys.executable, "-c", AGENT, "0.01", str(MOVED_BYTES)]}
    homes = federation.form("alpha", "beta", "gamma", agents=dict.fromkeys(("beta", "gamma"), worker))
    for lender in homes[1:]:
        lender.lend(type="echo", mode="lines", command=[sys.executable, "-c", ECHO, "0"]).cli("reload")
    lend(homes[1], model, "coder", "--to", "alpha", "--tokens-per-day", "0", "--runs-code", "--", "sh")
    homes[0].wait_until(lambda _: len(homes[0].call("agents")["offers"]) == 5, "agents are offered", PATIENCE_S)
    return homes


def _resident(homes: list[Home]) -> list[int]:
    """Return each node's anonymous memory. Fails if a node has exited."""
    return [_anonymous(home.wait_until(bool, "an answer", PATIENCE_S)["pid"]) for home in homes]


def _anonymous(pid: int) -> int:
    """Return a process's anonymous memory.

    Library pages are excluded: the kernel drops them, which would hide growth.
    """
    return 1024 * int(Path(f"/proc/{pid}/status").read_text().partition("RssAnon:")[2].split()[0])


def _sizes(homes: list[Home], resident: list[int]) -> Iterator[Figure]:
    """One row for each kind, with a column for each node."""
    nodes = [psutil.Process(home.status()["pid"]) for home in homes]
    rows = {"memory": resident, "memory of the gateway": [sum(map(_anonymous, _gateways(node))) for node in nodes]}
    disks = [_disk(home) for home in homes]
    rows |= {kind: [disk[kind] for disk in disks] for kind in sorted(set().union(*disks))}
    for kind, sizes in rows.items():
        if max(sizes) >= SHOWN_FROM:
            yield Figure(name=f"  {kind}", value=", ".join(f"{size / 1e6:.1f}" for size in sizes) + " MB")
    yield Figure(name="  open files", value=", ".join(str(node.num_fds()) for node in nodes))
    yield Figure(name="  threads", value=", ".join(str(node.num_threads()) for node in nodes))


def _gateways(node: psutil.Process) -> list[int]:
    children = (child.as_dict(["pid", "cmdline"]) for child in node.children() if child.is_running())
    return [child["pid"] for child in children if "lending.gateway" in " ".join(child["cmdline"] or ())]


def _disk(home: Home) -> Counter[str]:
    """Return a home's disk usage in bytes, by kind. Hard links are counted once."""
    sizes, seen = Counter({"the node's log": home.log_path.stat().st_size}), set()
    for directory, inner, files in os.walk(home.directory):
        for path in (Path(directory, name) for name in (*inner, *files)):
            with suppress(FileNotFoundError):
                if (status := path.lstat()).st_ino not in seen:
                    seen.add(status.st_ino)
                    top, *below = path.relative_to(home.directory).parts
                    kind = f"{top}/{below[0]}" if top == "agents" and below else top.partition("-")[0]
                    sizes[kind] += 512 * status.st_blocks
    return sizes


@dataclass(slots=True)
class _Load:
    homes: list[Home]
    repo: Path
    done: Counter[str] = field(default_factory=Counter)
    last_turn: str | None = None

    @property
    def counts(self) -> str:
        """The work so far, as text."""
        return ", ".join(f"{count:,} {name}" for name, count in self.done.items())

    def round(self) -> Iterator[Figure]:
        """Run one round, and count its work in `done`. A failed step is only reported: the machine may be busy."""
        self.done["rounds"] += 1
        for step in (self._tasks, self._turns, self._plans, self._writes, self._moves):
            name = step.__name__.lstrip("_")
            try:
                with zenmesh.connect(self.homes[0].directory) as node:
                    self.done[name] += step(node)
            except (AssertionError, OSError, zenmesh.ZenmeshError) as error:
                self.done["failures"] += 1
                yield Figure(name=f"{name} of round {self.done['rounds']} failed", value=repr(error)[:200])
                return

    def _tasks(self, node: zenmesh.Client) -> int:
        results = [*node.map("echo", range(BATCH)), *(node.submit("echo", n).result() for n in range(SINGLES))]
        if results != [*range(BATCH), *range(SINGLES)]:
            raise RuntimeError(f"wrong results: {results}")
        return len(results)

    def _turns(self, node: zenmesh.Client) -> int:
        (self.repo / "README").write_text(os.urandom(1000).hex())
        continues, self.last_turn = self.last_turn if self.done["turns"] % TURNS else None, None
        turn = node.submit("coder", text=TURN, repo=self.repo, continues=continues)
        turn.result()
        assert turn.apply(), "the turn changed nothing"
        self.last_turn = turn.id
        return 1

    def _plans(self, node: zenmesh.Client) -> int:
        file = self.repo.with_name(f"plan-{self.done['rounds']}.toml")
        file.write_text("".join(f'[steps.s{n}]\ntype = "echo"\ntext = "{n}"\n' for n in range(STEPS)))
        assert node.run_plan(file).wait()["counts"] == {"DONE": STEPS}
        file.unlink()
        return 1

    def _writes(self, _node: zenmesh.Client) -> int:
        for number in range(WRITES):
            self.homes[number % len(self.homes)].put(f"note/{number}", os.urandom(100).hex())
        return WRITES

    def _moves(self, _node: zenmesh.Client) -> int:
        borrower, *lenders = self.homes
        for state in ("QUEUED", "RUNNING"):  # the task of a failed move would occupy its agent forever
            for task in borrower.call("task/list", {"type": "worker", "state": state})["tasks"]:
                borrower.call("task/cancel", {"task": task["id"]})
        move(borrower, lenders)
        return 1
