"""`lent block` and `lent unblock`: shut a swarm out of all pools of this node. No other member has a say."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, TypedDict

import typer

from frontends.cli.asking import Result, ask, hand_over, home_of, warn
from frontends.cli.console import say
from frontends.cli.options import HomeOption, JsonOption
from wire.errors import UsageError

if TYPE_CHECKING:
    from frontends.cli.lending.borrowers import Members

SwarmArgument = Annotated[str, typer.Argument(metavar="SWARM", help="Its name or its id.")]


class Blocked(TypedDict):
    """`types` are those that the swarm has lost or got back. `blocked` has all swarms that are blocked now.

    `tasks` are your own tasks that run at that swarm.
    """

    swarm: str
    types: list[str]
    blocked: list[str]
    running: bool
    tasks: list[str]


def block(swarm: SwarmArgument, home: HomeOption = None, as_json: JsonOption = False) -> None:
    """Shut a swarm out of all your agents, and stop its tasks.

    This needs no vote, and also holds for types that you lend later. The swarm stays a member.
    """
    hand_over(_change(home, swarm, blocks=True), as_json, _show_blocked)


def unblock(swarm: SwarmArgument, home: HomeOption = None, as_json: JsonOption = False) -> None:
    """Let a blocked swarm borrow your agents again."""
    hand_over(_change(home, swarm, blocks=False), as_json, _show_unblocked)


def _change(option: str | None, swarm: str, *, blocks: bool) -> Blocked:
    from bootstrap.home.config_edit import editing
    from frontends.cli.lending.borrowers import Members
    from frontends.cli.lending.lend_change import save_and_reload
    from mesh.protocol.core.names import near_miss

    members = Members(home := home_of(option))
    name = members.name(swarm)
    with editing(home.config_file) as file:
        config = file.checked()
        others = members.without(config.blocked, swarm)
        if blocks and name == config.swarm:
            raise UsageError(f"{name} is your own swarm: `zenmesh drain` stops all work on your agents")
        if blocks and members.known and name not in members.others:
            raise UsageError(f"no member of the federation is called {name}{near_miss(name, members.others)}")
        inherited = not blocks and _lift_inherited(option, swarm, members)
        if not blocks and not inherited and others == list(config.blocked):
            raise UsageError(f"{name} is not blocked; you have blocked {', '.join(others) or 'nobody'}")
        spellings = [one for one in config.blocked if one not in others]  # they stay, or the block would begin anew
        blocked = [*others, *dict.fromkeys([*spellings, swarm])] if blocks else others
        file.set_field("blocked", blocked or None)
        file.checked()
        running = save_and_reload(home, file)
    types = [pool.type for pool in config.agents if {"*", name} & {*map(members.name, pool.lend_to)}]
    tasks = _running_at(option, name) if running and members.known else []
    return {"swarm": name, "types": types, "blocked": blocked, "running": running, "tasks": tasks}


def _lift_inherited(option: str | None, swarm: str, members: Members) -> bool:
    """Lift the block that this node may have from an earlier queen. It is in the node's state, and in no file."""
    return members.name(swarm) in members.blocked and ask(option, "lent/unblock", {"swarm": swarm})["lifted"]


def _running_at(option: str | None, name: str) -> list[str]:
    running = ask(option, "task/list", {"state": "RUNNING", "results": False})["tasks"]
    return [task["id"] for task in running if task["swarm"] == name]


def _show_blocked(result: Result) -> None:
    swarm, types = result["swarm"], ", ".join(result["types"])
    say(f"{swarm} is blocked" + (f", and loses {types}. Its tasks here stop" if types else ""))
    say("Swarms that join through it from now on get only pools that name them. Check `zenmesh members` for others")
    say("Your new tasks go to it, or to those swarms, only with a --to that you give from now on")
    say(f"`zenmesh lent unblock {swarm}` undoes that")
    for task in result["tasks"]:
        warn(f"a task of yours still runs at {swarm}: `zenmesh task cancel {task[:8]}` ends it")
    if not result["running"]:
        warn("the node does not run, so it is not checked that a member has this name")


def _show_unblocked(result: Result) -> None:
    say(
        f"{result['swarm']} is no longer blocked, and may borrow {', '.join(result['types']) or 'none of your types'}"
    )
