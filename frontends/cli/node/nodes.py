"""Commands that start and inspect the node: `run`, `status` and `peers`."""

from __future__ import annotations

import time
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

from bootstrap.home.format import home_option
from bootstrap.run_options import LogFormat, RunOptions
from bootstrap.system import git_variables
from frontends.cli.asking import Result, home_of, node_of, print_result, warn
from frontends.cli.console import facts, on_terminal, say, table
from frontends.cli.node.fleet import SharedKeysOption
from frontends.cli.node.health_text import health_text, quorum_facts
from frontends.cli.node.status_text import Activity, activity_of, attention, summary, waiting_for_user
from frontends.cli.options import (
    CredentialsOption,
    HomeOption,
    JsonOption,
    ListenOption,
    MapPortOption,
    MdnsOption,
    MetricsOption,
    NodeOption,
    option,
)
from frontends.coding.cli.waiting import open_requests_at, request_lines, waiting_at
from frontends.text.times import duration_text
from wire.errors import ZenmeshError

if TYPE_CHECKING:
    from bootstrap.home.home import Home

_ANSWERS_S = 3
_SILENT = {
    "asking": "no response yet",
    "unreachable": "unreachable",
    "refused": "refused",
}


def run(
    listen: ListenOption = None,
    bootstrap: Annotated[
        list[str] | None, option("--bootstrap MULTIADDR", "Connect to this member. Repeatable.")
    ] = None,
    mdns: MdnsOption = None,
    metrics: MetricsOption = None,
    log_format: Annotated[
        LogFormat | None, option("--log-format", "The format of the log on standard error.")
    ] = None,
    trace: Annotated[Path | None, option("--trace FILE", "Append every trace record to this file.")] = None,
    home: HomeOption = None,
    as_json: JsonOption = False,
    map_port: MapPortOption = None,
    shared: SharedKeysOption = None,
) -> None:
    """Run the node in the foreground. Stop it with Ctrl-C or SIGTERM."""
    options = RunOptions(
        listen=tuple(listen or ()),
        bootstrap=tuple(bootstrap or ()),
        mdns=mdns,
        metrics=metrics,
        log_format=log_format or LogFormat.TEXT,
        trace=trace,
        map_port=map_port,
        shared=shared,
    )
    run_node(home, options, log_format, as_json)


def run_node(home: str | None, options: RunOptions, log_format: LogFormat | None, as_json: bool) -> None:
    """Replace this process with the home's node."""
    from frontends.cli.node_process import Order, become_node

    found = home_of(home)
    git_variables.save(path := found.path, from_shell=False)
    if options.bootstrap and not found.genesis_file.exists():
        _join_by_address(found, list(options.bootstrap))
    become_node(Order(home=str(path), options=options, log_format=log_format, as_json=as_json))


def _join_by_address(home: Home, addresses: list[str]) -> None:
    """Save a join request, which the node will send to one of `addresses` once it has started.

    As with `join --peer`, no ticket is obtained by pairing, because pairing would delay the node's startup. If a
    ticket is required, a script can provide one after the node has started.
    """
    from bootstrap.home.config import override
    from bootstrap.identity.founding import save_pending_join
    from mesh.protocol.commands import Join

    checked = override(home.config(), bootstrap=tuple(addresses)).bootstrap
    if (saved := home.pending_join()) is not None and ("implied" not in saved or saved.get("peer") in checked):
        return
    for member in (one for one in checked if not one.startswith("/dnsaddr/")):
        try:
            save_pending_join(home, Join(peer=member), int(time.time() * 1000), implied=True)
        except ZenmeshError as error:  # a list shared by all machines includes this node's own address
            warn(f"not sending a join request to {member}: {error}")
            continue
        command = f"zenmesh join {member}{home_option(home.path)}"
        warn(f"this node is requesting to join. If a ticket is required, run this in another terminal: {command}")
        return


def status(
    everyone: Annotated[
        bool, option("--all", "Query all members for their load, agents, tasks and token usage.")
    ] = False,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
    verbose: Annotated[
        bool, option("--verbose -v", "Also show addresses, the chain, the quorum and the state root.")
    ] = False,
) -> None:
    """Show pending actions, members, agents and tasks."""
    node = node_of(home, credentials)
    result = node.call("status")
    if everyone:
        result["federation"] = node.call("federation/status", {"wait_s": _ANSWERS_S})
        print_result(result, as_json, show_federation)
    else:
        result["waiting_for_you"] = waiting_at(node)
        result["requests"] = open_requests_at(node)
        print_result(result, as_json, lambda result: show_status(result, activity_of(node), verbose))


def peers(home: NodeOption = None, as_json: JsonOption = False, credentials: CredentialsOption = None) -> None:
    """List peer connections and their errors."""
    print_result(node_of(home, credentials).call("peers"), as_json, lambda result: show_peers(result["peers"]))


