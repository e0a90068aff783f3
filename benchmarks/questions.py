"""The latency of a question to another project, compared with a tool call inside the agent's sandbox.

Carol lends Claude Code to Bob. It queries Alice's project of 5,000 files, where Claude Code answers. Both models are
scripted and respond immediately. A question is timed from the tool call of Bob's model until that model has the
answer, so it includes both agents' own overhead. This has the same requirements as the `coding` benchmark.
"""

from __future__ import annotations

import itertools
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median

import zenmesh
from benchmarks.coding import lacks_agents
from benchmarks.report import Figure, left_out
from benchmarks.repositories import make_repository
from tests.support import npm
from tests.support.agent_scripts import use
from tests.support.coding import KEY, TURN_S, lend
from tests.support.processes import Federation
from tests.support.scripted_model import Answer, Request, Say, ScriptedModel, Shell, Step

FILES, CONVERSATIONS, FURTHER = 5_000, 3, 3  # each conversation has a first question, and further ones
PAUSE_S = 2.0  # before each tool call, to simulate a model thinking


class _Calls:
    """The steps of one turn of Bob's model, and the seconds until each has its result."""

    def __init__(self) -> None:
        self.steps: list[Step] = []
        self.seconds: list[float] = []
        self._sent, self._wanted = 0.0, ""

    def add(self, step: Step, wanted: str = "") -> None:
        """Add a step whose result must contain `wanted`."""

        def timed(request: Request) -> Answer:
            if self._sent and self._wanted in request.results[-1]:
                self.seconds.append(time.perf_counter() - self._sent)
            time.sleep(PAUSE_S)
            self._sent, self._wanted = time.perf_counter(), wanted
            return step(request) if callable(step) else step

        self.steps.append(timed)


def run() -> Iterator[Figure]:
    if why := lacks_agents():
        yield left_out("a question to another project", why)
        return
    (cold, *_), *warm = turns = list(_conversations())
    first, further = median(turn[0] for turn in warm), median(one for turn in warm for one in turn[1:-1])
    own = median(turn[-1] for turn in turns)
    yield Figure(name="a shell command of the agent, for comparison", value=f"{own:.2f} s")
    yield Figure(name="a question at a warm pool", value=f"{further:.2f} s", ratio=further / own, aim="under 1 s")
    yield Figure(name="a conversation's first, with Claude Code's start", value=f"{first:.2f} s")
    yield Figure(name="the pool's first, with the copy of the project", value=f"{cold:.2f} s")


def _conversations() -> Iterator[list[float]]:
    """Yield for each conversation the seconds of its questions, and last those of a shell command."""
    with (
        tempfile.TemporaryDirectory() as name,
        ScriptedModel(KEY) as hers,
        ScriptedModel(KEY) as his,
        Federation(Path(name)) as federation,
    ):
        alice, bob, carol = federation.form("alice", "bob", "carol")
        api, claude = make_repository(Path(name, "api"), FILES), ("--preset", "claude", "--to", "bob")
        lend(alice, hers, "api-dev", *claude, "--works-on", str(api), path=npm.coding_agents())
        lend(carol, his, "coder", *claude, path=npm.coding_agents())
        bob.wait_offered("api-dev")
        numbers = itertools.count()
        for _ in range(1 + CONVERSATIONS):
            calls = _Calls()
            calls.add(Shell("true"))  # the first one starts the shell
            for number in itertools.islice(numbers, 1 + FURTHER):
                question = hers.prompt("Which route?", Say(answer := f"It is route {number}."))
                calls.add(use("ask", project="alice/api", question=question), answer)
            calls.add(Shell("true"))
            calls.add(Say("Done."))
            with zenmesh.connect(bob.directory) as node:
                node.submit("coder", text=his.prompt("Work.", *calls.steps), ask=["alice/api"]).result(5 * TURN_S)
            assert len(calls.seconds) == len(calls.steps) - 1, "a question has not got its answer"
            yield calls.seconds[1:]
