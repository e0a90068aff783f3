"""The time from Enter in a new chat until the model has the prompt: Claude Code, 5,000 files, 10 s of typing.

Each side uses new nodes and an idle lender. The baseline is the previous release. In the local case, the agent has
opened its session before Enter. This has the same requirements as `talking`, plus the git history.
"""

from __future__ import annotations

import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from statistics import mean
from typing import NamedTuple

import psutil

from benchmarks.coding import lacks_agents
from benchmarks.report import Figure, left_out, over
from benchmarks.repositories import make_repository
from benchmarks.talking import ANSWER, FILES, Turn, local_editor
from tests.support import earlier, npm
from tests.support.coding import KEY, await_rest, lend
from tests.support.processes import Federation, Launch
from tests.support.releases import COMMITS, PREVIOUS
from tests.support.scripted_model import Say, ScriptedModel
from tests.support.terminal import Terminal

RELEASE = COMMITS[PREVIOUS]
TYPING_S = 10.0
LIMIT = 1.4  # as a ratio to the release's time
ROUNDS = 3  # the two versions alternate, because a shared machine's speed can halve between two turns


class _Spent(NamedTuple):
    wall_s: float
    cpu_s: float


def run() -> Iterator[Figure]:
    if why := lacks_agents() or earlier.missing():
        yield left_out("the first turn of a chat", why)
        return
    with tempfile.TemporaryDirectory() as name, ScriptedModel(KEY) as model:
        top = Path(name)
        repo, release = make_repository(top / "repo", FILES), earlier.build(top / "release", RELEASE)
        old, new, within = [], [], ("env", f"PYTHONPATH={release.packages}")
        for number in range(ROUNDS):
            old.append(_lent(model, repo, top / f"old{number}", release.launch, within))
            new.append(_lent(model, repo, top / f"new{number}", subprocess.Popen, ()))
        before, now = _mean(old), _mean(new)
        with local_editor(model, repo, top / "home") as editor:
            home = editor.take(Turn(model, repo)).to_model_s
    yield Figure(name="locally, the model gets the first prompt", value=f"{home:.2f} s")
    yield Figure(name=f"lent, with {RELEASE}", value=f"{before.wall_s:.2f} s, and {before.cpu_s:.2f} s of CPU")
    for what, took, base in zip(("time", "CPU time"), now, before, strict=True):
        yield Figure(
            name=f"lent, {FILES:,} files: {what}",
            value=f"{took:.2f} s",
            ratio=took / base,
            broken=over(took / base, LIMIT, f"of {RELEASE}"),
        )


def _mean(turns: list[_Spent]) -> _Spent:
    return _Spent(mean(turn.wall_s for turn in turns), mean(turn.cpu_s for turn in turns))


def _lent(model: ScriptedModel, repo: Path, directory: Path, launch: Launch, within: tuple[str, ...]) -> _Spent:
    asked: list[_Spent] = []

    def answer(_request: object) -> Say:
        asked.append(_spent())
        return Say(ANSWER)

    directory.mkdir()
    with Federation(directory, launch) as federation:
        alice, bob = federation.form("alice", "bob", trusts_all=launch is subprocess.Popen)
        lend(alice, model, "coder", "--preset", "claude", "--to", "bob", path=npm.coding_agents())
        await_rest(alice, bob)
        with Terminal(bob, repo, "chat", within=within) as chat:
            chat.shows("coder at alice")
            time.sleep(TYPING_S)
            enter = _spent()
            chat.enter(model.prompt("Work.", answer))
            chat.shows(ANSWER)
    return _Spent(asked[0].wall_s - enter.wall_s, asked[0].cpu_s - enter.cpu_s)


def _spent() -> _Spent:
    """Read the clock, and the CPU time of the nodes, the chat and the agent."""
    wall_s, cpu_s = time.perf_counter(), 0.0
    for process in psutil.Process().children(recursive=True):
        with suppress(psutil.Error):
            cpu_s += sum(process.cpu_times()[:4])  # including its exited children
    return _Spent(wall_s, cpu_s)
