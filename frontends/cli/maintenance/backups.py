"""Commands for a queen's backups: `backup add`, `backup list`, `backup rm`, on the node of the queen."""

from __future__ import annotations

import time
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from frontends.cli.asking import Result, hand_over, node_of
from frontends.cli.console import facts, say, table
from frontends.cli.maintenance.certificates import RootOption, own_row, reissue
from frontends.cli.options import CredentialsOption, HomeOption, JsonOption, NodeOption, between
from mesh.protocol.features import Feature, needed_for
from wire.text import counted

if TYPE_CHECKING:
    from zenmesh import Client

_NO_COPY = {"too_old": f"no copy: it needs {needed_for(Feature.TAKEOVERS)}", "expired": "no copy: it has expired"}
_STATES = {"unreachable": "unreachable", "copying": "copying ended tasks"}
_FIRST_COPY_S, _LOOK_S = 15, 0.2


def add(
    request: Annotated[
        Path, typer.Argument(metavar="REQUEST", resolve_path=True, help="The file `backup.request` of its home.")
    ],
    root_key: RootOption = None,
    rank: Annotated[
        int | None, typer.Option("--rank", min=0, metavar="N", help="0 takes over first. A new one comes last.")
    ] = None,
    expires: Annotated[
        str, typer.Option("--expires", metavar="DURATION", help="How long it stays a backup, 365d at most.")
    ] = "365d",
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """Name a backup of this swarm's queen. Waits up to 15 s for it to get a copy of her work."""
    from bootstrap.identity.backup_request import read_request
    from bootstrap.identity.backups import named
    from mesh.runtime import clock

    asked = read_request(request)
    until_ms = clock.wall_ms() + int(between("--expires", expires, "1m", "365d") * 1000)
    row = reissue(home, root_key, lambda row, fed: named(row, fed, asked, rank, until_ms))
    node, end = node_of(home, None), time.monotonic() + _FIRST_COPY_S
    while _awaits_copy((copies := _copies(node)).get(asked.peer)) and time.monotonic() < end:
        time.sleep(_LOOK_S)
    _report(row, copies, as_json)
    if _awaits_copy(copies.get(asked.peer)) and not as_json:
        say("\nThe backup has none of the work yet. Start it with `zenmesh up`, and see `zenmesh backup list`.")


def remove(
    peer: Annotated[str, typer.Argument(metavar="PEER_ID", help="Its peer id, or a prefix or suffix of it.")],
    root_key: RootOption = None,
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """Remove a backup. Returns when the members have confirmed it."""
    from bootstrap.identity.backups import without

    _report(reissue(home, root_key, lambda row, fed: without(row, peer)), {}, as_json)


def list_(home: NodeOption = None, as_json: JsonOption = False, credentials: CredentialsOption = None) -> None:
    """Show who takes over from the queen, and how far behind each is."""
    row, _ = own_row(home, credentials)
    _report(row, _copies(node_of(home, credentials)), as_json)


def _copies(node: Client) -> Result:
    """Return how far behind each backup is, by peer id. Only the queen knows."""
    copies: Result = node.call("status").get("backups", {})
    return copies


def _awaits_copy(copy: Result | None) -> bool:
    return copy is not None and copy["changes"] is None and copy["state"] not in _NO_COPY


def _report(row: Result, copies: Result, as_json: bool) -> None:
    rows = [{**one, "copy": copies[one["peer_id"]]} if one["peer_id"] in copies else one for one in row["backups"]]
    result = {"swarm": row["swarm"], "term": row["term"], "queen": row["peer_id"], "backups": rows}
    hand_over(result, as_json, _show)


def _show(result: Result) -> None:
    facts({"swarm": result["swarm"], "queen": f"{result['queen']}, in term {result['term']}"})
    say("")
    if not result["backups"]:
        say("No backup: if this queen fails, the swarm is offline until the queen returns.")
        return
    header = ["rank", "backup", "until"]
    rows = [
        [one["rank"], one["peer_id"], time.strftime("%Y-%m-%d", time.gmtime(one["expires_ms"] / 1000))]
        for one in result["backups"]
    ]
    if all("copy" in one for one in result["backups"]):
        header.append("work")
        rows = [[*row, copy_text(one["copy"])] for row, one in zip(rows, result["backups"], strict=True)]
    table(header, rows)


def copy_text(copy: Result) -> str:
    """Say how far a backup is behind its queen, such as "up to date" or "unreachable, 3 changes behind (12 s)"."""
    if copy["state"] in _NO_COPY:
        return _NO_COPY[copy["state"]]
    parts = [_STATES[copy["state"]]] if copy["state"] in _STATES else []
    if copy["changes"] is None:
        parts.append("nothing confirmed since this node's start")
    elif copy["changes"]:
        parts.append(f"{counted(copy['changes'], 'change')} behind ({copy['behind_s']:,.0f} s)")
    elif copy["state"] != "copying":
        parts.append("up to date")
    if copy["missing_directories"]:
        parts.append("some files are missing")
    return ", ".join(parts)
