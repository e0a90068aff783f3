"""Helpers that lend and borrow coding agents on real nodes, with a scripted model and real repositories."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Mapping
from contextlib import suppress
from copy import copy
from functools import partial
from pathlib import Path
from typing import Any

import psutil

from tests.support import forking
from tests.support.processes import Home, Ran, patiently, zenmesh
from tests.support.scripted_model import ScriptedModel
from tests.support.trees import named

KEY = "made-up-key-of-the-lender"
TURN_S = 120.0

_SKIP_TRIAL = """
from frontends.cli.lending import lend_change
assert lend_change.try_pool
lend_change.try_pool = lambda *_: []
"""


def git(directory: Path, *arguments: str) -> str:
    """Run git without the user's settings, and return its output."""
    who = ["-c", "user.name=Test", "-c", "user.email=test@example.org"]
    environment = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1"}
    return subprocess.check_output(["git", *who, *arguments], cwd=directory, env=environment, text=True)


def repository(directory: Path, files: Mapping[str, str]) -> Path:
    """Make a repository with one commit."""
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
    for command in ("init -q -b main", "add -A", "commit -q -m Begin"):
        git(directory, *command.split())
    return directory


def key_file_of(home: Home) -> Path:
    """Return the path of the file with a lender's API key, beside the node's home."""
    return home.directory.with_name(f"{home.name}.key")


def without_trial(home: Home) -> Home:
    """Return a copy of `home` whose `lend` command does not start the agent to test it, if its commands are forks."""
    changed = copy(home)
    if home.launch is forking.forked and forking.AVAILABLE:
        changed.launch = partial(forking.forked, prelude=_SKIP_TRIAL)
    return changed


def lend(home: Home, model: ScriptedModel, type_: str, *options: str, path: str = "", trial: bool = False) -> Ran:
    """Run `zenmesh lend` with the scripted model, and wait for a free agent. Only the command gets `path` as PATH.

    Starting a preset's agent takes seconds, so the command's test run of it is skipped unless `trial` is set.
    """
    lender = without_trial(home) if "--preset" in options and not trial else home
    key_file_of(home).write_text(f"{KEY}\n")
    access = ["--key-file", str(key_file_of(home)), "--model-url", model.url]
    ran = typed(lender, "lend", type_, *access, "--count", "1", *options, path=path)  # the last count wins
    wait_idle(home, type_)
    return ran


def wait_idle(home: Home, type_: str) -> None:
    """Wait for a free agent of this type."""
    home.wait_until(
        lambda _: any((row["type"], row["state"]) == (type_, "free") for row in home.call("agents")["agents"]),
        f"an idle {type_}",
        TURN_S,
    )


def typed(home: Home, *arguments: object, path: str = "", check: bool = True) -> Ran:
    """Run a `zenmesh` command as the owner of `home`."""
    environment = {
        "ZENMESH_HOME": str(home.directory),
        "XDG_STATE_HOME": f"{home.directory}.state",
        "PATH": path or os.environ["PATH"],
    }
    return zenmesh(*map(str, arguments), env=environment, patience_s=TURN_S, check=check, launch=home.launch)


def submit(home: Home, prompt: str, *options: object) -> dict[str, Any]:
    """Run `zenmesh task submit --text PROMPT`. Return the task, even if it failed."""
    task: dict[str, Any] = typed(home, "task", "submit", "--text", prompt, *options, "--json", check=False).json
    assert "id" in task, task
    return task


def await_adapters(home: Home, *, running: bool) -> set[psutil.Process]:
    """Wait until coding agents of this lender have processes, and return these. Or wait until they have none."""
    assert home.process is not None
    for _ in patiently(TURN_S):
        found = set()
        for process in psutil.Process(home.process.pid).children(recursive=True):
            with suppress(psutil.Error):
                if "acp.adapter" in " ".join(process.cmdline()[:5]):
                    found.add(process)
        if bool(found) == running:
            return found
    raise AssertionError(home.log())


def await_rest(lender: Home, borrower: Home) -> None:
    """Wait until the borrower is offered a free agent, and the lender's coding agents have no process."""
    borrower.wait_until(lambda _: any(one["free"] for one in borrower.call("agents")["offers"]), "an offer", TURN_S)
    await_adapters(lender, running=False)


def last_task(home: Home) -> dict[str, Any]:
    """The task that was submitted last."""
    return dict(home.call("task/list", {"limit": 1})["tasks"][0])


def wait_for_file(home: Home, name: str) -> Path:
    """Wait until an agent of this lender has made a file, and return its path."""
    found = next((path for _ in patiently(TURN_S) for path in named(home.directory / "agents", name)), None)
    assert found, home.log()
    return found
