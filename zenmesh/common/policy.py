"""The words for who may use which agents. The node and its clients both say them."""

from __future__ import annotations

from collections.abc import Sequence

_NAMED = 3  # pools in one sentence


def allowed_text(allowed: Sequence[str]) -> str:
    """Say which types the policy allows."""
    types = f"only {', '.join(allowed)}" if allowed else "no agents"
    return f"the federation's policy lets this swarm borrow {types}"


def forbidden_text(type_: str, allowed: Sequence[str]) -> str:
    """Say that the policy forbids a type, and what can be done."""
    return f"the type {type_} is forbidden: {allowed_text(allowed)}. The members can change that with `set_policy`"


def withdrawn_text(lender: str, type_: str) -> str:
    """Say that a lender has blocked this swarm, removed it or stopped the pool. A borrower is not told which."""
    return f"{lender} no longer lends {type_} to you: ask {lender}, or another teammate, to lend it"


def access_text(pools: Sequence[tuple[str, str]], me: str) -> str:
    """Say whom to ask for access. `pools` has the lenders and types of the pools that others may use."""
    asks = (f"{lender} to run `zenmesh lend {type_} --add {me}`" for lender, type_ in pools[:_NAMED])
    return f"ask {', or '.join(asks)}"


def payer_text(type_: str, lenders: Sequence[str] = ()) -> str:
    """Tell a member with a coding agent of her own whose key pays. `lenders` offer her the same type."""
    lender = lenders[0] if lenders else "TEAMMATE"
    return (
        f"your own {type_} takes your turns while it is free, and your key pays for those. "
        f"With `--to {lender}`, a turn runs there, and that key pays"
    )
