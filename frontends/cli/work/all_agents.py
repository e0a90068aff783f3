"""Formats `zenmesh agents --all`: every member's pools, and who has leased or booked their agents."""

from __future__ import annotations

import time
from collections.abc import Iterator

from frontends.cli.asking import Result
from frontends.cli.console import say, table
from frontends.cli.work.agent_rows import merge_repeats
from frontends.text.offers import free_text
from frontends.text.times import duration_text
from zenmesh.common.policy import allowed_text
from zenmesh.common.times import time_text

_LATEST_MS = 1 << 47  # a member may report a timestamp that is out of range
_NO_HOLDERS = {
    "asking": "no response yet",
    "unreachable": "no response",
    "refused": "this swarm's policy has `read: false`",
    "unsupported": "the lender must upgrade zenmesh",  # only from a 0.11 node
}


def show_all_agents(result: Result) -> None:
    members = result["federation"]["members"]
    columns = ["swarm", "load", "free memory", "type", "free", "cost per hour"]
    table(columns, [row for member in members for row in _pools(member)])
    if held := [row for member in members for row in _held(member)]:
        say("")
        table(["agent", "swarm", "state", "leased by", "time left"], merge_repeats(held))
    if booked := [row for member in members for row in _booked(member)]:
        say("")
        table(["type", "swarm", "agents", "booked by", "from", "until"], booked)
    lenders = [member for member in members if member["connected"] and member["pools"]]
    for answer, why in _NO_HOLDERS.items():
        if names := [member["swarm"] for member in lenders if member["answer"] == answer]:
            say(f"cannot show who has leased the agents of {', '.join(names)}: {why}")
    show_policy(result)


def show_policy(result: Result) -> None:
    """Print the agent types that the policy allows, if it restricts them."""
    if (allowed := result.get("allowed_types")) is not None:
        say(allowed_text(allowed))


def _pools(member: Result) -> Iterator[list[str | None]]:
    load = "offline" if not member["connected"] else None if member["load"] is None else f"{member['load']:.0%}"
    memory = f"{member['memory_available'] / 2**30:.1f} GiB" if member["memory_available"] else None
    for pool in member["pools"]:
        yield [member["swarm"], load, memory, pool["type"], _free(member, pool), f"{pool['cost']:g}"]
    if not member["pools"]:
        yield [member["swarm"], load, memory, None, None, None]


def _free(member: Result, pool: Result) -> str:
    if not pool["allowed"]:
        return f"{pool['total']}, forbidden by policy"
    if not pool["total"]:
        return "none (draining)" if member["connected"] else "none (drained)"
    return f"{pool['total']} when last seen" if pool["free"] is None else free_text(pool)


def _held(member: Result) -> Iterator[list[str]]:
    for agent in member["agents"] or ():
        if agent["for"]:
            left = duration_text(max(0, agent["ends_ms"] / 1000 - time.time()))
            yield [agent["agent"], member["swarm"], agent["state"], agent["for"], left]


def _booked(member: Result) -> Iterator[list[str]]:
    for one in member["bookings"] or ():
        times = (time_text(min(one[end], _LATEST_MS)) for end in ("starts_ms", "ends_ms"))
        yield [one["type"], member["swarm"], str(one["count"]), one["for"], *times]
