"""Messages about who may use which agents, shared by the node and its clients."""

from __future__ import annotations

from collections.abc import Sequence

_NAMED = 3  # maximum number of pools listed in one message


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
    asks = (f"{lender} to run `zenmesh lend {type_} --add {me}`" for lender, type_ in pools[:_NAMED])
    return f"ask {', or '.join(asks)}"


def payer_text(type_: str, lenders: Sequence[str] = ()) -> str:
    """Return a message explaining that turns on the user's own coding agent are billed to the user's API key.

    The message suggests `--to` with one of `lenders`, the other swarms that offer the same agent type.
    """
    lender = lenders[0] if lenders else "TEAMMATE"
    return (
        f"your own {type_} agent runs your turns whenever it is idle, and those turns are billed to your API key."
        f" With `--to {lender}`, a turn runs on that lender and is billed to the lender's key"
    )
