"""Formats the cost of a task in dollars."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


def usd_text(usd: float | None) -> str | None:
    from lending.protocol.costs.spending import dollars, micro_usd

    return None if usd is None else dollars(micro_usd(usd))


def usd_cell(cost: Mapping[str, Any] | None) -> str | None:
    """Format a cost for a table. A plus sign means that some tokens have no known price."""
    if not cost or cost["usd"] is None:
        return None
    return f"{usd_text(cost['usd'])}{'+' if cost['unpriced_tokens'] else ''}"


def cost_text(cost: Mapping[str, Any] | None) -> str | None:
    """Describe the estimated cost of a task, such as "about $0.12". Return None if it is unknown."""
    if not cost or cost["usd"] is None:
        return None
    more = f", plus {cost['unpriced_tokens']:,} tokens with no known price" if cost["unpriced_tokens"] else ""
    return f"about {usd_text(cost['usd'])}{more}"
