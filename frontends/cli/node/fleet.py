"""Fleet setup with a shared secret: `federation secret`, and the `--secret-file` option of `up` and `join`."""

from __future__ import annotations

import dataclasses
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

from bootstrap.run_options import RunOptions
from frontends.cli.asking import Result, home_of, print_result
from frontends.cli.console import say
from frontends.cli.options import HomeOption, JsonOption, argument, option
from wire.errors import UsageError
from wire.ids import PeerId

if TYPE_CHECKING:
    from bootstrap.home.home import Home

SecretOption = Annotated[
    Path | None,
    option(
        "--secret-file FILE", "Authenticate with the shared secret in this file, from `zenmesh federation secret`."
    ),
]
ExpectOption = Annotated[
    int | None,
    option(
        "--expect N",
        "With --secret-file, the number of machines that create the federation together and become its voters.",
        min=1,
        max=100,
    ),
]
SharedKeysOption = Annotated[
    bool | None,
    option("--shared/--no-shared", "In a fleet, whether tasks with a key or a session are shared by default."),
]
AutopilotOption = Annotated[
    bool | None,
    option(
        "--autopilot/--no-autopilot",
        "Automatically replace unreachable voters and remove unreachable workers. Requires --secret-file.",
    ),
]


def secret(
    file: Annotated[Path, argument("FILE", "The file to write. Use - to print the secret instead.")],
    replace: Annotated[bool, option("--replace", "Overwrite an existing secret file.")] = False,
    as_json: JsonOption = False,
    recovery: Annotated[
        bool,
        option(
            "--recovery",
            "Generate a secret that moves machines to this home's federation if their own has no quorum.",
        ),
    ] = False,
    home: HomeOption = None,
) -> None:
    """Generate a shared secret for setting up a fleet.

    Pass the file to `zenmesh up --secret-file` on each machine to create or join the federation. Only --recovery
    requires a home.
    """
    from bootstrap.home.secret_file import new_secret, write_secret

    made = new_secret().for_recovery(_federation_of(home_of(home))) if recovery else new_secret()
    if str(file) == "-":
        print_result({"file": None, "secret": made.text}, as_json, lambda _: say(made.text))
        return
    if not file.parent.is_dir():
        raise UsageError(f"directory not found: {file.parent}")
    if file.exists() and not file.is_file():
        raise UsageError(f"{file} is not a regular file: specify a file, or - to print the secret")
    if file.exists() and not replace:
        raise UsageError(f"{file} already exists: use --replace to overwrite it")
    write_secret(file, made)
    show = _show_recovery if recovery else _show_replaced if replace else _show_first
    print_result({"file": str(file), "secret": None}, as_json, show)


def _federation_of(home: Home) -> bytes:
    """Return the ID of the federation that a recovery secret should identify.

    Only the machine that created it is accepted, because any other might still belong to the abandoned federation.
    """
    from bootstrap.identity.founding import genesis_of
    from bootstrap.identity.recovery_report import read_report

    genesis = genesis_of(home)
    if genesis is None or read_report(home, genesis) is None:
        raise UsageError(
            "this home has not created a recovered federation: use --recovery on the machine where you ran `zenmesh"
            " federation create --abandon`"
        )
    return genesis.federation_id


def _show_recovery(result: Result) -> None:
    say(f"Wrote a recovery secret to {result['file']}. Copy it over the old secret on each machine.")
    say("No restart is needed. Each machine then moves to this federation, unless its own still has a quorum.")
    say("A machine does not move automatically if it has newer shared tasks, or if its root key is not in its home,")
    say("as is usual after a restore. On that machine, `zenmesh status` prints the command to run.")


def _show_first(result: Result) -> None:
    say(
        f"Wrote a secret to {result['file']}. Anyone who has it can join. Copy it to your machines, and run this on"
        " each:"
    )
    say(f"  zenmesh up --secret-file {shlex.quote(result['file'])} --expect 3 --autopilot")
    say("--expect is the number of machines that create the federation and vote. For a single server, use 1.")


def _show_replaced(result: Result) -> None:
    say(f"Wrote a new secret to {result['file']}. Copy it over the old one on each machine. No restart is needed.")
    say("The old secret is accepted until every voter has the new one. Existing members are not affected.")


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Line:
    """The fleet options from the command line, named as in config.toml. None means that the option was not given."""

    secret_file: str | None
    expect: int | None
    federation: str | None
    seed_hosts: tuple[str, ...] | None
    bootstrap: tuple[str, ...]
    autopilot: bool | None = None

    def settings(self) -> dict[str, Any]:
        names = "secret_file", "expect", "federation", "seed_hosts", "autopilot"
        return {name: getattr(self, name) for name in names}

    def added_to(self, options: RunOptions) -> RunOptions:
        return dataclasses.replace(options, **self.settings())


def parse_fleet_options(
    home: Path,
    secret_file: Path | None,
    expect: int | None,
    federation: str | None,
    bootstrap: Sequence[str],
    autopilot: bool | None = None,
) -> Line | None:
    """Validate the fleet options of `up` before it creates a home. Return None if no secret is configured."""
    from bootstrap.home.config import check_field, seed_host
    from bootstrap.home.home import Home
    from bootstrap.home.secret_file import read_secret

    file = secret_file or Home(home).given_settings().get("secret_file")
    if not file:
        if expect is not None or autopilot:
            option = "--autopilot" if expect is None else "--expect"
            raise UsageError(
                f"{option} requires --secret-file FILE. Create the file with `zenmesh federation secret FILE`"
            )
        return None
    if not Home(home).genesis_file.exists():  # an existing member can start without its secret, with a warning
        read_secret(Path(str(file)).expanduser())
    peers = [text for text in bootstrap if "/p2p/" in text or text.startswith("/dnsaddr/")]
    try:
        hosts = [seed_host(text) for text in bootstrap if text not in peers]
    except ValueError as error:
        raise UsageError(f"--bootstrap {error}") from None
    return Line(
        # Do not resolve symlinks, which may be replaced later.
        secret_file=None if secret_file is None else str(secret_file.absolute()),
        expect=expect,
        autopilot=autopilot,
        federation=None if federation is None else check_field("federation", federation),
        seed_hosts=check_field("seed_hosts", hosts) or None,
        bootstrap=check_field("bootstrap", peers),
    )


def ticket_from(home: Home, member: str, secret_file: Path) -> str:
    """Obtain a ticket from the member at this address by proving knowledge of the secret."""
    from bootstrap.client.visits import ticket_for_secret
    from bootstrap.home.secret_file import read_secret

    address, _, peer = member.rpartition("/p2p/")
    return ticket_for_secret(read_secret(secret_file), home.config().swarm, PeerId(peer), [address])
