"""`zenmesh access`: grant, list and revoke access for programs on other hosts."""

from __future__ import annotations

from datetime import datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from frontends.cli.asking import Result, home_of, print_result
from frontends.cli.console import say, table
from frontends.cli.options import HomeOption, JsonOption, argument, between, option
from frontends.web.scopes import Scope

if TYPE_CHECKING:
    from frontends.web.grants import Grant, Grants

Name = Annotated[str, argument("NAME", "The client's name, such as ci or bob-laptop.")]


def grant(
    name: Name,
    scope: Annotated[
        Scope,
        option(
            "--scope",
            "What the client may do: `read` can view everything, `tasks` can also submit tasks and write memory,"
            " and `admin` can also migrate agents and vote.",
        ),
    ],
    out: Annotated[Path, option("--out FILE", "The credentials file to write.")],
    expires: Annotated[str, option("--expires DURATION", "How long access lasts.")] = "365d",
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """Grant a program on another host access to this node.

    The program connects to `zenmesh web` with the credentials file.
    """
    life = timedelta(seconds=between("--expires", expires, "1s", "3650d"))
    print_result({**_row(_grants(home).add(name, scope, life, out)), "file": str(out)}, as_json, _show_grant)


def list_(home: HomeOption = None, as_json: JsonOption = False) -> None:
    """List clients with their scope and expiry."""
    print_result({"grants": [_row(one) for one in _grants(home).all()]}, as_json, _show_list)


def revoke(name: Name, home: HomeOption = None, as_json: JsonOption = False) -> None:
    """Revoke a client's access. Its certificate and tokens stop working immediately."""
    _grants(home).revoke(name)
    print_result({"name": name}, as_json, lambda _: say(f"Revoked access for {name}."))


def _grants(home: str | None) -> Grants:
    from frontends.web.grants import Grants

    return Grants(home_of(home))


def _row(one: Grant) -> dict[str, object]:
    return {"name": one.name, "scope": one.scope.value, "expires_ms": one.expires_ms, "expired": one.expired}


def _until(row: Result) -> str:
    return f"{datetime.fromtimestamp(row['expires_ms'] / 1000):%Y-%m-%d %H:%M}{' (expired)' * row['expired']}"


def _show_grant(result: Result) -> None:
    say(f"Granted {result['name']} the {result['scope']} scope until {_until(result)}.")
    say(f"{result['file']} contains a private key: transfer it to the client over a channel that you trust.")


def _show_list(result: Result) -> None:
    if result["grants"]:
        table(["name", "scope", "expires"], [[row["name"], row["scope"], _until(row)] for row in result["grants"]])
    else:
        say("No clients have access. Grant it with `zenmesh access grant NAME --scope tasks --out FILE`.")
