"""`zenmesh access`: grant, list and revoke the access of programs on other hosts."""

from __future__ import annotations

from datetime import datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from frontends.cli.asking import Result, hand_over, home_of
from frontends.cli.console import say, table
from frontends.cli.options import HomeOption, JsonOption, between
from frontends.web.scopes import Scope

if TYPE_CHECKING:
    from frontends.web.grants import Grant, Grants

Name = Annotated[str, typer.Argument(metavar="NAME", help="A name for the client, such as ci or bob-laptop.")]


def grant(
    name: Name,
    scope: Annotated[
        Scope,
        typer.Option("--scope", help="read: see all. tasks: also submit, and write memory. admin: also move, vote."),
    ],
    out: Annotated[Path, typer.Option("--out", metavar="FILE", help="The credentials file to write.")],
    expires: Annotated[str, typer.Option("--expires", metavar="DURATION", help="How long access lasts.")] = "365d",
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """Let a program on another host use this node. It connects to `zenmesh web` with the credentials file."""
    life = timedelta(seconds=between("--expires", expires, "1s", "3650d"))
    hand_over({**_row(_grants(home).add(name, scope, life, out)), "file": str(out)}, as_json, _show_grant)


def list_(home: HomeOption = None, as_json: JsonOption = False) -> None:
    """Show who has access, with which scope, and until when."""
    hand_over({"grants": [_row(one) for one in _grants(home).all()]}, as_json, _show_list)


def revoke(name: Name, home: HomeOption = None, as_json: JsonOption = False) -> None:
    """End the access of a client. Its certificate and its tokens stop working at once."""
    _grants(home).revoke(name)
    hand_over({"name": name}, as_json, lambda _: say(f"{name} has no access any more."))


def _grants(home: str | None) -> Grants:
    from frontends.web.grants import Grants

    return Grants(home_of(home))


def _row(one: Grant) -> dict[str, object]:
    return {"name": one.name, "scope": one.scope.value, "expires_ms": one.expires_ms, "expired": one.expired}


def _until(row: Result) -> str:
    return f"{datetime.fromtimestamp(row['expires_ms'] / 1000):%Y-%m-%d %H:%M}{' (expired)' * row['expired']}"


def _show_grant(result: Result) -> None:
    say(f"{result['name']} has the scope {result['scope']} until {_until(result)}.")
    say(f"{result['file']} holds a private key: move it to the client over a channel that you trust.")


def _show_list(result: Result) -> None:
    if result["grants"]:
        table(["name", "scope", "until"], [[row["name"], row["scope"], _until(row)] for row in result["grants"]])
    else:
        say("Nobody has access. Grant it with `zenmesh access grant NAME --scope tasks --out FILE`.")
