"""The demo: swarms form a federation, share a memory entry, vote on a proposal, and lend agents.

`refunds.py` has the default scenario for the agents, and `lending.py` the one for a coding agent.

Every node is a `zenmesh run` process with its own home. The demo runs each command that it shows, and prints what the
command prints. Only the agent's decisions are scripted.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from chaos.live.swarm import INVITES, Swarm
from frontends.demo import lending, projects, refunds, work
from frontends.demo.stage import (
    NAMES,
    NO_GIT,
    SCRIPTED,
    Story,
    make_project,
    missing,
    shop_of,
    temporary_swarms,
    until,
)
from wire.errors import Unavailable

TURN_S = 1.5
AGAIN_TURNS = 10  # the polls to wait before a stopped plan runs again
_RUN_PLAN = f"zenmesh plan run {projects.PLAN}.toml"


def run_demo(count: int, keep: bool, *, aloud: bool, coding: bool = False) -> dict[str, Any]:
    """Run the demo and return its summary.

    Its steps are printed if `aloud` is true. Raises Unavailable if a step fails.
    """
    story = Story(aloud)
    with temporary_swarms(story, count, keep, NAMES if coding else refunds.TEAMS) as (swarms, directory):
        _form(story, swarms, lambda _: None)
        _share(story, swarms, "fix the cart" if coding else "refund within a day")
        _decide(story, swarms)
        (lending if coding else refunds).play(story, swarms)
        until(lambda: _operational(swarms, count), "the killed node is back")
        until(lambda: _agree(swarms), "all members agree")
        story.say("\nThe demo is finished, and its nodes are stopping. Run `zenmesh up` to start your own node.")
        return {"directory": str(directory) if keep else None, "steps": story.steps, "swarms": [*map(_row, swarms)]}


def run_web_demo(count: int, keep: bool, *, aloud: bool, ready: Callable[[dict[str, Any]], None]) -> None:
    """Run tasks continuously and serve two web UIs until a signal arrives. `ready` is called with the login links.

    The first swarm runs a plan. The plan changes a service that belongs to the second swarm. The user reviews that
    change in the second swarm's web UI.
    """
    story = Story(aloud)
    if not shutil.which("git"):
        raise Unavailable(NO_GIT)
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    with temporary_swarms(story, count, keep) as (swarms, directory), contextlib.suppress(KeyboardInterrupt):
        _form(story, swarms, work.lend)
        until(lambda: all(map(_has_vote, swarms)), "every queen has a vote")
        has_plan = _prepare_plan(story, swarms)
        with contextlib.ExitStack() as servers:
            pages = {"link": swarms[0]} | ({"review_link": swarms[1]} if has_plan else {})
            links = {name: servers.enter_context(swarm.web()) for name, swarm in pages.items()}
            if has_plan:
                with story.step("bob runs a plan: a new field in alice's service, then a change in both clients"):
                    story.type(swarms[0], _RUN_PLAN, quiet=True)
            ready({"directory": str(directory), "steps": story.steps, "swarms": [*map(_row, swarms)], **links})
            following = _follow_plan(story, *swarms[:2]) if has_plan else iter(())
            for _ in work.turns(swarms, directory / "packages"):
                next(following, None)
                time.sleep(TURN_S)


def _prepare_plan(story: Story, swarms: list[Swarm]) -> bool:
    """Create the demo's three projects and lend their agents.

    Return False if coding agents cannot run on this machine.
    """
    bob, alice, *others = swarms
    if lacks := missing():
        with story.step(
            f"coding agents cannot run on this machine, so the plan and review are skipped: {'; '.join(lacks)}"
        ):
            return False
    (shop_of(bob) / f"{projects.PLAN}.toml").write_text(projects.PLAN_FILE)
    for name, files in projects.FILES.items():
        make_project(alice if name == projects.SERVICE else bob, name, files, f"Add {name}")
    with story.step("alice offers a scripted agent that works on her service. bob borrows two more for his clients"):
        own = f'--works-on {projects.SERVICE} --about "the orders API"'
        story.type(alice, f"zenmesh lend orders-dev --to bob {own} {SCRIPTED}", quiet=True)
        story.type((others or [alice])[0], f"zenmesh lend coder --to bob --count 2 {SCRIPTED}", quiet=True)
        wanted = {"orders-dev", "coder"}
        until(
            lambda: wanted <= {row["type"] for row in bob.ask("agents").get("offers", ())}, "the agents are offered"
        )
    return True


def _follow_plan(story: Story, bob: Swarm, alice: Swarm) -> Iterator[None]:
    """Monitor the demo's plan until it is done, and then show the resulting branches.

    This generator polls the plan once per iteration. If the plan fails or is cancelled, it is run again.
    """
    while (state := bob.ask("plan/show", name=projects.PLAN).get("state")) != "DONE":
        if state in ("FAILED", "CANCELLED"):
            yield from [None] * AGAIN_TURNS
            with contextlib.suppress(Unavailable), story.step("the plan has stopped, so bob runs it again"):
                story.type(bob, _RUN_PLAN, quiet=True)
        yield
    with story.step("the plan is done, and each project has a tested branch"):
        story.type(bob, f"{_RUN_PLAN} --wait")
        for name in projects.FILES:
            owner = alice if name == projects.SERVICE else bob
            story.type(owner, f"git -C {name} log --oneline --decorate --branches")


def _form(story: Story, swarms: list[Swarm], lend: Callable[[list[Swarm]], None]) -> None:
    first, names = swarms[0], ", ".join(swarm.name for swarm in swarms)
    with story.step(f"{len(swarms)} swarms start their nodes on this machine, and form a federation: {names}"):
        _run_concurrently(lambda swarm: swarm.zenmesh("init", "--swarm", swarm.name, "--project", "demo"), swarms)
        for swarm in swarms:
            swarm.configure({"trusted": ["*"]})
        lend(swarms)
        first.zenmesh("federation", "create", "--name", "demo", *INVITES)
        first.start()
        until(lambda: _have_started([first]), f"{first.name} is operational")
        _run_concurrently(lambda swarm: swarm.zenmesh("join", first.call("invite")["ticket"]), swarms[1:])
        for swarm in swarms[1:]:
            swarm.start()
        until(lambda: _have_started(swarms), "all members are operational")


def _run_concurrently(work: Callable[[Swarm], object], swarms: list[Swarm]) -> None:
    with ThreadPoolExecutor(os.cpu_count()) as threads:
        list(threads.map(work, swarms))


def _share(story: Story, swarms: list[Swarm], goal: str) -> None:
    first, last = swarms[0], swarms[-1]
    with story.step(f"the nodes discover each other, although {last.name} started with only {first.name}'s ticket"):
        until(lambda: len(last.ask("status").get("peers", ())) >= min(len(swarms) - 1, 2), "the nodes are connected")
        story.type(last, "zenmesh peers")
    with story.step(f"{first.name} shares an entry, and {last.name} reads it from another node"):
        story.type(first, f"""zenmesh memory put goal '"{goal}"'""", quiet=True)
        until(lambda: _agree(swarms), "all members have the entry")
        story.type(last, "zenmesh memory get goal")


def _decide(story: Story, swarms: list[Swarm]) -> None:
    first = swarms[0]
    with story.step("the swarms decide on a proposal: allow new members without a ticket to join by vote"):
        until(lambda: all(map(_has_vote, swarms)), "every queen has a vote")
        change = """--action set_parameter --details '{"name": "admission", "value": "vote"}'"""
        story.type(first, f"zenmesh propose FEDERATION_POLICY {change} --deadline 10m", quiet=True)
        until(
            lambda: all(swarm.ask("proposals").get("proposals") for swarm in swarms), "all members have the proposal"
        )
        proposal = first.call("proposals")["proposals"][0]["proposal"]
        for swarm in swarms[:2]:
            story.type(swarm, f"zenmesh vote {proposal[:8]} approve", quiet=True)
        if len(swarms) > 3:  # two votes are too few
            story.say("The others approve too.")
            for swarm in swarms[2:]:
                swarm.ask("vote", proposal=proposal, choice="approve")  # it fails once the proposal is decided
        until(lambda: not swarms[-1].call("proposals")["proposals"], "the proposal is decided")
        story.type(swarms[-1], "zenmesh decisions")


def _row(swarm: Swarm) -> dict[str, Any]:
    status = swarm.call("status")
    shown = {key: status[key] for key in ("lifecycle", "state_root", "height", "rss_bytes")}
    return {"swarm": swarm.name, **shown, "links": len(status["peers"])}


def _has_vote(swarm: Swarm) -> bool:
    return bool(swarm.ask("status").get("consensus", {}).get("voting"))


def _have_started(swarms: list[Swarm]) -> bool:
    """Raises Unavailable if a node has exited."""
    for swarm in swarms:
        if swarm.process is not None and swarm.process.poll() is not None:
            raise Unavailable(f"the node of {swarm.name} failed to start: {swarm.last_log_line()}")
    return _operational(swarms, len(swarms))


def _operational(swarms: list[Swarm], members: int) -> bool:
    states = [swarm.ask("status") for swarm in swarms]
    return all(s.get("lifecycle") == "OPERATIONAL" and len(s.get("members", ())) == members for s in states)


def _agree(swarms: list[Swarm]) -> bool:
    roots = [(s.get("state_root"), s.get("height")) for s in (swarm.ask("status") for swarm in swarms)]
    return len(set(roots)) == 1 and roots[0][0] is not None
