"""Commands about the node: `run` is it, `status` and `peers` show it."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Annotated, Any

import typer

from bootstrap.cli.asking import Result, ask, hand_over, home_of
from bootstrap.cli.health_text import duration_text, health_text, quorum_facts
from bootstrap.cli.options import HomeOption, JsonOption
from bootstrap.run_options import LogFormat, RunOptions

_ANSWERS_S = 3
_SILENT = {
    "asking": "no answer yet",
    "unreachable": "unreachable",
    "unsupported": "old version",
    "refused": "refused",
}


def run(
    listen: Annotated[
        list[str] | None, typer.Option("--listen", metavar="MULTIADDR", help="Listen there; may be repeated.")
    ] = None,
    bootstrap: Annotated[
        list[str] | None, typer.Option("--bootstrap", metavar="MULTIADDR", help="Dial this member; may be repeated.")
    ] = None,
    mdns: Annotated[bool | None, typer.Option("--mdns/--no-mdns", help="Find others on this LAN.")] = None,
    metrics: Annotated[
        str | None, typer.Option("--metrics", metavar="HOST:PORT", help="Serve Prometheus metrics there too.")
    ] = None,
    log_format: Annotated[
        LogFormat | None, typer.Option("--log-format", help="How log lines look, on standard error.")
    ] = None,
    trace: Annotated[
        Path | None, typer.Option("--trace", metavar="FILE", help="Append every trace record to this file.")
    ] = None,
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """Run the node in the foreground. SIGTERM or Ctrl-C ends it."""
    from bootstrap.cli.node_process import Order, become_node

    options = RunOptions(
        listen=tuple(listen or ()),
        bootstrap=tuple(bootstrap or ()),
        mdns=mdns,
        metrics=metrics,
        log_format=log_format or LogFormat.TEXT,
        trace=trace,
    )
    become_node(Order(home=str(home_of(home).path), options=options, log_format=log_format, as_json=as_json))


def status(
    everyone: Annotated[
        bool, typer.Option("--all", help="Ask all members for their load, agents, tasks and tokens.")
    ] = False,
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show the state of this node. With --all, that of the whole federation."""
    result = ask(home, "status")
    if everyone:
        result["federation"] = ask(home, "federation/status", {"wait_s": _ANSWERS_S})
    hand_over(result, as_json, show_federation if everyone else show_status)


def peers(home: HomeOption = None, as_json: JsonOption = False) -> None:
    """Show connections to other nodes, and why some fail."""
    hand_over(ask(home, "peers"), as_json, lambda result: show_peers(result["peers"]))


def show_status(status: Result) -> None:
    """The node for people."""
    from bootstrap.cli.console import facts, say, table

    facts(_facts_of(status))
    if status["members"]:
        say("")
        table(
            ["swarm", "state", "weight", "term", "records", "linked", "health", "project"],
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
    for request in status["pending_joins"]:
        say(f"{request['swarm']} asks to be admitted: `zenmesh federation admit {request['swarm']}`")
    for member in status.get("without_vote", ()):  # an older node says nothing of it
        say(without_vote_text(member, own=member["swarm"] == status["swarm"]))
    for warning in [*status["warnings"], *(f"mDNS: {problem}" for problem in status["mdns_problems"])]:
        say(f"warning: {warning}")


def show_federation(status: Result) -> None:
    """One line for each member, and the totals."""
    from bootstrap.cli.console import say, table

    members, totals = status["federation"]["members"], status["federation"]["totals"]
    columns = ["swarm", "state", "busy", "free", "queued", "running", "done", "failed", "tokens used", "lent", "age"]
    table(columns, [(cells + [None] * len(columns))[: len(columns)] for cells in map(_report_cells, members)])
    tasks = ", ".join(f"{totals[f'tasks_{state}']} {state}" for state in ("queued", "running", "done", "failed"))
    say("")
    say(f"{totals['agents_busy']} of {totals['agents']} agents busy; tasks: {tasks}; {totals['tokens']:,} tokens")
    if any(row["answer"] == "refused" for row in members):
        say("The federation's policy does not let this swarm read the status of others: see `zenmesh decisions`.")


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


def without_vote_text(member: dict[str, str], *, own: bool) -> str:
    """That a member has no vote, why, and how it gets one."""
    name = member["swarm"]
    where = "on the nodes of those that vote gives it one" if own else "is this queen's yes to giving it one"
    return f"{name} takes part without a vote: {member['reason']}. `zenmesh federation admit {name}` {where}"


def _facts_of(status: Result) -> dict[str, object]:
    quorum, federation = status["quorum"], status["federation_id"]
    shown = {} if quorum is None else quorum_facts(quorum, status["consensus"]["governed_by"])
    if status["read_only"]:
        shown.pop("it can", None)  # the others can
    term = f" in term {status['term']}" if status["term"] else ""  # who was never queen has none
    name = f"{status['federation_name']} " if status["federation_name"] else ""
    return {
        "swarm": f"{status['swarm']} (project {status['project']}), {status['role']}{term}",
        "node": status["peer_id"],
        "addresses": status["addresses"],
        "lifecycle": f"{status['lifecycle']}: {status['lifecycle_reason']}",
        "federation": None if federation is None else f"{name}{federation}",
        "chain": f"height {status['height']}, epoch {status['epoch']}",
        **shown,
        "governed": _government(status),
        "read-only": status["read_only"] and status["read_only"].removeprefix("read-only: "),
        "work": _work(status.get("work")),
        "sandbox": ", ".join(f"{pool['type']}: {pool['isolation']}" for pool in status.get("pools", ())) or None,
        "state root": status["state_root"],
        "running": f"{duration_text(status['uptime_s'])}, {status['rss_bytes'] / 2**20:.0f} MiB of memory",
    }


def _work(work: dict[str, Any] | None) -> str | None:
    """What the agents do, and how the tasks are; None where there are neither."""
    if work is None:
        return None
    tasks = [
        f"{work[f'tasks_{state}']} {state}" for state in ("queued", "running", "failed") if work[f"tasks_{state}"]
    ]
    agents = [f"{work['agents_busy']} of {work['agents']} agents busy"] if work["agents"] else []
    drained = ["draining: no new work"] if work["draining"] else []
    parts = [*agents, *([f"tasks: {', '.join(tasks)}"] if tasks else []), *drained]
    return "; ".join(parts) or None


def _government(status: Result) -> str | None:
    """Who decides; and how the queens are doing, where they do."""
    consensus = status.get("consensus")
    if consensus is None:
        return None
    if consensus["governed_by"] == "creator":
        handover = consensus["handover"]
        return f"by its creator alone; {handover['reason']}: {handover['remedy']}"
    voter = "this queen" if status["role"] == "queen" else "this node"
    voting = f"{voter} {'votes' if consensus['voting'] else 'does not vote'}"
    count = consensus["open_proposals"]
    found = f"{count} open: `zenmesh proposals`" if count else "nothing is open"
    return f"by its queens, led by {consensus['leader']} in view {consensus['view']}; {voting}; {found}"


def show_peers(rows: list[dict[str, Any]]) -> None:
    """Links and dials for people."""
    from bootstrap.cli.console import on_terminal, say, table

    if not rows:
        say("nobody: no link, and no address of anyone")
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
                f"through {row['carried_by']}" if row.get("carried_by") else row["address"],
                row["error"],
            ]
            for row in rows
        ],
    )


def _yes(value: object) -> str:
    return "yes" if value else "no"
