"""Turns over a residential connection, compared with `git push` of the user's edits and `git pull` of the agent's.

The repository consists of installed Python packages, since generated text does not compress like real source. The
agent is a shell that appends a line to one file.
"""

from __future__ import annotations

import random
import subprocess
import sysconfig
import tempfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from statistics import median

from benchmarks.lending import AS_LENT
from benchmarks.report import Figure, over
from benchmarks.slow_line import DOWN, UP, Cost, SlowLine
from chaos.live.conditions import LinkConditions
from tests.support.coding import git, repository, submit
from tests.support.processes import Federation, Home, free_port

LINE = [LinkConditions(delay_ms=30, bytes_per_s=bits // 8) for bits in (20_000_000, 100_000_000)]  # up, and down
FILES = 2000
ROUNDS = 3  # per later turn; the median is reported
FIRST_LIMIT, LATER_LIMIT, SLACK = 1.25, 3, 20_000  # multiples of git's bytes, and the extra bytes allowed on top


def run() -> Iterator[Figure]:
    with tempfile.TemporaryDirectory() as name, SlowLine(*LINE) as line, Federation(Path(name)) as federation:
        work = _Work(Path(name), _borrower(federation, line), line)
        yield from _figures("the first turn", *work.turn(0), FIRST_LIMIT)
        for edits in (1, 10):
            sides = zip(*(work.turn(edits) for _ in range(ROUNDS)), strict=True)
            ours, gits = (Cost(*map(median, zip(*side, strict=True))) for side in sides)
            yield from _figures(f"a later turn, {edits} edited", ours, gits, LATER_LIMIT)


def _figures(name: str, ours: Cost, gits: Cost, limit: float) -> Iterator[Figure]:
    for direction, size, base in (("up", ours.up, gits.up), ("down", ours.down, gits.down)):
        value, broken = f"{size / 1000:,.1f} / {base / 1000:,.1f} kB", over(size, limit * base + SLACK, "bytes")
        yield Figure(name=f"{name}: {direction}, beside git", value=value, ratio=size / base, broken=broken)
    yield Figure(name="its round trips", value=f"{ours.round_trips:g} / {gits.round_trips:g}")
    yield Figure(
        name="its time", value=f"{ours.seconds:.1f} / {gits.seconds:.1f} s", ratio=ours.seconds / gits.seconds
    )


def _borrower(federation: Federation, line: SlowLine) -> Home:
    """Start a lender and a borrower that reach each other only over the line."""

    def start(home: Home, direction: int) -> None:
        port = free_port()
        home.configure(announce=[f"/ip4/127.0.0.1/tcp/{line.to(port, direction)}"])
        home.run(listen=[f"/ip4/127.0.0.1/tcp/{port}"]).wait_ready()

    alice, bob = (federation.home(name).init(profile="wan") for name in ("alice", "bob"))
    alice.create_federation()
    start(alice, UP)
    bob.join(alice.invite())
    start(bob, DOWN)
    alice.lend(type="shell", command=["sh"], **AS_LENT).cli("reload")
    bob.wait_offered("shell")
    return bob


class _Work:
    """Makes the same edits in two copies of a repository: zenmesh transfers one, and git the other."""

    def __init__(self, top: Path, home: Home, line: SlowLine) -> None:
        packages = Path(sysconfig.get_path("purelib"))
        sources = sorted(packages.rglob("*.py"))[:FILES]
        texts = {str(file.relative_to(packages)): file.read_text(errors="replace") for file in sources}
        self._unedited = [name for name, text in texts.items() if 2000 < len(text) < 40_000]
        random.Random(1).shuffle(self._unedited)
        self._home, self._line, self._options = home, line, ("--type", "shell")
        self._repo, self._mine, self._theirs = repository(top / "repo", texts), top / "mine", top / "theirs"
        git(top, "clone", "-q", "--no-local", "repo", "mine")
        git(top, "init", "-qb", "main", "theirs")
        git(self._theirs, "config", "receive.denyCurrentBranch", "updateInstead")
        program, port = Path(git(top, "--exec-path").strip(), "git-daemon"), free_port()
        options = (
            "--listen=127.0.0.1",
            f"--port={port}",
            f"--base-path={top}",
            "--reuseaddr",
            "--export-all",
            "--enable=receive-pack",
        )
        line.callback(line.enter_context(subprocess.Popen([program, *options, self._theirs / ".git"])).terminate)
        self._url = f"git://127.0.0.1:{line.to(port, UP)}/theirs"

    def turn(self, edits: int) -> tuple[Cost, Cost]:
        """Edit some files, have the agent edit another, and return the costs for zenmesh and git."""
        for name in [self._unedited.pop() for _ in range(edits)]:
            for place in (self._repo, self._mine):
                with (place / name).open("a") as file:
                    file.write("# a line of the person\n")
        name = self._unedited.pop()
        script = f"echo a line of the agent >> '{name}'"
        ours, gits = (self._line.measure(partial(work, script)) for work in (self._by_zenmesh, self._by_git))
        assert (self._repo / name).read_bytes() == (self._mine / name).read_bytes()
        return ours, gits

    def _by_zenmesh(self, script: str) -> None:
        task = submit(self._home, script, *self._options, "--repo", self._repo, "--wait", "--apply")
        self._options = "--continue", task["id"]

    def _by_git(self, script: str) -> None:
        git(self._mine, "commit", "-qam", "Edit", "--allow-empty")
        git(self._mine, "push", "-q", self._url, "main")
        subprocess.run(["sh", "-c", script], cwd=self._theirs, check=True)
        git(self._theirs, "commit", "-qam", "Work")
        git(self._mine, "pull", "-q", "--ff-only", self._url, "main")
