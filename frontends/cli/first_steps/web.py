"""`zenmesh web`: serve the web UI and the API for remote clients."""

from __future__ import annotations

import sys
from typing import Annotated

from frontends.cli.asking import Result, home_of, print_result
from frontends.cli.console import on_terminal, say
from frontends.cli.options import HomeOption, JsonOption, between, option


def web(
    listen: Annotated[
        str, option("--listen HOST:PORT", "Listen on this address. Remote clients require a certificate.")
    ] = "127.0.0.1:7433",
    names: Annotated[
        list[str] | None,
        option("--name HOST", "Also accept requests addressed to this host name or IP address. Repeatable."),
    ] = None,
    token_lifetime: Annotated[
        str, option("--token-lifetime DURATION", "How long a token is valid, up to 1h.")
    ] = "1h",
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """Serve the web UI and the API for remote clients. Prints a one-time login link."""
    import trio

    from frontends.web.server import serve

    token_s = int(between("--token-lifetime", token_lifetime, "2s", "1h"))

    def started(link: str, api: str) -> None:
        print_result({"link": link, "api": api}, as_json, _show)
        sys.stdout.flush()

    def link_used(next_link: str) -> None:
        if on_terminal() and not as_json:  # never write a valid login link to a log
            say(f"A browser logged in. New login link: {next_link}")

    trio.run(serve, home_of(home), listen, names or [], token_s, started, link_used)


def _show(result: Result) -> None:
    say(f"Open this one-time login link: {result['link']}")
    say(f"Programs can connect to {result['api']} with a credentials file from `zenmesh access grant`.")
