"""`usage`: the tokens that others spent on this node's agents, and those that this node spent."""

from __future__ import annotations

import time
from typing import Annotated

import typer

from bootstrap.cli.asking import Result, ask, hand_over
from bootstrap.cli.options import HomeOption, JsonOption


def usage(
    days: Annotated[int, typer.Option("--days", min=1, max=90, metavar="N", help="Show the last N days.")] = 30,
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show who spent how many tokens, as lender and as borrower."""
    hand_over(ask(home, "usage", {"days": days}), as_json, _show)


def _show(result: Result) -> None:
    from bootstrap.cli.console import say, table

    rows = [_row(f"lent to {row['swarm']}", row) for row in result["lent"]]
    rows += [_row(f"borrowed from {row['swarm']}", row) for row in result["borrowed"]]
    if rows:
        table(["day (UTC)", "swarm", "type", "input tokens", "output tokens", "quota"], rows)
    else:
        say("no tokens were spent; only agents that use the model gateway are counted")


def _row(who: str, row: Result) -> list[str | None]:
    day = time.strftime("%Y-%m-%d", time.gmtime(row["day_ms"] // 1000))
    spent, quota = row["input_tokens"] + row["output_tokens"], row["tokens_per_day"]
    used = f"{spent / quota:.0%} of {quota:,}" if quota else None
    return [day, who, row["type"], f"{row['input_tokens']:,}", f"{row['output_tokens']:,}", used]
