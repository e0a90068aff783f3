"""How long a user waits at the start and end of a turn, compared with `git clone` and `git status`.

    ZENMESH_BENCH_FILES=30000 python -m benchmarks turns

A turn is one `zenmesh task submit --wait --apply`, for Claude Code at another swarm. Its start is timed from that
command until the model has the prompt, and its end from the model's answer until the command exits. The model is
scripted and responds immediately. In each turn the agent edits one file, and the user edits another. This has the
same requirements as the `coding` benchmark.

If `ZENMESH_BENCH_RELEASE` specifies a commit, that commit is measured first, and the ratios to it are printed after
the figures.
"""

from __future__ import annotations

import os
import tempfile
import time
from collections.abc import Generator, Iterator
from pathlib import Path
from statistics import median
from typing import NamedTuple

from benchmarks.coding import lacks_agents, memory_at_rest, wait_at_rest
from benchmarks.releases import chosen_release, figures_of, number_in
from benchmarks.report import Figure, left_out
from benchmarks.repositories import make_repository
from mesh.runtime.allocator import TRIM_PERIOD_S
from tests.support import npm
from tests.support.coding import KEY, git, lend
from tests.support.processes import Federation, Home, zenmesh
from tests.support.scripted_model import Answer, Request, Say, ScriptedModel, Shell, Step

FILES = int(os.environ.get("ZENMESH_BENCH_FILES", "5000"))
ROUNDS = 3  # of the later turns; the median is reported
PAUSE_S = 3.0  # before each turn, to simulate a user reading and typing
PATIENCE_S = 1200


class _Times(NamedTuple):
    """The seconds of a turn's start and of its end."""

    start: float
    end: float


class _Person:
    """A simulated user who works in `repo` with a lent agent."""

    def __init__(self, home: Home, model: ScriptedModel, repo: Path) -> None:
        self._home, self._model, self._repo = home, model, repo
        self._last = ""
        self._turns = 0

    def turn(self, *, continues: bool) -> _Times:
        asked: list[float] = []

        def timed(answer: Answer) -> Step:
            def step(_request: Request) -> Answer:
                asked.append(time.perf_counter())
                return answer

            return step

        with (self._repo / "README").open("a") as readme:
            readme.write("an edit of the person\n")
        prompt = self._model.prompt("Work.", timed(Shell("echo turn >> part1/turns")), timed(Say("Done.")))
        options = ("--continue", self._last) if continues else ("--type", "coder")
        command = "task", "submit", *options, "--text", prompt, "--repo", str(self._repo), "--wait", "--apply"
        env = {"ZENMESH_HOME": str(self._home.directory), "XDG_STATE_HOME": f"{self._home.directory}.state"}
        began = _after_pause()
        self._last = zenmesh(*command, "--json", env=env, patience_s=PATIENCE_S).json["id"]
        times = _Times(asked[0] - began, time.perf_counter() - asked[1])
        self._turns += 1
        assert (self._repo / "part1/turns").read_text() == "turn\n" * self._turns
        return times

    def next_turn_after_commit(self) -> _Times:
        git(self._repo, "add", "-A")
        git(self._repo, "-c", "gc.auto=0", "commit", "-qm", "Continue")
        return self.turn(continues=True)

    def git_s(self, *arguments: str) -> float:
        began = time.perf_counter()
        git(self._repo, *arguments)
        return time.perf_counter() - began


def run() -> Iterator[Figure]:
    if why := lacks_agents():
        yield left_out("the start of a turn", why)
        return
    release = chosen_release()
    before = figures_of(release, "turns") if release else {}
    ratios = []
    for figure in turns_on(FILES):
        yield figure
        if old := before.get(figure.name):
            ratio = number_in(figure.value) / old
            ratios.append(Figure(name=figure.name, value=f"{release}: {old:g}", ratio=ratio))
    yield from ratios


def turns_on(count: int) -> Generator[Figure, None, float]:
    """Yield the figures for a repository of `count` files, and return the seconds of its first turn's start."""
    with tempfile.TemporaryDirectory() as name, ScriptedModel(KEY) as model, Federation(Path(name)) as federation:
        alice, bob = federation.form("alice", "bob")
        lend(alice, model, "coder", "--preset", "claude", "--to", "bob", path=npm.coding_agents())
        person = _Person(bob, model, make_repository(Path(name, "repo"), count))
        _after_pause()
        clone = person.git_s("clone", "-q", "--no-local", ".", "../clone")
        status = median(person.git_s("status") for _ in range(5))
        yield Figure(name=f"{count:,} files: git clone, and git status", value=f"{clone:.2f} s, {status:.2f} s")
        wait_at_rest(alice)
        first = person.turn(continues=False).start
        yield _figure("the first turn", first, clone, "2 × the clone", 7)
        later = [
            (person.turn(continues=True), person.next_turn_after_commit(), person.turn(continues=False))
            for _ in range(ROUNDS)
        ]
        alice.cli("lend", "coder", "--warm-s", "0")  # otherwise its agent would become idle only much later
        wait_at_rest(alice)
        time.sleep(TRIM_PERIOD_S)
        memory = memory_at_rest(alice)
    next_, after_commit, new = (median(times.start for times in kind) for kind in zip(*later, strict=True))
    yield _figure("the next turn", next_, 2 * status + 0.5, "1 × (2 × git status + 0.5 s)", 5)
    yield _figure("the next turn after a commit", after_commit, next_, "1.5 × the next turn", 2)
    yield _figure("a new conversation at the same lender", new, next_, "2 × the next turn", 4)
    end = median(times.end for one in later for times in one)
    yield _figure("from the model's answer to the applied change", end, 2 * status + 0.5, "", 4)
    yield Figure(name="the lender at rest afterwards", value=f"{memory / 1e6:.0f} MB", aim="under 100 MB")
    return first


def _figure(name: str, took: float, base: float, aim: str, limit: float) -> Figure:
    return Figure(name=name, value=f"{took:.2f} s", ratio=took / base, aim=aim, limit=limit)


def _after_pause() -> float:
    os.sync()
    time.sleep(PAUSE_S)
    return time.perf_counter()
