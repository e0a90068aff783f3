"""Prints what `federation create --abandon` imported, what it could not import, and the next step."""

from __future__ import annotations

from pathlib import Path

from bootstrap.home.format import home_option
from frontends.cli.asking import Result
from frontends.cli.console import say, table
from wire.text import counted
from zenmesh.common.times import time_text

_MAX_ROWS = 20


def show_recovery(report: Result, home: Path) -> None:
    values, sets = counted(report["values"], "shared value"), counted(report["sets"], "set")
    say(f"Imported from {report['abandoned']}: {values}, {sets} and {counted(report['counters'], 'counter')}.")
    decisions, proposals = (
        counted(report["decisions"], "decision"),
        counted(report["open_proposals"], "open proposal"),
    )
    say(f"Not imported: {decisions}, {proposals}, published messages, tickets and backup nodes.")
    if report["policies"]:
        say(f"The policies for these swarms no longer apply, so propose them again: {', '.join(report['policies'])}")
    if members := report["members"]:
        say("Shared writes after the times below are lost. A member's own entries return only if that member joins.")
        table(
            ["member", "last write received", "own entries"],
            [
                [row["swarm"], time_text(at) if (at := row["last_write_ms"]) else "none", row["own_entries"]]
                for row in members[:_MAX_ROWS]
            ],
        )
        if len(members) > _MAX_ROWS:
            say(f"Use --json to list all {len(members)} members.")
    say("")
    say("Next, with this node running, bring the other members along:")
    say(f"- In a fleet, run `zenmesh federation secret FILE --replace --recovery{home_option(home)}` here, where")
    say("  FILE is the fleet's secret file. Then copy that file to every machine.")
    say("- Otherwise, run `zenmesh invite` for each member. They join with `zenmesh join --abandon -`.")
