"""`backup add`, `list`, `switch` and `rm`: manage a queen's backups. Run these commands on the queen's node."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Annotated

from frontends.cli.asking import Result, ask, node_of, print_result, warn
from frontends.cli.console import facts, say, table
from frontends.cli.maintenance.certificates import RootOption, own_row, reissue
from frontends.cli.options import CredentialsOption, HomeOption, JsonOption, NodeOption, argument, between, option
from wire.text import counted
from zenmesh.codes import Code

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
        Path, argument("REQUEST", "The `backup.request` file from the backup's home.", resolve_path=True)
    ],
    root_key: RootOption = None,
    rank: Annotated[
        int | None, option("--rank N", "The failover order; 0 takes over first. Default: last.", min=0)
    ] = None,
    expires: Annotated[
        str, option("--expires DURATION", "How long the node stays registered as a backup, up to 365d.")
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
    reissue(home, root_key, lambda row, fed: named(row, fed, asked, rank, until_ms))
    node, end = node_of(home, None), time.monotonic() + _FIRST_COPY_S
    while _is_starting(status := node.call("status"), asked.peer, home) and time.monotonic() < end:
        time.sleep(_LOOK_S)
    _report(own_row(home)[0], status, as_json)
    if _has_no_copy(status.get("backups", {}).get(asked.peer)) and not as_json:
        say("The backup has not received any work yet. Start it with `zenmesh up`, then check `zenmesh backup list`.")


def switch(
    peer: Annotated[
        str | None, argument("[PEER_ID]", "The backup's peer ID, or a prefix or suffix of it, if there are several.")
    ] = None,
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """Make a backup the queen. Nothing is lost, and this node becomes a backup."""
    from bootstrap.identity.backups import find_backup

    successor = find_backup(own_row(home)[0], peer or "")
    print_result(ask(home, "backup/switch", {"peer_id": successor.peer}), as_json, _show_switch)


def _show_switch(result: Result) -> None:
    say(f"{result['queen']} is the queen of {result['swarm']} in term {result['term']}. This node is now its backup.")
    say("The new queen accepts requests in a few seconds.")


def remove(
    peer: Annotated[str, argument("PEER_ID", "The backup's peer ID, or a prefix or suffix of it.")],
    root_key: RootOption = None,
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """Remove a backup. Waits until the members have confirmed it."""
    from bootstrap.identity.backups import without

    _report(reissue(home, root_key, lambda row, fed: without(row, peer)), {}, as_json)


def list_(home: NodeOption = None, as_json: JsonOption = False, credentials: CredentialsOption = None) -> None:
    """List the queen's backups, their eligibility and lag."""
    row, _ = own_row(home, credentials)
    _report(row, node_of(home, credentials).call("status"), as_json)


def _is_starting(status: Result, peer: str, home: str | None) -> bool:
    """Return True if the backup is not eligible yet, but should become so without an operator."""
    from consensus.governance.state import ELIGIBLE_BACKUPS

    copy = status.get("backups", {}).get(peer)
    if copy is None or _has_no_copy(copy) or copy["state"] == "connecting":
        return copy is not None
    if status["consensus"]["protocol_version"] < ELIGIBLE_BACKUPS:
        return Code.OLD_RULES not in status["warning_codes"] and own_row(home)[0]["weight"] > 0
    is_eligible = any(one["peer_id"] == peer and one["eligible"] for one in own_row(home)[0]["backups"])
    return not is_eligible and "obstacle" not in copy


def _has_no_copy(copy: Result | None) -> bool:
    return copy is not None and copy["changes"] is None and copy["state"] not in _NO_COPY


def _report(row: Result, status: Result, as_json: bool) -> None:
    copies = status.get("backups", {})  # empty unless the node is the queen
    rows = [{**one, "copy": copies[one["peer_id"]]} if one["peer_id"] in copies else one for one in row["backups"]]
    result = {"swarm": row["swarm"], "term": row["term"], "queen": row["peer_id"], "backups": rows}
    print_result(result, as_json, _show)
    for obstacle in dict.fromkeys(copy["obstacle"] for copy in copies.values() if "obstacle" in copy):
        warn(f"a backup could not take over now, because {obstacle}")
    for code, text in zip(status.get("warning_codes", ()), status.get("warnings", ()), strict=True):
        if code == Code.OLD_RULES or (code == Code.BACKUP_NOT_READY and not copies):
            warn(text)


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
    if all("eligible" in one for one in result["backups"]):  # a 0.11 node does not report it
        header.append("eligible")
        rows = [[*row, "yes" if one["eligible"] else "no"] for row, one in zip(rows, result["backups"], strict=True)]
    if all("copy" in one for one in result["backups"]):
        header.append("replication")
        rows = [[*row, copy_text(one["copy"])] for row, one in zip(rows, result["backups"], strict=True)]
    table(header, rows)
    if not any(one.get("eligible", True) for one in result["backups"]):
        say("")
        say("No backup is eligible. Without its queen, the swarm waits until an operator forces a takeover.")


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
