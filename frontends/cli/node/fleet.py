"""The commands and options of a fleet: `federation secret`, and the `--secret-file` of `up` and `join`."""

from __future__ import annotations

import dataclasses
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from bootstrap.run_options import RunOptions
from frontends.cli.asking import Result, hand_over
from frontends.cli.console import say
from frontends.cli.options import JsonOption
from wire.errors import UsageError
from wire.ids import PeerId

if TYPE_CHECKING:
    from bootstrap.home.config import Config
    from bootstrap.home.home import Home

SecretOption = Annotated[
    Path | None,
    typer.Option("--secret-file", metavar="FILE", help="Prove this secret, from `zenmesh federation secret`."),
]
ExpectOption = Annotated[
    int | None,
    typer.Option("--expect", metavar="N", min=1, max=100, help="With a secret: N machines found together, and vote."),
]


def secret(
    file: Annotated[Path, typer.Argument(metavar="FILE", help="Where to write it; - prints it.")],
    replace: Annotated[bool, typer.Option("--replace", help="Overwrite the secret in that file.")] = False,
    as_json: JsonOption = False,
) -> None:
    """Make a secret by which machines found and join.

    Give its file to `zenmesh up --secret-file` on each of them. This command needs no home.
    """
    from bootstrap.home.secret_file import new_secret, write_secret

    made = new_secret()
    if str(file) == "-":
        hand_over({"file": None, "secret": made.text}, as_json, lambda _: say(made.text))
        return
    if not file.parent.is_dir():
        raise UsageError(f"there is no directory {file.parent}")
    if file.exists() and not file.is_file():
        raise UsageError(f"{file} is no ordinary file: name one, or give - to print the secret")
    if file.exists() and not replace:
        raise UsageError(f"{file} exists already, and was not changed. --replace overwrites it")
    write_secret(file, made)
    hand_over({"file": str(file), "secret": None}, as_json, _show_replaced if replace else _show_first)


def _show_first(result: Result) -> None:
    say(f"Wrote a secret to {result['file']}. Whoever has it can join. Copy it to your machines, and run on each:")
    say(f"  zenmesh up --secret-file {shlex.quote(result['file'])} --expect 3")
    say("--expect counts the machines that found the federation and vote. For a single server, it is 1.")


def _show_replaced(result: Result) -> None:
    say(f"Wrote a new secret to {result['file']}. Copy it over the old one on each machine; no node needs a restart.")
    say("The old secret admits machines until every voter has the new one. The members stay.")


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Line:
    """The fleet's options on the command line, under their names in config.toml. None keeps the configured value."""

    secret_file: str | None
    expect: int | None
    federation: str | None
    seed_hosts: tuple[str, ...] | None
    bootstrap: tuple[str, ...]

    def settings(self) -> dict[str, Any]:
        return {name: getattr(self, name) for name in ("secret_file", "expect", "federation", "seed_hosts")}

    def differs_from(self, config: Config) -> bool:
        return any(value not in (None, getattr(config, name)) for name, value in self.settings().items())

    def added_to(self, options: RunOptions) -> RunOptions:
        return dataclasses.replace(options, **self.settings())


def line_of(
    home: Path, secret_file: Path | None, expect: int | None, federation: str | None, bootstrap: Sequence[str]
) -> Line | None:
    """Check the options of `up` before it makes a home. Return None if neither they nor config.toml name a secret."""
    from bootstrap.home.config import check_field, seed_host
    from bootstrap.home.home import Home
    from bootstrap.home.secret_file import read_secret

    file = secret_file or Home(home).given_settings().get("secret_file")
    if not file:
        if expect is not None:
            raise UsageError("--expect needs --secret-file FILE. `zenmesh federation secret FILE` makes that file")
        return None
    if not Home(home).genesis_file.exists():  # a member starts without its secret, and says so
        read_secret(Path(str(file)).expanduser())
    peers = [text for text in bootstrap if "/p2p/" in text or text.startswith("/dnsaddr/")]
    try:
        hosts = [seed_host(text) for text in bootstrap if text not in peers]
    except ValueError as error:
        raise UsageError(f"--bootstrap {error}") from None
    return Line(
        secret_file=None if secret_file is None else str(secret_file.absolute()),  # its links may be replaced
        expect=expect,
        federation=None if federation is None else check_field("federation", federation),
        seed_hosts=check_field("seed_hosts", hosts) or None,
        bootstrap=check_field("bootstrap", peers),
    )


def ticket_from(home: Home, member: str, secret_file: Path) -> str:
    """Get a ticket from the member at this address, by proving the secret."""
    from bootstrap.client.visits import ticket_for_secret
    from bootstrap.home.secret_file import read_secret

    address, _, peer = member.rpartition("/p2p/")
    return ticket_for_secret(read_secret(secret_file), home.config().swarm, PeerId(peer), [address])
