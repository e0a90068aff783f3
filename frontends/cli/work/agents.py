"""Commands to list agents, and to lease or book agents for a period of time."""

from __future__ import annotations

import time
from typing import Annotated, Any

from frontends.cli.asking import Result, node_of, print_result
from frontends.cli.console import say, table
from frontends.cli.options import CredentialsOption, JsonOption, NodeOption, argument, between, option
from frontends.cli.work.agent_documentation import fetch_documentation, show_documentation
from frontends.cli.work.agent_rows import merge_repeats
from frontends.cli.work.agent_schemas import fetch_schemas, show_schemas
from frontends.cli.work.all_agents import show_all_agents, show_policy
from frontends.cli.work.bookings import release_booking_by_prefix, show_bookings, show_negotiation
from frontends.cli.work.task_options import priority_of
from frontends.text.offers import free_text
from frontends.text.times import duration_text
from frontends.text.turns import commit_text
from wire.errors import UsageError
from zenmesh.codes import Code
from zenmesh.common.checker import CHECKER
from zenmesh.common.policy import MAX_NAMED, access_text

_ABILITIES = {"steer": "be steered mid-turn", "questions": "ask questions", "plan": "plan", "images": "view images"}


def agents(
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
    everyone: Annotated[
        bool, option("--all", "Show the agents of all members, including offline ones, and who has leased them.")
    ] = False,
    type_: Annotated[str | None, argument("[TYPE]", "Show the full documentation of this agent type.")] = None,
) -> None:
    """List your own agents and those that you can borrow."""
    if type_ is not None and everyone:
        raise UsageError("--all cannot be used with TYPE")
    node = node_of(home, credentials)
    if type_ is not None:
        print_result(fetch_documentation(node, type_), as_json, show_documentation)
        return
    result = node.call("agents")
    if everyone:
        result["federation"] = {"members": node.all_agents()}
    if (as_json or not everyone) and (schemas := fetch_schemas(node, result)):
        result["schemas"] = schemas
    print_result(result, as_json, show_all_agents if everyone else _show_agents)
    if not (as_json or everyone) and (pools := result.get("without_access")):
        say(f"for more agents, {access_text([(one['swarm'], one['type']) for one in pools], node.status()['swarm'])}")
        if others := sorted({one["type"] for one in pools[MAX_NAMED:]}):
            say(f"members also have these types, which are not lent to you: {', '.join(others)}")


def leases(home: NodeOption = None, as_json: JsonOption = False, credentials: CredentialsOption = None) -> None:
    """List leases and bookings, both borrowed and lent."""
    print_result(node_of(home, credentials).call("leases"), as_json, _show_leases)


def request(
    type_: Annotated[str, argument("TYPE", "The agent type, as listed by `zenmesh agents`.")],
    count: Annotated[int, option("--count N", "The number of agents.", min=1, max=1000)] = 1,
    duration: Annotated[str, option("--for DURATION", "The duration of the lease.")] = "2h",
    budget: Annotated[float | None, option("--budget N", "The maximum price per agent per hour.")] = None,
    to: Annotated[str | None, option("--to SWARM", "Lease only from this swarm.")] = None,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
    at: Annotated[
        str | None, option("--at TIME", "Book the agents for this time, such as 15:00 or 'fri 9am UTC'.")
    ] = None,
    within: Annotated[
        str | None, option("--within DURATION", "Allow the booking to start up to this long after --at.")
    ] = None,
    dry_run: Annotated[bool, option("--dry-run", "Show the lenders' offers without booking.")] = False,
    context: Annotated[str | None, option("--context TEXT", "Tell the lender what the agents are for.")] = None,
    priority: Annotated[
        str, option("--priority P", "The priority of the request and its lease: low, normal, high or critical.")
    ] = "normal",
    wait: Annotated[str | None, option("--wait DURATION", "If no agent is free, wait up to this long.")] = None,
) -> None:
    """Lease agents now, or book them for later.

    Your tasks of this type then run on them, if you trust the lender or name it. Use `zenmesh release` to return
    them.
    """
    duration_s = round(between("--for", duration, "1s", "30d"))
    within_s = 0 if within is None else round(between("--within", within, "0s", "30d"))
    wait_s = 0 if wait is None else between("--wait", wait, "0s", "30d")
    level, is_booking = priority_of(priority), at is not None or within is not None or dry_run
    if is_booking and (level != "normal" or wait is not None):
        raise UsageError("--priority and --wait cannot be used with --at, --within or --dry-run")
    node = node_of(home, credentials)
    if not is_booking:
        held = node.lease(
            type_, count, duration_s=duration_s, budget=budget, to=to, context=context, priority=level, wait_s=wait_s
        )
        print_result({"leases": held}, as_json, lambda result: _show_held(result["leases"]))
        return
    answers = node.book(
        type_,
        count,
        at=at,
        within_s=within_s,
        duration_s=duration_s,
        budget=budget,
        to=to,
        dry_run=dry_run,
        context=context,
    )
    print_result(answers, as_json, lambda result: show_negotiation(result, count, duration_s))


