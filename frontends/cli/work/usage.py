"""`usage`: what others spent on this node's agents, and what this node spent."""

from __future__ import annotations

import time
from typing import Annotated

import typer

from frontends.cli.asking import Result, hand_over, node_of
from frontends.cli.console import say, table
from frontends.cli.options import CredentialsOption, JsonOption, NodeOption
from frontends.text.costs import usd_cell, usd_text


def usage(
    days: Annotated[int, typer.Option("--days", min=1, max=90, metavar="N", help="Show the last N days.")] = 30,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
) -> None:
    """Show tokens and their cost, as lender and as borrower."""
    hand_over(node_of(home, credentials).call("usage", {"days": days}), as_json, _show)


def _show(result: Result) -> None:
    rows = [_row(f"lent to {row['swarm']}", row) for row in result["lent"]]
    rows += [_row(f"borrowed from {row['swarm']}", row) for row in result["borrowed"]]
    if rows:
        table(
            ["day (UTC)", "swarm", "type", "input tokens", "from cache", "output tokens", "est. cost", "quota"], rows
        )
    else:
        say("no tokens were spent; only agents that use the model gateway are counted")


def _row(who: str, row: Result) -> list[str | None]:
    day, cost = time.strftime("%Y-%m-%d", time.gmtime(row["day_ms"] // 1000)), row.get("cost", {})
    tokens = row["input_tokens"], cost.get("cache_read_tokens", 0), row["output_tokens"]
    return [day, who, row["type"], *(f"{count:,}" for count in tokens), usd_cell(cost), _used(row, cost)]


def _used(row: Result, cost: Result) -> str | None:
    """Describe the quota that is closest to its limit, such as "40% of $10.00"."""
    quotas = [
        (row["input_tokens"] + row["output_tokens"], row["tokens_per_day"], "{:,}".format),
        (cost.get("usd") or 0, row.get("usd_per_day"), usd_text),
        (cost.get("unpriced_tokens"), row.get("unpriced_tokens_per_day"), "{:,}".format),
    ]
    shares = [(spent / most, text(most)) for spent, most, text in quotas if most]
    return "{:.0%} of {}".format(*max(shares)) if shares else None
