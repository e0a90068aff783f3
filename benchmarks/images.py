"""The startup time of a turn on an image that the lender has cached, compared with a turn without an image.

The time runs from submission to the agent's first request to its model, which is scripted. This has the same
requirements as the `coding` benchmark, plus skopeo, umoci and docker-registry.
"""

from __future__ import annotations

import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median

from benchmarks.coding import lacks_agents, wait_quiet
from benchmarks.report import Figure, lacks, left_out
from tests.support import npm
from tests.support.coding import KEY, lend, repository, submit, wait_idle
from tests.support.processes import Federation, Home
from tests.support.registry import Registry, system
from tests.support.scripted_model import Request, Say, ScriptedModel

TURNS = 5
LIMIT = 1.2


def run() -> Iterator[Figure]:
    programs = (lacks(program, program) for program in ("skopeo", "umoci", "docker-registry"))
    if why := lacks_agents() or next(filter(None, programs), ""):
        yield left_out("a turn on an image", why)
        return
    with tempfile.TemporaryDirectory() as scratch, ScriptedModel(KEY) as model:
        with Registry(directory := Path(scratch)) as registry, Federation(directory) as federation:
            alice, bob = federation.form("alice", "bob")
            repos = {}
            for type_, image in (("plain", ""), ("imaged", registry.push("dev:1", system()).partition("@")[0])):
                options = "--preset", "claude", "--to", "bob", "--allow-image", registry.host
                lend(alice, model, type_, *options, path=npm.coding_agents())
                repos[type_] = repository(directory / type_, {".zenmesh.toml": f'image = "{image}"'})
            took = [[_conversation(alice, bob, model, *one) for one in repos.items()] for _ in range(TURNS + 1)]
    for turn, name in enumerate(("a first turn starts on an image", "a next turn starts on an image")):
        base, ours = (median(pair[side][turn] for pair in took[1:]) for side in (0, 1))  # the first one pulls
        yield Figure(name=name, value=f"{ours:.2f} s", ratio=ours / base, limit=LIMIT)


def _conversation(alice: Home, bob: Home, model: ScriptedModel, type_: str, repo: Path) -> list[float]:
    """Return the seconds until the first model request, for a first turn and for the next."""
    took, options, began = list[float](), ("--type", type_), 0.0

    def answer(request: Request) -> Say:
        took.append(time.perf_counter() - began)
        return Say("Done.")

    for _ in range(2):
        wait_idle(alice, type_)
        wait_quiet(alice)
        began = time.perf_counter()
        task = submit(bob, model.prompt("Work.", answer), *options, "--repo", repo, "--wait")
        assert task["state"] == "DONE", task
        options = "--continue", task["id"]
    return took
