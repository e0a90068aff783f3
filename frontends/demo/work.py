"""Generates activity for `demo --web`, so that the web UI has tasks, migrations, memory and votes to show."""

from __future__ import annotations

import itertools
import os
import random
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import zenmesh
from chaos.live.swarm import Swarm
from zenmesh.common import launch
from zenmesh.errors import ZenmeshError

PROMPTS = {"formatter": "Use double quotes in {}", "reviewer": "Find long functions in {}"}
PACKAGES = ("json", "http", "ctypes", "wsgiref", "urllib", "dbm", "logging")  # from Python's standard library
_MOVE_EVERY = 12  # loop iterations between agent migrations
_MAX_OPEN = 3  # limit on the first swarm's unfinished tasks; each other swarm has at most one


def lend(swarms: list[Swarm]) -> None:
    """Configure the swarms' agents before the nodes start.

    The first swarm gets too few agents, so that it has to borrow.
    """
    for index, swarm in enumerate(swarms):
        for kind in PROMPTS if index else ["reviewer"]:
            swarm.lend(kind, launch.command("frontends.demo.editor", kind))


def turns(swarms: list[Swarm], directory: Path) -> Iterator[None]:
    """An endless generator that submits a few demo tasks each time it is advanced, and occasionally migrates an
    agent.

    Submission errors are ignored, because the user may drain or kill a node during the demo.
    """
    for name in PACKAGES:
        subprocess.run(["git", "init", "--quiet", directory / name], check=True)
        for path in (Path(os.__file__).parent / name).glob("*.py"):
            shutil.copyfile(path, directory / name / path.name)
    swarms[0].ask("shared/put", key="plan", value={"goal": "tidy the standard library", "packages": PACKAGES})
    _propose(swarms[-1])
    for turn in itertools.count(1):
        for swarm, most in ((swarms[0], _MAX_OPEN), (random.choice(swarms[1:]), 1)):
            with suppress(ZenmeshError):
                _submit(swarm, most, directory)
        if turn % _MOVE_EVERY == 0:
            _move(swarms)
        yield


def _submit(swarm: Swarm, most: int, directory: Path) -> None:
    work = swarm.call("status")["work"]
    if work["tasks_queued"] + work["tasks_running"] >= most:
        return
    kind, package = random.choice(list(PROMPTS)), random.choice(PACKAGES)
    with zenmesh.connect(swarm.path) as node:
        node.submit(kind, text=PROMPTS[kind].format(package), repo=directory / package)
    swarm.call("shared/increment", key="submitted")
    swarm.call("shared/add", key=f"sent-to/{kind}", element=package)
    swarm.call("memory/put", key="working-on", value=package)


def _move(swarms: list[Swarm]) -> None:
    """Migrate the agent of the first swarm's newest running task."""
    for task in swarms[0].ask("task/list", state="RUNNING", limit=1).get("tasks", ()):
        for swarm in swarms:
            if swarm.name == task["swarm"]:
                swarm.ask("migrate", agent=task["agent"])


def _propose(swarm: Swarm) -> None:
    """Open a proposal for the user to vote on in the web UI."""
    details = {"name": "admission", "value": "vote"}
    made = swarm.call(
        "propose", subject="FEDERATION_POLICY", action="set_parameter", details=details, deadline_s=86_400
    )
    swarm.call("vote", proposal=made["proposal"], choice="approve")
