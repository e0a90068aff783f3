"""The demo: what a user would do by hand in several terminals, done here step by step with the same commands.

Nothing is faked: every node is a `zenmesh run` process with its own home, and everything the demo knows it asked
through the control sockets.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import typer

from bootstrap.live import demo_work
from bootstrap.live.demo_agent import index
from bootstrap.live.swarm import INVITES, Swarm
from wire.errors import Unavailable

NAMES = ("atlas", "boreas", "ceres", "daphne", "eos", "faunus", "gaia", "helios")
STEP_S = 30.0
POLL_S = 0.05
TURN_S = 1.5
KILL_AT = 0.3  # so much of the task is done then
MOVE_AT = 0.1
URGENT = ("PRIORITY_CHANGE", "--action", "set_priority")
WISH = {"kind": "swarm", "priority": "high"}
LISTEN = ("--listen", "/ip4/127.0.0.1/tcp/0", "--no-mdns")


@dataclass(slots=True)
class _Story:
    """What happened so far; told while it happens, unless somebody only wants to know how it ended."""

    aloud: bool
    steps: list[dict[str, Any]] = field(default_factory=list)

    def say(self, text: str, **style: Any) -> None:
        """One line."""
        if self.aloud:
            typer.secho(text, **style)

    @contextlib.contextmanager
    def step(self, text: str) -> Iterator[None]:
        """One step, and how long it took."""
        self.say(f"\n• {text}")
        began = time.monotonic()
        yield
        took = time.monotonic() - began
        self.steps.append({"step": text, "seconds": round(took, 3)})
        self.say(f"    done in {took:.1f} s", fg=typer.colors.GREEN)

    def show(self, swarms: list[Swarm]) -> list[dict[str, Any]]:
        """How the swarms are, one row each."""
        rows = [_row(swarm) for swarm in swarms]
        for row in rows:
            root, memory = str(row["state_root"])[:12], row["rss_bytes"] // 1_000_000
            state = f"{row['lifecycle']:<12} state {root}  links {row['links']}  {memory} MB"
            self.say(f"    {row['swarm']:<10} {state}")
        return rows


def run_demo(count: int, keep: bool, *, aloud: bool) -> dict[str, Any]:
    """Play the story, and tell it if `aloud`; how it ended. Raises Unavailable when a step does not come true."""
    story = _Story(aloud)
    with _swarms(story, count, keep) as (swarms, directory):
        rows = _play(story, swarms, directory)
        return {"directory": str(directory) if keep else None, "steps": story.steps, "swarms": rows}


def run_web_demo(count: int, keep: bool, *, aloud: bool, ready: Callable[[dict[str, Any]], None]) -> None:
    """Keep the swarms at work, and serve the first one's page until a signal comes. `ready` gets the login link."""
    story = _Story(aloud)
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    with _swarms(story, count, keep) as (swarms, directory), contextlib.suppress(KeyboardInterrupt):
        _form(story, swarms, demo_work.lend)
        _until(lambda: all(map(_has_vote, swarms)), "every queen has a vote")
        with swarms[0].web() as link:
            ready({"directory": str(directory), "steps": story.steps, "swarms": story.show(swarms), "link": link})
            for _ in demo_work.turns(swarms, directory / "packages"):
                time.sleep(TURN_S)


