"""`backup add`, `backup list` and `backup rm`: manage a queen's backups. Run these commands on the queen's node."""

from __future__ import annotations

import time
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from frontends.cli.asking import Result, node_of, print_result, warn
from frontends.cli.console import facts, say, table
from frontends.cli.maintenance.certificates import RootOption, own_row, reissue
from frontends.cli.options import CredentialsOption, HomeOption, JsonOption, NodeOption, between
from wire.text import counted

if TYPE_CHECKING:
    from zenmesh import Client

_NO_COPY = {
    "too_old": "no copy: the backup must upgrade zenmesh",  # only from a 0.11 node
    "expired": "no copy: the backup's registration has expired",
}
_STATES = {
    "unreachable": "unreachable",
    "copying": "copying finished tasks",
    "connecting": "cannot take over until it reaches the other voters",
}
_FIRST_COPY_S, _LOOK_S = 15, 0.2


def add(
    request: Annotated[
        Path,
        typer.Argument(
            metavar="REQUEST", resolve_path=True, help="The `backup.request` file from the backup's home."
        ),
    ],
    root_key: RootOption = None,
    rank: Annotated[
        int | None,
        typer.Option("--rank", min=0, metavar="N", help="The failover order; 0 takes over first. Default: last."),
    ] = None,
    expires: Annotated[
        str,
        typer.Option(
            "--expires", metavar="DURATION", help="How long the node stays registered as a backup, up to 365d."
        ),
    ] = "365d",
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """Add a backup for this swarm's queen. Waits up to 15 s for the backup to be ready to take over."""
    from bootstrap.identity.backup_request import read_request
    from bootstrap.identity.backups import named
    from mesh.runtime import clock

    asked = read_request(request)
    until_ms = clock.wall_ms() + int(between("--expires", expires, "1m", "365d") * 1000)
    row = reissue(home, root_key, lambda row, fed: named(row, fed, asked, rank, until_ms))
    node, end = node_of(home, None), time.monotonic() + _FIRST_COPY_S
    while _is_starting((copies := _copies(node)).get(asked.peer)) and time.monotonic() < end:
        time.sleep(_LOOK_S)
    _report(row, copies, as_json)
    if _has_no_copy(copies.get(asked.peer)) and not as_json:
        say(
            "\nThe backup has not received any work yet. Start it with `zenmesh up`, then check `zenmesh backup"
            " list`."
        )


def remove(
    peer: Annotated[
        str, typer.Argument(metavar="PEER_ID", help="The backup's peer ID, or a prefix or suffix of it.")
    ],
    root_key: RootOption = None,
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """Remove a backup. Waits until the members have confirmed it."""
    from bootstrap.identity.backups import without

    _report(reissue(home, root_key, lambda row, fed: without(row, peer)), {}, as_json)


def list_(home: NodeOption = None, as_json: JsonOption = False, credentials: CredentialsOption = None) -> None:
    """List the queen's backups and their replication lag."""
    row, _ = own_row(home, credentials)
    _report(row, _copies(node_of(home, credentials)), as_json)


def _copies(node: Client) -> Result:
    """Return each backup's replication lag, keyed by peer ID. The result is empty unless the node is the queen."""
    copies: Result = node.call("status").get("backups", {})
    return copies


def _is_starting(copy: Result | None) -> bool:
    return _has_no_copy(copy) or (copy is not None and copy["state"] == "connecting")


def _has_no_copy(copy: Result | None) -> bool:
    return copy is not None and copy["changes"] is None and copy["state"] not in _NO_COPY


def _report(row: Result, copies: Result, as_json: bool) -> None:
    rows = [{**one, "copy": copies[one["peer_id"]]} if one["peer_id"] in copies else one for one in row["backups"]]
    result = {"swarm": row["swarm"], "term": row["term"], "queen": row["peer_id"], "backups": rows}
    print_result(result, as_json, _show)
    for obstacle in dict.fromkeys(copy["obstacle"] for copy in copies.values() if "obstacle" in copy):
        warn(f"a backup could not take over now, because {obstacle}")


def _show(result: Result) -> None:
    facts({"swarm": result["swarm"], "queen": f"{result['queen']}, in term {result['term']}"})
    say("")
    if not result["backups"]:
        say("No backups. If this queen fails, the swarm will be offline until it returns.")
        return
    header = ["rank", "backup", "expires"]
    rows = [
        [one["rank"], one["peer_id"], time.strftime("%Y-%m-%d", time.gmtime(one["expires_ms"] / 1000))]
        for one in result["backups"]
    ]
    if all("copy" in one for one in result["backups"]):
        header.append("replication")
        rows = [[*row, copy_text(one["copy"])] for row, one in zip(rows, result["backups"], strict=True)]
    table(header, rows)


def copy_text(copy: Result) -> str:
    """Describe a backup's replication lag, such as "up to date" or "unreachable, 3 changes behind (12 s)"."""
    if copy["state"] in _NO_COPY:
        return _NO_COPY[copy["state"]]
    parts = [_STATES[copy["state"]]] if copy["state"] in _STATES else []
    if copy["changes"] is None:
        parts.append("nothing acknowledged since this node started")
    elif copy["changes"]:
        parts.append(f"{counted(copy['changes'], 'change')} behind ({copy['behind_s']:,.0f} s)")
    elif copy["state"] not in ("copying", "connecting"):
        parts.append("up to date")
    if copy["missing_directories"]:
        parts.append("some files are missing")
    return ", ".join(parts)
