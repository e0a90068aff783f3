"""Messages about who may use which agents, shared by the node and its clients."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from zenmesh.codes import Code, Coded

MAX_NAMED = 3  # maximum number of pools listed in one message


def allowed_text(allowed: Sequence[str]) -> str:
    """Describe which agent types the policy allows."""
    types = f"only {', '.join(allowed)}" if allowed else "no agents"
    return f"the federation's policy lets this swarm borrow {types}"


def forbidden_text(type_: str, allowed: Sequence[str]) -> str:
    """Explain that the policy forbids an agent type, and how to change that."""
    return (
        f"agent type {type_} is not allowed: {allowed_text(allowed)}. Members can change this with a `set_policy`"
        " proposal"
    )


def untrusted_text(type_: str, lenders: Sequence[str], *, is_shared: bool = False) -> str:
    """Explain that only `lenders` offer an agent type, and how to allow one of them to run the task."""
    names, lender = _name_lenders(lenders)
    offered = f"agents of type {type_} are offered only by {names}"
    if is_shared:
        text = f"{offered}, outside your fleet: specify --to {lender} to send a shared task there"
    else:
        remedies = f"specify --to {lender} for this task, or run `zenmesh trust {lender}` for all tasks"
        text = f"{offered}, which you have not trusted to read your tasks: {remedies}"
    return Coded(Code.UNTRUSTED_LENDER, text)


def trust_advice(lenders: Sequence[str]) -> str:
    """Explain that untrusted `lenders` could run a task that the trusted ones cannot."""
    names, lender = _name_lenders(lenders)
    return f"not trusted, but available: {names}. To let {lender} read your tasks, run `zenmesh trust {lender}`"


def _name_lenders(lenders: Sequence[str]) -> tuple[str, str]:
    """Return a short list of the names, and the argument for a command that requires one of them."""
    names = ", ".join(lenders[:MAX_NAMED]) + (" and others" if len(lenders) > MAX_NAMED else "")
    return names, lenders[0] if len(lenders) == 1 else "SWARM"


def trusted_members(status: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    """Return the members in a node's `status` that may run a task which names no lender."""
    trusted = status.get("trusted", ["*"])  # a node of 0.11 uses every member
    listed = {status["swarm_id"], *status.get("fleet_machines", ()), *trusted}
    return [row for row in status.get("members", ()) if listed & {"*", row["swarm"], row["swarm_id"]}]


def withdrawn_text(lender: str, type_: str) -> str:
    """Return a message saying that a lender no longer lends an agent type to this swarm.

    The message does not reveal whether the lender blocked the swarm, removed it from the borrowers, or stopped the
    pool.
    """
    return f"{lender} no longer lends {type_} to you: ask {lender}, or another teammate, to lend it"


def access_text(pools: Sequence[tuple[str, str]], me: str) -> str:
    """Return advice on how this swarm, named `me`, can ask lenders for access to their agents.

    `pools` contains a (lender, agent type) pair for each pool that this swarm is not allowed to borrow.
    """
    commands: dict[str, list[str]] = {}
    for lender, type_ in pools[:MAX_NAMED]:
        commands.setdefault(lender, []).append(f"`zenmesh lend {type_} --add {me}`")
    return "ask " + ", or ".join(f"{lender} to run {' or '.join(its)}" for lender, its in commands.items())


def payer_text(type_: str, lenders: Sequence[str] = ()) -> str:
    """Return a message explaining that turns on the user's own coding agent are billed to the user's API key.

    The message suggests `--to` with one of `lenders`, the other swarms that offer the same agent type.
    """
    lender = lenders[0] if lenders else "TEAMMATE"
    return (
        f"your own {type_} agent runs your turns whenever it is idle, and those turns are billed to your API key."
        f" With `--to {lender}`, a turn runs on that lender and is billed to the lender's key"
    )
