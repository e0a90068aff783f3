"""`lent block` and `lent unblock`: deny a swarm access to all of this node's pools, without a vote."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, TypedDict

from frontends.cli.asking import Result, ask, home_of, print_result, warn
from frontends.cli.console import say
from frontends.cli.options import HomeOption, JsonOption, argument
from wire.errors import UsageError

if TYPE_CHECKING:
    from frontends.cli.lending.borrowers import Members

SwarmArgument = Annotated[str, argument("SWARM", "The swarm's name or ID.")]


class Blocked(TypedDict):
    """The result of `lent block` or `lent unblock`."""

    swarm: str
    """The swarm that was blocked or unblocked."""
    types: list[str]
    """The agent types that the swarm lost or regained access to."""
    blocked: list[str]
    """All swarms that config.toml now blocks."""
    running: bool
    """Whether a running node has applied the change. If false, it takes effect when the node starts."""
    tasks: list[str]
    """The IDs of your own tasks that are running on that swarm."""


def block(swarm: SwarmArgument, home: HomeOption = None, as_json: JsonOption = False) -> None:
    """Block a swarm from your agents and stop its tasks.

    This does not require a vote, and also applies to agent types that you lend later. The swarm remains a member.
    """
    print_result(_change(home, swarm, blocks=True), as_json, _show_blocked)


def unblock(swarm: SwarmArgument, home: HomeOption = None, as_json: JsonOption = False) -> None:
    """Allow a blocked swarm to borrow your agents again."""
    print_result(_change(home, swarm, blocks=False), as_json, _show_unblocked)


def _change(option: str | None, swarm: str, *, blocks: bool) -> Blocked:
    from bootstrap.daemon.pools_file import known_pools
    from bootstrap.home.config_edit import editing
    from frontends.cli.lending.borrowers import Members
    from frontends.cli.lending.lend_change import save_and_reload
    from mesh.protocol.core.fleet_borrower import FLEET_NAME
    from mesh.protocol.core.names import near_miss

    members = Members(home := home_of(option))
    name = members.name(swarm)
    with editing(home.config_file) as file:
        config = file.checked()
        others = members.without(config.blocked, swarm)
        if blocks and name == config.swarm:
            raise UsageError(
                f"cannot block {name}, which is your own swarm: use `zenmesh drain` to stop all work on your agents"
            )
        if blocks and members.known and name not in (*members.others, FLEET_NAME):
            raise UsageError(f"the federation has no member named {name}{near_miss(name, members.others)}")
        inherited = not blocks and _lift_inherited(option, swarm, members)
        if not blocks and not inherited and others == list(config.blocked):
            raise UsageError(f"{name} is not blocked (currently blocked: {', '.join(others) or 'nobody'})")
        # Keep the existing entries for this swarm, or the block would count as a new one.
        spellings = [one for one in config.blocked if one not in others]
        blocked = [*others, *dict.fromkeys([*spellings, swarm])] if blocks else others
        file.set_field("blocked", blocked or None)
        file.checked()
        running = save_and_reload(home, file)
    types = [pool.type for pool in known_pools(home) if {"*", name} & members.with_fleet(pool)]
    tasks = _running_at(option, name) if running and members.known else []
    return {"swarm": name, "types": types, "blocked": blocked, "running": running, "tasks": tasks}


def _lift_inherited(option: str | None, swarm: str, members: Members) -> bool:
    """Unblock `swarm` if this node inherited the block from the previous queen during a failover.

    Return True if there was such a block. An inherited block is stored in the node's state, so editing config.toml
    does not remove it.
    """
    return members.name(swarm) in members.blocked and ask(option, "lent/unblock", {"swarm": swarm})["lifted"]


def _running_at(option: str | None, name: str) -> list[str]:
    running = ask(option, "task/list", {"state": "RUNNING", "results": False})["tasks"]
    return [task["id"] for task in running if task["swarm"] == name]


def _show_blocked(result: Result) -> None:
    from mesh.protocol.core.fleet_borrower import FLEET_NAME

    swarm, types = result["swarm"], ", ".join(result["types"])
    say(
        f"Blocked {swarm}"
        + (f". It can no longer borrow {types}, and its tasks on this node will stop" if types else "")
    )
    if swarm != FLEET_NAME:
        say(
            "Members that the blocked swarm invites from now on can use only the pools that list them by name."
            " Check `zenmesh members` for members that it invited earlier"
        )
        say(
            "Your new tasks will not be sent to the blocked swarm, or to swarms that it invites from now on, unless"
            " you select them with --to"
        )
    say(f"To undo this, run `zenmesh lent unblock {swarm}`")
    for task in result["tasks"]:
        warn(f"one of your tasks is still running on {swarm}: run `zenmesh task cancel {task[:8]}` to cancel it")
    if not result["running"]:
        warn("the node is not running, so this name was not checked against the member list")


def _show_unblocked(result: Result) -> None:
    say(f"Unblocked {result['swarm']}. It can borrow {', '.join(result['types']) or 'none of your agent types'}")
