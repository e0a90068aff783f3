"""Prints a month's usage as CSV, with one row per side (lent or borrowed), swarm, agent type and model.

There are no subtotal rows, so each column can be summed directly.
"""

from __future__ import annotations

import csv
import re
import sys

from frontends.cli.asking import Result
from wire.text import clean

_NAMES = ("swarm", "type", "model")
_TOKENS = ("input_tokens", "output_tokens")
_PARTS = ("cache_read_tokens", "cache_write_tokens", "unpriced_tokens")
# Many spreadsheets start a new cell at each semicolon, even inside quotes.
_NO_WORD = re.compile(r"(?:^|(?<=[;,]))(?=[^A-Za-z])")


def print_csv(result: Result) -> None:
    """Print the result of `usage/month`. `usd` is empty where no price is known."""
    writer = csv.writer(sys.stdout, lineterminator="\n")
    writer.writerow(["month", "side", *_NAMES, *_TOKENS, *_PARTS, "usd"])
    for side in ("lent", "borrowed"):
        for row in result[side]["rows"]:
            cost, names = row["cost"], (escape_csv_formula(row[name] or "") for name in _NAMES)
            usd = "" if cost["usd"] is None else f"{cost['usd']:.6f}"
            writer.writerow([result["month"], side, *names, *map(row.get, _TOKENS), *map(cost.get, _PARTS), usd])


def escape_csv_formula(name: str) -> str:
    """Prefix an apostrophe to text that does not start with a letter.

    This prevents a spreadsheet from interpreting the text as a formula or a number.
    """
    return _NO_WORD.sub("'", clean(name))
