"""`zenmesh web`: the page and the API for other hosts."""

from __future__ import annotations

import sys
from typing import Annotated

import typer

from frontends.cli.asking import Result, hand_over, home_of
from frontends.cli.console import on_terminal, say
from frontends.cli.options import HomeOption, JsonOption, between


def web(
    listen: Annotated[
        str, typer.Option("--listen", metavar="HOST:PORT", help="Where to listen. Other hosts need a certificate.")
    ] = "127.0.0.1:7433",
    names: Annotated[
        list[str] | None,
        typer.Option("--name", metavar="HOST", help="Another name or address of this host. Repeatable."),
    ] = None,
    token_lifetime: Annotated[
        str, typer.Option("--token-lifetime", metavar="DURATION", help="How long a token lasts, 1h at most.")
    ] = "1h",
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show the federation in a browser, and serve other hosts. It prints a link that logs you in once."""
    import trio

    from frontends.web.server import serve

    token_s = int(between("--token-lifetime", token_lifetime, "2s", "1h"))

    def started(link: str, api: str) -> None:
        hand_over({"link": link, "api": api}, as_json, _show)
        sys.stdout.flush()

    def link_used(next_link: str) -> None:
        if on_terminal() and not as_json:  # never write a valid login link to a log
            say(f"A browser logged in. For another one: {next_link}")

    trio.run(serve, home_of(home), listen, names or [], token_s, started, link_used)


def _show(result: Result) -> None:
    say(f"Open this link. It logs you in once: {result['link']}")
    say(f"Programs connect to {result['api']} with a file from `zenmesh access grant`.")
