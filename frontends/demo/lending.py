"""The demo's main scenario: a lent agent fixes a test, migrates, asks another project, and survives a crash.

The choice of agent and a few options depend on what is installed. Offering a project requires a sandbox, so that step
is skipped if there is none. The other steps are the same on every machine.
"""

from __future__ import annotations

import contextlib
import shlex
import shutil
import signal
from dataclasses import dataclass, replace

from chaos.live.swarm import Swarm
from frontends.demo import coder, shop
from frontends.demo.stage import SCRIPTED, Story, make_project, missing, until
from zenmesh.common import launch


@dataclass(frozen=True, slots=True, kw_only=True)
class _Variant:
    """The demo's captions and options, which vary with the software that is installed on this machine."""

    agent: str
    lend: str  # options of `lend`
    first: str  # options of the first task
    between: tuple[str, ...] = ()  # commands that prepare the second task
    second: str  # options of the second task, with {} for the first task's ID
    survives: str  # what the second task starts from
    result: str = "branch"
    unpack: tuple[str, ...] = ("git log --oneline --decorate fix", "git worktree add -q --detach ../fix fix")


_IN_SANDBOX = _Variant(
    agent="a scripted coding agent in a closed sandbox. To lend a real one instead, use `--preset claude`",
    lend=f"--count 1 {SCRIPTED}",  # the story moves coder-1
    # No branch yet: after a migration, the lender cannot identify the files that it checked.
    first=f'--repo . --history --check "{shop.CHECK}" --ask {coder.PROJECT} --wait',
    second="--continue {} --branch fix",
    survives="the agent's history and commits",
)
# An ordinary open pool: the node does not run a check for it, or collect its commits or history.
_WITHOUT_SANDBOX = _Variant(
    agent="the demo's script, run as an ordinary program that performs its own check",
    lend=f"--open --no-hosted --mode lines -- {shlex.join(launch.command('frontends.demo.stand_in'))}",
    first="--repo . --branch draft",
    between=("git worktree add -q ../draft draft",),
    second="--type coder --repo ../draft --branch fix",
    survives="the agent's changes. A coding agent also keeps its history",
)
_WITHOUT_GIT = replace(
    _WITHOUT_SANDBOX,
    first="--dir . --wait --out ../draft",
    between=(),
    second="--type coder --dir ../draft --wait --out ../fix",
    result="copy",
    unpack=(),
)


def play(story: Story, swarms: list[Swarm]) -> None:
    """Run the scenario. The killed node is restarted at the end."""
    bob = swarms[0]
    # With two swarms, bob is the first lender, because his node must not be the one killed.
    first, second = swarms[:3][-2:]
    variant = _choose_variant(story)
    with story.step(f"{first.name} lends {variant.agent}"):
        _lend(story, variant, first, bob)
    if variant is _IN_SANDBOX:
        _offer_project(story, swarms[1], bob)
    with story.step("bob has a project with a failing test"):
        make_project(bob, ".", shop.FILES, "Add the cart")
        story.type(bob, shop.CHECK, status=1)
    _fix_and_move(story, variant, bob, first, second)
    with story.step(f"{second.name}'s node is killed (kill -9)"):
        assert second.process is not None, "the node is running"
        story.say(f"{second.name}$ kill -9 {second.process.pid}", bold=True)
        second.end(signal.SIGKILL)
    with story.step(f"the work continues on {first.name}'s node, with {variant.survives}"):
        for line in variant.between:
            story.type(bob, line)
        options = variant.second.format(bob.call("task/list")["tasks"][0]["id"][:8])
        story.type(bob, f'zenmesh task submit --text "now add a test for the empty list" {options}')
    with story.step(f"{second.name} restarts her node"):
        second.start()
    with story.step(
        f"bob has a {variant.result} with the agent's work, which passed the check. His own files are unchanged"
    ):
        for line in (*variant.unpack, "python3 -B ../fix/test_cart.py"):
            story.type(bob, line)


def _choose_variant(story: Story) -> _Variant:
    if not (lacks := missing()):
        return _IN_SANDBOX
    with story.step(f"coding agents cannot run on this machine: {'; '.join(lacks)}"):
        story.say("A script stands in for the agent instead, and it only works on the demo's own files.")
        story.say("Real coding agents never run without a closed sandbox.")
        story.say("The demo also skips the agent's question to another project, which requires the sandbox.")
    return _WITHOUT_SANDBOX if shutil.which("git") else _WITHOUT_GIT


def _lend(story: Story, variant: _Variant, lender: Swarm, bob: Swarm) -> None:
    def is_free() -> bool:
        offers = bob.ask("agents").get("offers", ())
        return lender is bob or any(row["swarm"] == lender.name and row["free"] for row in offers)

    story.type(lender, f"zenmesh lend coder --to bob {variant.lend}", quiet=True)
    until(is_free, f"{lender.name}'s agent is free")  # a task waits for an agent to start, but a migration would fail


def _offer_project(story: Story, alice: Swarm, bob: Swarm) -> None:
    with story.step("alice also offers her own project, so that bob's agents can ask questions about it"):
        make_project(alice, "../pricing", shop.PRICING, "Add the rules")
        own = '--works-on ../pricing --about "the rules for prices"'
        story.type(alice, f"zenmesh lend pricing-dev --to bob {own} --count 1 {SCRIPTED}", quiet=True)
        until(lambda: bob.ask("agents").get("projects"), "the project is offered")


def _fix_and_move(story: Story, variant: _Variant, bob: Swarm, first: Swarm, second: Swarm) -> None:
    """Run the demo's first task, and migrate its agent to another node while the task is running.

    The `task submit` command that started the task keeps running throughout.
    """
    submit = f'zenmesh task submit --text "make the failing test pass" --type coder {variant.first}'
    with contextlib.closing(story.start(bob, submit)) as output:
        with story.step("bob sends his project to the agent"):
            for text in output:
                story.say(text)
                if coder.WAITING in text:
                    break
        with story.step(f"in the middle of the task, the agent migrates to {second.name} with its checkpoint"):
            _lend(story, variant, second, bob)
            story.type(first, f"zenmesh migrate coder-1 --to {second.name} --wait")
        with story.step("bob's command is still running. The agent works until the check passes"):
            for text in output:
                story.say(text)
