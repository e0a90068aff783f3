"""The overhead of a warm conversation: Claude Code at another swarm, compared with a local one, on 5,000 files.

In the local case, an Agent Client Protocol client drives the agent, as an editor would. The model is scripted,
responds immediately, and records the time. In each turn the agent edits one file and the user edits another. The two
sides alternate, and the medians are reported. This requires bubblewrap and Node.js, like `make interop`.
"""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median
from typing import Any
from unittest import mock

import zenmesh
from benchmarks.coding import lacks_agents
from benchmarks.report import Figure, left_out, milliseconds, over
from benchmarks.repositories import make_repository
from lending.protocol.effects.agent_io import Mode, Pool
from lending.sandbox.launch import launch_of
from tests.support import npm
from tests.support.coding import KEY, lend
from tests.support.loopback import loopback_only
from tests.support.processes import Federation
from tests.support.scripted_model import Answer, Say, ScriptedModel, Shell, Step
from zenmesh.coding.presets import PRESETS

FILES, TURNS = 5_000, 7
PAUSE_S = 2.5  # before each turn, to simulate a user reading and typing
MAX_MORE_S, MAX_EVENT_S = 0.5, 0.1
ANSWER = "The turn is done."


class Turn:
    """The times of one turn. `prompt` makes the model edit a file, and then answer."""

    def __init__(self, model: ScriptedModel, repo: Path) -> None:
        with (repo / "README").open("a") as readme:
            readme.write("an edit of the person\n")
        self._asked: list[float] = []
        steps = map(self._timed, (Shell("echo turn >> part1/turns"), Say(f"{ANSWER}\n")))
        self.prompt = model.prompt("Work.", *steps)
        self._shown: dict[str, float] = {}
        time.sleep(PAUSE_S)
        self._began = time.perf_counter()

    def _timed(self, answer: Answer) -> Step:
        def step(_request: object) -> Answer:
            self._asked.append(time.perf_counter())
            return answer

        return step

    def show(self, what: str) -> None:
        """Record when the user first saw `what`: the "tool" call or the "answer"."""
        self._shown.setdefault(what, time.perf_counter())

    @property
    def to_model_s(self) -> float:
        return self._asked[0] - self._began

    @property
    def delays(self) -> tuple[float, float, float]:
        """Return the delays from prompt to model, and from model to screen for the tool call and for the answer."""
        first, second = self._asked
        return self.to_model_s, self._shown["tool"] - first, self._shown["answer"] - second


class Editor:
    """Drives the local agent, as an editor would."""

    def __init__(self, agent: subprocess.Popen[str], repo: Path) -> None:
        self._agent = agent
        self._call("initialize", protocolVersion=1)
        titled = {"claudeCode": {"options": {"title": "benchmark"}}}
        self._session = self._call("session/new", cwd=str(repo), mcpServers=[], _meta=titled)["sessionId"]
        self._call("session/set_mode", sessionId=self._session, modeId=PRESETS["claude"].mode)

    def take(self, turn: Turn) -> Turn:
        """Run a turn to its end."""
        self._call("session/prompt", turn, sessionId=self._session, prompt=[{"type": "text", "text": turn.prompt}])
        return turn

    def _call(self, method: str, turn: Turn | None = None, **params: object) -> Any:
        self._send(id="call", method=method, params=params)
        for message in map(json.loads, self._agent.stdout):
            if "method" not in message:
                return message["result"]
            if message["method"] == "session/request_permission":
                allow = next(one for one in message["params"]["options"] if one["kind"] == "allow_once")
                self._send(
                    id=message["id"], result={"outcome": {"outcome": "selected", "optionId": allow["optionId"]}}
                )
            elif turn is not None and "echo turn" in (update := json.dumps(message["params"])):
                turn.show("tool")
            elif turn is not None and "is done" in update:
                turn.show("answer")
        raise AssertionError("the agent has ended")

    def _send(self, **message: object) -> None:
        print(json.dumps({"jsonrpc": "2.0", **message}), file=self._agent.stdin, flush=True)


def run() -> Iterator[Figure]:
    if why := lacks_agents():
        yield left_out("a warm conversation", why)
        return
    with tempfile.TemporaryDirectory() as name, ScriptedModel(KEY) as model, Federation(Path(name)) as federation:
        alice, bob = federation.form("alice", "bob")
        lend(alice, model, "coder", "--preset", "claude", "--to", "bob", path=npm.coding_agents())
        repo = make_repository(Path(name, "repo"), FILES)
        with (
            mock.patch.dict(os.environ, XDG_STATE_HOME=name),
            zenmesh.connect(bob.directory) as node,
            local_editor(model, repo, Path(name, "home")) as editor,
        ):
            yield from _compare(model, repo, node, editor)


def _compare(model: ScriptedModel, repo: Path, node: zenmesh.Client, editor: Editor) -> Iterator[Figure]:
    last: zenmesh.Task | None = None

    def lent(*, applies: bool) -> Turn:
        nonlocal last
        turn = Turn(model, repo)
        last = node.submit("coder", text=turn.prompt, repo=repo, continues=last and last.id)
        for event in last.typed_events():
            if "echo turn" in str(event):
                turn.show("tool")
            elif "is done" in str(event):
                turn.show("answer")
        assert last.result().strip() == ANSWER
        if applies:
            last.apply()
        return turn

    def medians(turns: tuple[Turn, ...]) -> list[float]:
        return [median(delays) for delays in zip(*(turn.delays for turn in turns), strict=True)]

    editor.take(Turn(model, repo))
    first = lent(applies=True).delays[0]
    rounds = [(editor.take(Turn(model, repo)), lent(applies=False), lent(applies=True)) for _ in range(TURNS)]
    home, after_apply, unapplied = map(medians, zip(*rounds, strict=True))
    yield Figure(name="locally, the model gets the next prompt", value=f"{home[0]:.2f} s")
    yield Figure(name=f"lent, the first prompt, {FILES:,} files", value=f"{first:.2f} s")
    for when, took in (("last turn applied", after_apply[0]), ("last turn not applied", unapplied[0])):
        yield Figure(
            name=f"lent, the next prompt, {when}",
            value=f"{took - home[0]:.2f} s more",
            ratio=took / home[0],
            aim=f"{MAX_MORE_S} s more",
            broken=over(took - home[0], 2 * MAX_MORE_S, "s more"),
        )
    for what, base, took in zip(("a tool call", "an answer"), home[1:], after_apply[1:], strict=True):
        yield Figure(
            name=f"{what} is shown later than in a local run",
            value=milliseconds(took - base),
            ratio=took / base,
            aim=milliseconds(MAX_EVENT_S),
            broken=over(took - base, MAX_EVENT_S, "s more"),
        )


@contextmanager
def local_editor(model: ScriptedModel, repo: Path, home: Path) -> Iterator[Editor]:
    """Yield an editor for a local agent.

    It works in a clone, so that its edits do not affect the lent conversation.
    """
    subprocess.run(["git", "clone", "-q", repo, clone := repo.with_name("clone")], check=True)
    preset = PRESETS["claude"]
    launch = launch_of(Pool(type="coder", command=preset.command, mode=Mode.ACP, preset="claude"))
    environment = {**launch.environment, "ANTHROPIC_BASE_URL": model.url, "ANTHROPIC_API_KEY": KEY}
    command = loopback_only(preset.command, home=home, path=npm.coding_agents(), environment=environment, model=model)
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True
    ) as agent:
        try:
            yield Editor(agent, clone)
        finally:
            agent.kill()