def release(
    lease: Annotated[str, argument("LEASE", "The lease or booking ID, or a prefix of it.")],
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
) -> None:
    """Release a lease or booking early. A lender can also use this command to cancel a booking."""
    node = node_of(home, credentials)
    if not release_booking_by_prefix(node, lease, as_json):
        print_result(node.call("lease/release", {"lease": lease}), as_json, _show_released)


def _show_agents(result: Result) -> None:
    if result["agents"]:
        pools = result.get("pools", [])
        isolation = {pool["type"]: pool["isolation"] for pool in pools}
        rows = [
            [
                row["agent"],
                _shown_state(row),
                row["for"],
                None if row["task"] is None else row["task"][:8],
                isolation.get(row["type"]),
            ]
            for row in result["agents"]
        ]
        table(["agent", "state", "leased by", "task", "sandbox"], merge_repeats(rows))
        for problem, remedy in {pool["problem"]: pool["remedy"] for pool in pools if pool["problem"]}.items():
            say(f"no sandbox is available, because {problem}. To fix this: {remedy}")
        problems = ([row["agent"], row["problem"]] for row in result["agents"] if row.get("problem"))
        for names, problem in merge_repeats(problems):
            say(f"{names}: {problem}")
        for pool in pools:
            for refused in pool.get("refused_hosts", ()):
                say(
                    f"{pool['type']}: a task was denied access to {refused['host']}. To allow it, run:"
                    f" {refused['command']}"
                )
            for request in pool.get("requests", ()):
                say(f"{pool['type']}: a project needs {request['needs']}. To allow it: {request['remedy']}")
            for note in pool.get("notes", ()):
                say(f"{pool['type']}: {note}")
        if result.get("draining"):
            say("this node is draining and is not accepting new tasks: run `zenmesh drain --undo` to resume")
    else:
        say("this swarm has no agents of its own: run `zenmesh lend` to add some")
    if result["offers"]:
        say("")
        rows = [
            [row["swarm"], row["type"], _free(row), f"{row['cost']:g}", " ".join(row["tags"]), *_reach(row)]
            for row in result["offers"]
        ]
        table(["lent by", "type", "free", "cost per hour", "tags", "hosts", "tools"], rows)
        say("a lender can read what you send, and can see your tasks' commands, changed files and hosts")
        if others := " ".join(sorted({row["swarm"] for row in result["offers"] if not row.get("trusted", True)})):
            say(f"not trusted, so used only with --to: {others}. To change this, run `zenmesh trust SWARM`")
    pools = {(row["swarm"], row["type"]): row for row in (*result["agents"], *result["offers"])}
    if hosted := [f"{type_} at {swarm}" for (swarm, type_), row in pools.items() if row.get("hosted")]:
        say(f"hosted, so the owner keeps the steps and approvals: {', '.join(hosted)}")
    if projects := result.get("projects", []):
        _show_projects(projects)
    shown = {(project["owner"], project["type"]) for project in projects}
    if described := [
        row for at, row in pools.items() if at not in shown and (row.get("about") or row.get("works_on"))
    ]:
        say("")
        table(["type", "swarm", "changes", "about"], map(_purpose, described))
    if coders := [row for row in pools.values() if row.get("abilities")]:
        say("")
        table(["coding agent", "swarm", "models", "efforts", "cannot"], map(_choices, coders))
    if allowing := [row for row in pools.values() if row.get("images") and row["type"] != CHECKER]:
        say("")
        table(
            ["type", "swarm", "allowed images"],
            ([one["type"], one["swarm"], " ".join(one["images"])] for one in allowing),
        )
    _show_images({pool["type"]: pool["images"] for pool in result.get("pools", ()) if "images" in pool})
    show_schemas(result)
    show_policy(result)


