"""`lent update`: download newer model prices and coding agents without upgrading zenmesh."""

from __future__ import annotations

from typing import Annotated

from frontends.cli.asking import Result, home_of, print_result
from frontends.cli.console import say
from frontends.cli.options import HomeOption, JsonOption, argument, option


def update(
    type_: Annotated[str | None, argument("TYPE", "Update only the agent of this type. Default: all.")] = None,
    agent: Annotated[
        str | None, option("--agent VERSION", "Update only the agent, to this version or `latest`.")
    ] = None,
    prices: Annotated[
        str | None,
        option("--prices VERSION", "Update only the model prices, using this version of genai-prices or `latest`."),
    ] = None,
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> int:
    """Update model prices and coding agents.

    A new agent version is first tested against a scripted model, at no cost. If an update fails, the previous version
    is kept and the exit code is 1. Running tasks finish on the old versions.
    """
    from frontends.cli.lending.update_steps import LATEST, update_all

    if agent is None and prices is None:
        agent = prices = LATEST
    result = update_all(home_of(home), type_, agent, prices)
    print_result(result, as_json, _show)
    return int(any(row["problem"] for row in result["updates"]))


def _show(result: Result) -> None:
    for row in result["updates"]:
        old = " ".join(filter(None, (row["package"], row["before"])))
        if row["version"] != row["before"]:
            say(f"{row['type'] or 'prices'}: updated {old} to {row['version']}")
        else:
            say(f"{row['type'] or 'prices'}: kept {old}" + (f", because {row['problem']}" if row["problem"] else ""))
        for note in row["notes"]:
            say(f"  {note}")
