"""From Enter in a new chat until the model has the prompt: Claude Code on 5,000 files, after 10 s of typing.

Each side has new nodes, and a lender at rest. The release is the last one that starts the agent after Enter. At home,
the agent has opened its session before Enter. This needs what `talking` needs, and git's history.
"""

from __future__ import annotations

import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from benchmarks.coding import lacks_agents
from benchmarks.report import Figure, left_out, over
from benchmarks.repositories import make_repository
from benchmarks.talking import ANSWER, FILES, Turn, at_home
from tests.support import earlier, npm
from tests.support.coding import KEY, await_rest, lend
from tests.support.processes import Federation, Launch
from tests.support.scripted_model import ScriptedModel
from tests.support.terminal import Terminal

RELEASE = earlier.BEFORE_FLEETS
TYPING_S = 10.0
AIM, LIMIT = 0.5, 0.9  # of the release's time. One turn of each is measured, so the limit leaves room for chance


def run() -> Iterator[Figure]:
    if why := lacks_agents() or earlier.missing():
        yield left_out("the first turn of a chat", why)
        return
    with tempfile.TemporaryDirectory() as name, ScriptedModel(KEY) as model:
        top = Path(name)
        repo, release = make_repository(top / "repo", FILES), earlier.build(top / "release", RELEASE)
        before = _lent(model, repo, top / "before", release.launch, ("env", f"PYTHONPATH={release.packages}"))
        now = _lent(model, repo, top / "now", subprocess.Popen, ())
        with at_home(model, repo, top / "home") as editor:
            home = editor.take(Turn(model, repo)).to_model_s
    yield Figure(name="at home, the model gets the first prompt", value=f"{home:.2f} s")
    yield Figure(name=f"lent, with {RELEASE}", value=f"{before:.2f} s")
    yield Figure(
        name=f"lent, {FILES:,} files",
        value=f"{now:.2f} s",
        ratio=now / before,
        aim=f"{AIM} of {RELEASE}",
        broken=over(now / before, LIMIT, f"of {RELEASE}"),
    )


def _lent(model: ScriptedModel, repo: Path, directory: Path, launch: Launch, within: tuple[str, ...]) -> float:
    directory.mkdir()
    with Federation(directory, launch) as federation:
        alice, bob = federation.form("alice", "bob")
        lend(alice, model, "coder", "--preset", "claude", "--to", "bob", path=npm.coding_agents())
        await_rest(alice, bob)
        with Terminal(bob, repo, "chat", within=within) as chat:
            chat.shows("coder at alice")
            turn = Turn(model, repo, TYPING_S)
            chat.enter(turn.prompt)
            chat.shows(ANSWER)
        return turn.to_model_s
