"""`zenmesh a2a-token`: add, list and revoke the bearer tokens of A2A clients."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from frontends.cli.asking import Result, print_result, warn
from frontends.cli.console import say
from frontends.cli.options import JsonOption, argument, option

if TYPE_CHECKING:
    from frontends.a2a.tokens import Tokens

Name = Annotated[str, argument("NAME", "The client's name, which agents see as `task.user`.")]
TokensOption = Annotated[Path, option("--tokens FILE", "The file with the hashes of the tokens.")]


def add(name: Name, tokens: TokensOption, as_json: JsonOption = False) -> None:
    """Create a token for an A2A client, and print it.

    The file stores only the token's hash, so the token cannot be shown again.
    """
    print_result({"name": name, "token": _open(tokens).add(name)}, as_json, lambda result: say(result["token"]))


def list_(tokens: TokensOption, as_json: JsonOption = False) -> None:
    """List the names of the clients that have a token."""
    print_result({"names": _open(tokens).names()}, as_json, _show_names)


def revoke(name: Name, tokens: TokensOption, as_json: JsonOption = False) -> None:
    """Revoke a client's token. Servers that use this file close its streams, and its tasks keep running."""
    _open(tokens).revoke(name)
    print_result({"name": name}, as_json, lambda _: say(f"Revoked the token of {name}."))


def _open(path: Path) -> Tokens:
    from frontends.a2a.tokens import Tokens

    return Tokens(path)


def _show_names(result: Result) -> None:
    for name in result["names"]:
        say(name)
    if not result["names"]:
        warn("the file contains no token")