def show_status(status: Result, activity: Activity | None = None, verbose: bool = False) -> None:
    activity = activity or Activity()
    if waiting := waiting_for_user(status, activity):
        say("Waiting for you:")
        for line in waiting:
            say(f"- {line}")
        say("")
    if requests := status.get("requests"):
        say("Change requests:")
        for line in request_lines(requests):
            say(f"- {line}")
        say("")
    facts(summary(status, activity) | (_details(status) if verbose else {}))
    if verbose:
        _show_members(status)
    if lines := attention(status, activity):
        say("")
        say("Needs attention:")
        for line in lines:
            say(f"- {line}")


def _show_members(status: Result) -> None:
    if status["members"]:
        say("")
        table(
            ["swarm", "state", "weight", "term", "records", "connected", "health", "project"],
            [
                [
                    row["swarm"],
                    row["state"],
                    row["weight"],
                    row["term"],
                    row["seq"],
                    _yes(row["connected"]),
                    health_text(row["health"], time.time() * 1000),
                    row["project"],
                ]
                for row in sorted(status["members"], key=lambda row: str(row["swarm"]))
            ],
        )


def show_federation(status: Result) -> None:
    members, totals = status["federation"]["members"], status["federation"]["totals"]
    columns = ["swarm", "state", "busy", "free", "queued", "running", "done", "failed", "tokens used", "lent", "age"]
    table(columns, [(cells + [None] * len(columns))[: len(columns)] for cells in map(_report_cells, members)])
    tasks = ", ".join(f"{totals[f'tasks_{state}']} {state}" for state in ("queued", "running", "done", "failed"))
    say("")
    say(f"{totals['agents_busy']} of {totals['agents']} agents busy; tasks: {tasks}; {totals['tokens']:,} tokens")
    if status.get("shared_tasks", {}).get("leader"):
        say("These counts exclude shared tasks: run `zenmesh task list --shared` to see those.")
    if any(row["answer"] == "refused" for row in members):
        say(
            "The federation's policy does not allow this swarm to read other members' status: see `zenmesh"
            " decisions`."
        )


def _report_cells(row: dict[str, Any]) -> list[object]:
    parts = status, offered, metrics = row["status"], row["availability"], row["metrics"]
    if None in parts:
        return [row["swarm"], _SILENT.get(row["answer"])]
    return [
        row["swarm"],
        status["lifecycle"] + (", draining" if status["draining"] else ""),
        f"{status['agents_busy']}/{status['agents']}",
        ", ".join(f"{pool['free']} {pool['type']}" for pool in offered["pools"]) or None,
        status["tasks_queued"],
        status["tasks_running"],
        metrics["tasks_done"],
        metrics["tasks_failed"],
        f"{metrics['tokens_borrowed']:,}",
        f"{metrics['tokens_lent']:,}",
        duration_text(round(max(part["age_s"] for part in parts))),
    ]


def _details(status: Result) -> dict[str, object]:
    quorum = status["quorum"]
    term = f" in term {status['term']}" if status["term"] else ""  # a node that has never been queen has no term
    return {
        "role": f"{status['role']}{term}",
        "peer ID": status["peer_id"],
        "addresses": status["addresses"],
        "lifecycle": f"{status['lifecycle']}: {status['lifecycle_reason']}",
        "federation": status["federation_id"],
        "chain": f"height {status['height']}, epoch {status['epoch']}",
        **({} if quorum is None else quorum_facts(quorum, status["consensus"]["governed_by"])),
        "governed": _government(status),
        "state root": status["state_root"],
        "memory": f"{status['rss_bytes'] / 2**20:.0f} MiB",
    }


def _government(status: Result) -> str | None:
    """Describe who governs the federation: its creator alone, or its queens.

    If the queens govern, the text also includes the consensus leader and the number of open proposals.
    """
    consensus = status.get("consensus")
    if consensus is None:
        return None
    if consensus["governed_by"] == "creator":
        handover = consensus["handover"]
        return f"by its creator alone; {handover['reason']}: {handover['remedy']}"
    voter = "this queen" if status["role"] == "queen" else "this node"
    voting = f"{voter} {'votes' if consensus['voting'] else 'does not vote'}"
    count = consensus["open_proposals"]
    found = f"{count} open proposal(s): see `zenmesh proposals`" if count else "no open proposals"
    return f"by its queens, led by {consensus['leader']} in view {consensus['view']}; {voting}; {found}"


def show_peers(rows: list[dict[str, Any]]) -> None:
    if not rows:
        say("no peers: this node has no connections and no known addresses")
        return
    table(
        ["swarm", "state", "rtt", "clock", "score", "peer", "address", "last error"],
        [
            [
                row["swarm"],
                row["state"],
                None if row["rtt_ms"] is None else f"{row['rtt_ms']:.1f} ms",
                None if row["clock_offset_ms"] is None else f"{row['clock_offset_ms']:+d} ms",
                row["score"],
                f"…{row['peer_id'][-8:]}" if on_terminal() else row["peer_id"],
                f"via {row['carried_by']}" if row.get("carried_by") else row["address"],
                row["error"],
            ]
            for row in rows
        ],
    )


def _yes(value: object) -> str:
    return "yes" if value else "no"
