"""`zenmesh usage`: what borrowers spent on this node's agents, and what this node spent as a borrower."""

from __future__ import annotations

import re
import time
from typing import Annotated

from frontends.cli.asking import Result, node_of, print_result
from frontends.cli.console import say, table
from frontends.cli.lending.usage_csv import print_csv
from frontends.cli.options import CredentialsOption, JsonOption, NodeOption, argument, option
from frontends.text.costs import cost_text, usd_cell, usd_text
from wire.errors import UsageError


def usage(
    days: Annotated[int | None, option("--days N", "Show the last N days. Default: 30.", min=1, max=90)] = None,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
    monthly: Annotated[bool, option("--month", "Show a month's totals for each swarm, type and model.")] = False,
    month: Annotated[
        str | None,
        argument(
            "MONTH", "The month to show with --month: `this`, `last`, or a month such as 2026-03. Default: `this`."
        ),
    ] = None,
    as_csv: Annotated[bool, option("--csv", "Print the month's usage as CSV.")] = False,
) -> None:
    """Show token usage and cost, as lender and as borrower."""
    if not (monthly or as_csv) and month is None:
        print_result(node_of(home, credentials).call("usage", {"days": days or 30}), as_json, _show)
        return
    if days is not None:
        raise UsageError("--days cannot be used with --month or --csv")
    if as_csv and as_json:
        raise UsageError("--csv cannot be used with --json")
    if month is not None and not re.fullmatch(r"this|last|[0-9]{4}-(0[1-9]|1[0-2])", month):
        raise UsageError(f"--month {month}: expected 'this', 'last', or a month such as 2026-03")
    result = node_of(home, credentials).call("usage/month", {"month": month or "this"})
    print_result(result, as_json, print_csv if as_csv else _show_month)


def _show(result: Result) -> None:
    rows = [_row(f"lent to {row['swarm']}", row) for row in result["lent"]]
    rows += [_row(f"borrowed from {row['swarm']}", row) for row in result["borrowed"] if not row.get("own")]
    if rows:
        table(
            ["day (UTC)", "swarm", "type", "input tokens", "from cache", "output tokens", "est. cost", "quota"], rows
        )
    else:
        say("no token usage recorded. Only agents that use the model gateway are counted")


def _row(who: str, row: Result) -> list[str | None]:
    day, cost = time.strftime("%Y-%m-%d", time.gmtime(row["day_ms"] // 1000)), row.get("cost", {})
    return [day, who, row["type"], *_amounts(row), _used(row, cost)]


def _used(row: Result, cost: Result) -> str | None:
    """Describe the quota that is closest to its limit, such as "40% of $10.00"."""
    quotas = [
        (row["input_tokens"] + row["output_tokens"], row["tokens_per_day"], "{:,}".format),
        (cost.get("usd") or 0, row.get("usd_per_day"), usd_text),
        (cost.get("unpriced_tokens"), row.get("unpriced_tokens_per_day"), "{:,}".format),
    ]
    shares = [(spent / most, text(most)) for spent, most, text in quotas if most]
    return "{:.0%} of {}".format(*max(shares)) if shares else None


def _show_month(result: Result) -> None:
    month, lent, borrowed = result["month"], result["lent"], result["borrowed"]
    if lent["rows"]:
        say(f"{month} (UTC), on your agents: {cost_text(lent['total']['cost']) or 'no price is known'}")
        _show_totals(lent, "swarm", "type", "model")
    if lent["rows"] and borrowed["rows"]:
        say("")
    if borrowed["rows"]:
        say(f"{month} (UTC), borrowed from others: {cost_text(borrowed['total']['cost']) or 'no price is known'}")
        _show_totals(borrowed, "swarm", "type")
    if not (lent["rows"] or borrowed["rows"]):
        others = f"; totals are available for {', '.join(result['months'])}" if result["months"] else ""
        say(f"no token usage recorded for {month}{others}")


def _show_totals(side: Result, *fields: str) -> None:
    rows = [
        ["" if number else field, row[field] or "(unknown)", *_amounts(row)]
        for field in fields
        for number, row in enumerate(side[f"by_{field}"])
    ]
    columns = ["by", "name", "input tokens", "from cache", "output tokens", "est. cost"]
    table(columns, [*rows, ["total", "", *_amounts(side["total"])]])


def _amounts(row: Result) -> list[str | None]:
    cost = row.get("cost", {})
    tokens = row["input_tokens"], cost.get("cache_read_tokens", 0), row["output_tokens"]
    return [*(f"{count:,}" for count in tokens), usd_cell(cost)]
