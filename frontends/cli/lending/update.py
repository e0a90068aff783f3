"""`lent update`: fetch newer prices and coding agents, without a newer zenmesh."""

from __future__ import annotations

from typing import Annotated

import typer

from frontends.cli.asking import Result, hand_over, home_of
from frontends.cli.console import say
from frontends.cli.options import HomeOption, JsonOption


def update(
    type_: Annotated[
        str | None, typer.Argument(metavar="TYPE", help="Only the agent of this type. Default: all.")
    ] = None,
    agent: Annotated[
        str | None,
        typer.Option("--agent", metavar="VERSION", help="Change only the agent, to this version or latest."),
    ] = None,
    prices: Annotated[
        str | None,
        typer.Option("--prices", metavar="VERSION", help="Change only the prices, to this genai-prices or latest."),
    ] = None,
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> int:
    """Fetch the latest prices of models, and coding agents.

    A new agent first takes a turn with a scripted model, which costs nothing. Whatever fails stays as it was, and the
    exit code is 1. Running tasks finish with the old versions.
    """
    from frontends.cli.lending.update_steps import LATEST, update_all

    if agent is None and prices is None:
        agent = prices = LATEST
    result = update_all(home_of(home), type_, agent, prices)
    hand_over(result, as_json, _show)
    return int(any(row["problem"] for row in result["updates"]))


def _show(result: Result) -> None:
    for row in result["updates"]:
        old = " ".join(filter(None, (row["package"], row["before"])))
        if row["version"] != row["before"]:
            say(f"{row['type'] or 'prices'}: {old} is now {row['version']}")
        else:
            say(f"{row['type'] or 'prices'}: {old} stays" + (f", because {row['problem']}" if row["problem"] else ""))
        for note in row["notes"]:
            say(f"  {note}")
