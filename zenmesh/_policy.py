"""The words for the policy `allowed_types`. The node and its clients both say them."""

from __future__ import annotations

from collections.abc import Sequence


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