@contextlib.contextmanager
def _swarms(story: _Story, count: int, keep: bool) -> Iterator[tuple[list[Swarm], Path]]:
    """Swarms in a new directory. Unless they are kept, they are stopped and removed at the end."""
    directory = Path(tempfile.mkdtemp(prefix="zenmesh-demo-"))
    names = [NAMES[i % len(NAMES)] + (str(i // len(NAMES)) if i >= len(NAMES) else "") for i in range(count)]
    swarms = [Swarm(name, directory / name, LISTEN) for name in names]
    try:
        yield swarms, directory
        if keep:
            story.say(f"\nThe nodes run on; their homes are in {directory}. Try:")
            story.say(f"  zenmesh status --home {swarms[0].path}")
    finally:
        if not keep:
            for swarm in swarms:
                swarm.end(signal.SIGTERM)
            shutil.rmtree(directory, ignore_errors=True)


def _lend_indexers(swarms: list[Swarm]) -> None:
    for lender in swarms[1:]:
        lender.lend("indexer", (sys.executable, "-m", "bootstrap.live.demo_agent"))


def _form(story: _Story, swarms: list[Swarm], lend: Callable[[list[Swarm]], None]) -> None:
    first = swarms[0]
    with story.step(f"{len(swarms)} swarms make their homes; {first.name} founds the federation `demo`"):
        for swarm in swarms:
            swarm.zenmesh("init", "--swarm", swarm.name, "--project", "demo")
        lend(swarms)
        first.zenmesh("federation", "create", "--name", "demo", *INVITES)
    with story.step(f"{first.name} runs, and invites the others by one-line tickets"):
        first.start()
        _until(lambda: _operational([first], 1), f"{first.name} is operational")
        for swarm in swarms[1:]:
            swarm.zenmesh("join", first.zenmesh("invite"))
            swarm.start()
        _until(lambda: _operational(swarms, len(swarms)), "all members are operational")


def _play(story: _Story, swarms: list[Swarm], directory: Path) -> list[dict[str, Any]]:
    first, last = swarms[0], swarms[-1]
    _form(story, swarms, _lend_indexers)
    _work(story, first, swarms[1:], directory / "library")
    with story.step(f"{last.name} writes, {first.name} reads"):
        last.zenmesh("memory", "put", "plan", '{"step": 1, "goal": "ship"}')
        _until(lambda: _reads(first, "plan"), "the write arrives")
    story.say(f"    {first.zenmesh('memory', 'get', 'plan', '--json')}")
    with story.step(f"{last.name} asks for priority, and the queens decide"):
        _until(lambda: all(map(_has_vote, swarms)), "every queen has a vote")
        last.zenmesh("propose", *URGENT, "--details", json.dumps({**WISH, "target": last.name}))
        _until(lambda: all(list(map(_decided, swarms))), "the decision")
    (decided,) = first.call("decisions")["decisions"]
    tally = decided["tally"]
    story.say(f"    {decided['action']}: {decided['status']}, with {tally['approve']} of {tally['total']} votes")
    with story.step("everyone holds the same state"):
        _until(lambda: _agree(swarms), "all members agree")
    return story.show(swarms)


def _work(story: _Story, borrower: Swarm, lenders: list[Swarm], library: Path) -> None:
    """A task of one swarm on an agent of another, whose node is killed in the middle."""
    _copy_library(library)
    with story.step(f"{borrower.name} has work and no agent: it submits the texts of a library, to be indexed"):
        _until(lambda: len(borrower.ask("agents").get("offers", ())) == len(lenders), "the agents are offered")
        told = borrower.zenmesh("task", "submit", "--type", "indexer", "--dir", str(library), "--json")
        task = json.loads(told)["id"]
        _until(lambda: _progress(borrower, task) >= KILL_AT, "an agent works on it")
    row = borrower.call("task/show", task=task)
    killed = next(swarm for swarm in lenders if swarm.name == row["swarm"])
    story.say(f"    an idle agent of {killed.name} works on it: {row['progress']:.0%} are done")
    with story.step(f"{killed.name} is killed (kill -9) in the middle of it; the task goes on elsewhere"):
        killed.end(signal.SIGKILL)
        if len(lenders) == 1:
            killed.start()
        _until(lambda: borrower.ask("task/show", task=task).get("state") == "DONE", "the task is done")
    row = borrower.call("task/show", task=task)
    result = row["result"]
    what = f"{result['words']:,} words in {result['files']} files"
    story.say(f"    {row['agent']} of {row['swarm']} finished it in attempt {row['attempt']}: {what}")
    with story.step("the result is complete and right: the same as on this machine, without a federation"):
        if result != index(library, lambda value, note: None):
            raise Unavailable("the index is not what it should be")
    if killed.process is None:
        with story.step(f"{killed.name} comes back from its disk, and finds the others"):
            killed.start()
            _until(lambda: len(borrower.ask("agents").get("offers", ())) == len(lenders), "it lends its agent again")
        _move(story, borrower, lenders, library, result)


def _move(story: _Story, borrower: Swarm, lenders: list[Swarm], library: Path, right: dict[str, Any]) -> None:
    """The same task again; this time its agent goes to another swarm while it works."""
    with story.step(
        f"{borrower.name} submits it again; in the middle of it, the running agent moves to another swarm"
    ):
        told = borrower.zenmesh("task", "submit", "--type", "indexer", "--dir", str(library), "--json")
        task = json.loads(told)["id"]
        _until(lambda: _progress(borrower, task) >= MOVE_AT, "an agent works on it")
        lender = next(one for one in lenders if one.name == borrower.call("task/show", task=task)["swarm"])
        moved = lender.call("migrate", agent="indexer-1", wait=True)
        if moved["state"] != "DONE":
            raise Unavailable(f"the agent did not move: {moved['cause']}")
        _until(lambda: borrower.ask("task/show", task=task).get("state") == "DONE", "the task is done")
    row = borrower.call("task/show", task=task)
    if row["result"] != right:
        raise Unavailable("the index is not the same")
    size, pause = moved["total"] / 1_000_000, moved["pause_ms"]
    story.say(
        f"    from {moved['from']} to {moved['to']} with {size:.1f} MB, standing still for {pause} ms: same result"
    )


def _copy_library(directory: Path) -> None:
    """Texts that every machine has: the modules of Python's own library."""
    directory.mkdir()
    for path in sorted(Path(os.__file__).parent.glob("*.py")):
        shutil.copyfile(path, directory / path.name)


def _progress(borrower: Swarm, task: str) -> float:
    return float(borrower.ask("task/show", task=task).get("progress", 0))


def _row(swarm: Swarm) -> dict[str, Any]:
    status = swarm.call("status")
    shown = {key: status[key] for key in ("lifecycle", "state_root", "height", "rss_bytes")}
    return {"swarm": swarm.name, **shown, "links": len(status["peers"])}


def _runs(swarm: Swarm) -> bool:
    return bool(swarm.ask("status").get("lifecycle") == "OPERATIONAL")


def _has_vote(swarm: Swarm) -> bool:
    return bool(swarm.ask("status").get("consensus", {}).get("voting"))


def _decided(swarm: Swarm) -> bool:
    return bool(swarm.ask("decisions").get("decisions"))


def _operational(swarms: list[Swarm], members: int) -> bool:
    states = [swarm.ask("status") for swarm in swarms]
    return all(s.get("lifecycle") == "OPERATIONAL" and len(s.get("members", ())) == members for s in states)


def _agree(swarms: list[Swarm]) -> bool:
    roots = [(s.get("state_root"), s.get("height")) for s in (swarm.ask("status") for swarm in swarms)]
    return len(set(roots)) == 1 and roots[0][0] is not None


def _reads(swarm: Swarm, key: str) -> bool:
    return bool(swarm.ask("memory/get", key=key).get("values"))


def _until(holds: Callable[[], bool], what: str) -> None:
    end = time.monotonic() + STEP_S
    while not holds():
        if time.monotonic() > end:
            raise Unavailable(f"not within {STEP_S:.0f} s: {what} (pid {os.getpid()})")
        time.sleep(POLL_S)
