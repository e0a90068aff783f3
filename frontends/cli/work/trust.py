"""`zenmesh trust`, and the question that a terminal asks before a task is sent to an untrusted lender."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated, TypedDict

from frontends.cli.asking import Result, ask, home_of, print_result, warn
from frontends.cli.console import can_ask, clean, say
from frontends.cli.options import HomeOption, JsonOption, argument, option
from wire.errors import UsageError
from zenmesh.client.target import is_home
from zenmesh.common.policy import trusted_members

if TYPE_CHECKING:
    from bootstrap.home.home import Home
    from zenmesh import Client, TaskOptions


class Trusted(TypedDict):
    """The result of `trust`."""

    trusted: list[str]
    """The trusted lenders. `*` means every member."""
    running: bool
    """Whether the node is running. If not, the list shows only config.toml, and takes effect when the node starts."""


def trust(
    swarms: Annotated[
        list[str] | None, argument("[SWARM]...", "The names or IDs to add, or '*' for every member.")
    ] = None,
    remove: Annotated[bool, option("--remove", "Stop trusting these swarms instead.")] = False,
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """List or change the lenders that may run your tasks.

    A task without --to runs only in your swarm, in your fleet, or at a trusted lender. A lender reads the task's
    input and files, and supplies its result. Trusting a swarm does not let it use your agents.
    """
    if remove and not swarms:
        raise UsageError("--remove requires the name of a swarm")
    print_result(change_trust(home_of(home), swarms or (), remove=remove), as_json, _show_trusted)


def change_trust(home: Home, swarms: Sequence[str], *, remove: bool = False) -> Trusted:
    """Add or remove trusted lenders, and return the new list. Raises UsageError."""
    from bootstrap.home.config import ANY_SWARM
    from bootstrap.home.config_edit import editing
    from frontends.cli.lending.borrowers import Members
    from frontends.cli.lending.lend_change import save_and_reload
    from mesh.protocol.core.names import near_miss

    members, option = Members(home), str(home.path)
    status = ask(option, "status") if members.known else {}
    if swarms and not remove and "trusted" in status:
        # An entry that was removed at another queen counts again only after it has left this node's file.
        inactive = {*map(members.name, home.config().trusted)} - {*map(members.name, status["trusted"])}
        if again := [swarm for swarm in swarms if members.name(swarm) in inactive]:
            change_trust(home, again, remove=True)
    if swarms:
        with editing(home.config_file) as file:
            listed = list(file.checked().trusted)
            current = [members.name(one) for one in status.get("trusted", listed)]
            for swarm in swarms:
                name = members.name(swarm)
                stays_trusted = name in current and ANY_SWARM in current and ANY_SWARM not in swarms
                if remove and (stays_trusted or name not in (*current, *map(members.name, listed))):
                    raise UsageError(_not_listed(name, current, is_running=members.known))
                if not remove and members.known and name not in (*members.others, members.own, ANY_SWARM):
                    raise UsageError(f"the federation has no member named {name}{near_miss(name, members.others)}")
                listed = members.without(listed, swarm)
                if not remove:
                    listed.append(_unambiguous(option, name, status) if members.known else swarm)
            file.set_field("trusted", listed or None)
            file.checked()
            save_and_reload(home, file)
        for name in map(members.name, swarms if remove and members.known else ()):
            for entry in (one for one in status["trusted"] if members.name(one) == name):
                ask(option, "trust/remove", {"swarm": entry})
    if members.known:
        return {"trusted": ask(option, "status").get("trusted", [ANY_SWARM]), "running": True}
    return {"trusted": sorted(home.config().trusted), "running": False}


def _unambiguous(option: str, name: str, status: Result) -> str:
    """Return a member's name, or its ID if a former member had the same name."""
    if sum(row["swarm"] == name for row in ask(option, "members")["members"]) < 2:
        return name
    return str(next(row["swarm_id"] for row in status["members"] if row["swarm"] == name))


def _not_listed(name: str, trusted: Sequence[str], *, is_running: bool) -> str:
    if "*" in trusted:
        return f"every member is trusted: run `zenmesh trust --remove '*'`, or `zenmesh lent block {name}`"
    hint = "" if is_running else ". To remove a lender that an upgrade added, start the node first"
    return f"{name} is not a trusted lender (currently trusted: {', '.join(trusted) or 'nobody'}){hint}"


def _show_trusted(result: Result) -> None:
    say(trust_text(result["trusted"]))
    if not result["running"]:
        warn("the node is not running, so this list shows only config.toml, and its names were not checked")


def trust_text(trusted: Sequence[str]) -> str:
    if not trusted:
        return "trusted lenders: none, so tasks without --to stay in your swarm and fleet"
    return f"trusted lenders: {', '.join('every member (*)' if one == '*' else one for one in trusted)}"


def ask_for_lender(
    node: Client, types: Sequence[str], options: TaskOptions, home: str | None, *, is_shared: bool = False
) -> list[str]:
    """If only untrusted lenders offer the agent, ask the user at a terminal about each, until one is accepted.

    Return the `to` option for the answer "once", and otherwise an empty list. After "no", the node refuses the task.
    Without `types`, any coding agent will do.
    """
    if not can_ask() or options.get("to") or options.get("lease"):
        return []
    found = node.agents()
    pools: list[Result] = [dict(row) for row in (*found["agents"], *found["offers"])]
    pools = [row for row in pools if (row["type"] in types if types else row.get("coding_agent"))]
    if not pools or any(row.get("trusted", True) for row in pools):
        return []
    status = node.status()
    offline = (row["capabilities"] for row in trusted_members(status) if not row["connected"])
    if any(row["type"] in one["worker_types"] for one in offline if one for row in pools):
        return []  # the task can wait for that lender
    can_trust = is_home(home) and not is_shared  # shared tasks ignore the list, and it is a local file
    for lender, type_ in {row["swarm"]: row["type"] for row in pools}.items():
        if lender in status.get("blocked", ()):
            continue
        say(f"{lender} offers {type_}, but is not a trusted lender. It would read your input and any files you send.")
        answer = _choose(f"Use {lender}?", ("once", "always", "no") if can_trust else ("once", "no"))
        if answer == "once":
            return [lender]
        if answer == "always":
            change_trust(home_of(home), [lender])
            say(f"To undo this, run `zenmesh trust --remove {lender}`")
            break
    return []


def _choose(question: str, answers: Sequence[str]) -> str:
    """Return the answer that starts with what the user types. The default is the last one."""
    while True:
        print(f"{clean(question)} {', '.join(f'[{one[0]}]{one[1:]}' for one in answers)}: ", end="", flush=True)
        typed = sys.stdin.readline().strip().lower()
        if found := [one for one in answers if one.startswith(typed)]:
            return found[-1]