def _show_projects(projects: list[Result]) -> None:
    def row(project: Result) -> list[str | None]:
        takes = ["questions"] * project["answers"] + ["changes"] * project["takes_changes"]
        commit = project["commit"] and commit_text(project["commit"])
        return [project["name"], project["type"], ", ".join(takes), commit, project["about"]]

    say("")
    table(["project", "type", "accepts", "commit", "about"], map(row, projects))
    for project in projects:
        if project["unavailable"]:
            say(f"{project['name']} is currently unavailable: {project['unavailable']}")


def _show_images(pools: Result) -> None:
    """List the images stored on this node, and explain why any pool cannot run images."""
    if stored := {name: mib for pool in pools.values() for name, mib in pool["stored"].items()}:
        say("")
        table(
            ["stored image", "MiB"],
            ([name[: name.index("@") + 20], f"{mib:,}"] for name, mib in stored.items()),
        )
        say(f"using {sum(stored.values()):,} of {max(pool['limit_mib'] for pool in pools.values()):,} MiB")
    for type_, pool in pools.items():
        if pool["problem"]:
            say(f"{type_} cannot run images: {pool['problem']}")


def _purpose(pool: Result) -> list[str | None]:
    changes = f"{pool['swarm']}'s project" if pool.get("works_on") else "your files"
    return [pool["type"], pool["swarm"], changes, pool.get("about") or None]


def _choices(pool: Result) -> list[str | None]:
    """Return the table row for a coding agent pool: its models, its effort levels and its unsupported features."""
    lacks = [text for ability, text in _ABILITIES.items() if ability not in pool["abilities"]]
    models, efforts = (
        (" ".join(pool[f"{what}s"]) or "any") if what in pool["abilities"] else None for what in ("model", "effort")
    )
    return [f"{pool['type']} ({pool['coding_agent']})", pool["swarm"], models, efforts, ", ".join(lacks) or None]


def _reach(offer: Result) -> tuple[str, str | None]:
    hosts = offer.get("hosts")
    shown = "unknown" if hosts is None else "all" if hosts == ["*"] else " ".join(hosts) or "none"
    return shown, " ".join(offer.get("tools", ())) or None


def _free(offer: Result) -> str:
    """Describe how many of an offer's agents are free, such as "2 of 3".

    An offer with no agents at all means that the lender is draining, and is described as such.
    """
    return free_text(offer) if offer["total"] else "none (draining)"


def _show_leases(result: Result) -> None:
    if not any(result.get(part) for part in ("leases", "lent", "bookings", "promised")):
        say("no leases or bookings. Use `zenmesh request TYPE` to lease an agent")
    if result["leases"]:
        _show_held(result["leases"])
    if result.get("bookings"):
        if result["leases"]:
            say("")
        show_bookings(result["bookings"])
    if result["lent"]:
        say("lent to others:")
        _show_held(result["lent"])
        _show_contexts(result["lent"], "lease")
    if result.get("promised"):
        say("booked by others:")
        show_bookings(result["promised"])
        _show_contexts(result["promised"], "booking")


def _show_contexts(rows: list[dict[str, Any]], id_: str) -> None:
    for row in rows:
        if row.get("context"):
            say(f"{row[id_][:8]} is for: {row['context']}")


def _show_held(rows: list[dict[str, Any]]) -> None:
    now_ms = time.time() * 1000
    table(
        ["lease", "agent", "swarm", "task", "ends in", "priority"],
        [
            [
                row["lease"][:8],
                row["agent"],
                row["swarm"],
                None if row["task"] is None else row["task"][:8],
                None if row["ends_ms"] is None else duration_text(max(0, (row["ends_ms"] - now_ms) / 1000)),
                row.get("priority"),
            ]
            for row in rows
        ],
        optional=["priority"],
    )


def _show_released(row: Result) -> None:
    say(f"returned {row['agent']} to {row['swarm']}")


def has_failed(agent: Result) -> bool:
    """Return True if an agent reports a problem. Starting and restarting do not count as problems."""
    passing = Code.AGENT_STARTING, Code.AGENT_RESTARTING
    return bool(agent.get("problem")) and agent.get("problem_code") not in passing


def _shown_state(row: Result) -> str:
    return "failed" if row["state"] == "starting" and has_failed(row) else str(row["state"])
