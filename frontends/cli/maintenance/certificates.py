"""`zenmesh renew`, and shared code that signs a new certificate for this swarm with the root key."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from frontends.cli.asking import Result, ask, home_of, node_of, print_result
from frontends.cli.console import say
from frontends.cli.options import HomeOption, JsonOption, between, option
from wire.errors import UsageError

if TYPE_CHECKING:
    from consensus.certificates import Backup

RootOption = Annotated[
    Path | None,
    option("--root-key FILE", "Read the root key from this file, if it is not in the home.", resolve_path=True),
]


def renew(
    root_key: RootOption = None,
    expires: Annotated[str, option("--expires DURATION", "How long the certificate is valid, up to 365d.")] = "365d",
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """Renew this swarm's certificate. This also works after it has expired. Backups are kept."""
    from bootstrap.identity.backups import backups_of
    from mesh.runtime import clock

    until_ms = clock.wall_ms() + int(between("--expires", expires, "1m", "365d") * 1000)
    row = reissue(home, root_key, lambda row, _: backups_of(row), until_ms)
    result = {name: row[name] for name in ("swarm", "term", "state", "expires_ms", "height", "backups")}
    print_result(result, as_json, lambda result: _show(result, until_ms))


def reissue(
    home: str | None,
    root_file: Path | None,
    backups: Callable[[Result, str], list[Backup]],
    until_ms: int | None = None,
) -> Result:
    """Sign and submit a new certificate for this swarm, and return the swarm's updated member record.

    The `backups` callback returns the backup nodes to list in the certificate. The certificate expires at `until_ms`,
    which defaults to one year from now. If necessary, this time is extended so that the new certificate expires after
    the current one.
    """
    from bootstrap.identity.backups import certified, root_key
    from mesh.runtime import clock

    opened = home_of(home)
    row, federation = own_row(str(opened.path))
    named = backups(row, federation)
    root = root_key(opened, root_file)
    certificate = certified(row, federation, root, named, clock.wall_ms(), until_ms)
    ordered = ask(home, "renew", {"certificate": certificate.hex()})
    return {**row, **ordered}


def own_row(home: str | None, credentials: str | None = None) -> tuple[Result, str]:
    """Return this swarm's row from the `members` operation, and the federation ID."""
    node = node_of(home, credentials)
    status, federation = node.call("status"), node.call("members")
    for row in federation["members"]:
        if row["swarm_id"] == status["swarm_id"]:
            return row, str(federation["federation_id"])
    raise UsageError(f"{status['swarm']} is not a member of the federation yet: see `zenmesh status`")


def _show(result: Result, until_ms: int) -> None:
    until = time.strftime("%Y-%m-%d", time.gmtime(result["expires_ms"] / 1000))
    say(f"The certificate of {result['swarm']} (term {result['term']}) is valid until {until}.")
    if result["expires_ms"] > until_ms:
        say(
            "This is later than the expiry requested with --expires, because a new certificate cannot expire before"
            " the certificate that it replaces."
        )
