"""Prints what the recovery commands keep and lose, and the next step."""

from __future__ import annotations

from pathlib import Path

from bootstrap.home.format import home_option
from frontends.cli.asking import Result
from frontends.cli.console import say, table
from wire.text import counted
from zenmesh.common.times import time_text

_MAX_ROWS = 20


def shared_tasks_text(tasks: Result) -> str:
    """Describe a home's shared tasks, for example "2 open and 5 finished shared tasks. The newest record is …"."""
    newest = f" The newest record is from {time_text(at)}." if (at := tasks["newest_ms"]) else ""
    if tasks["finished"] is None:
        return f"{counted(tasks['open'], 'open shared task')}. The finished ones are missing or damaged.{newest}"
    return f"{tasks['open']:,} open and {tasks['finished']:,} finished shared tasks.{newest}"


def show_restored_tasks(tasks: Result | None) -> None:
    if tasks:
        say(f"This home has {shared_tasks_text(tasks)}")
        say("If the other voters are intact, their newer copy replaces this one. Otherwise, later tasks, keys and")
        say("once-only records are lost, and the open tasks fail with `restored` until you retry them.")


def _show_imported_tasks(tasks: Result | None) -> None:
    if not tasks:
        say("No shared tasks were imported, because none were found on this node or on a voter that it could ask.")
        return
    say(f"Imported {shared_tasks_text(tasks)}")
    unread = f" Not compared: {', '.join(tasks['missing'])}." if tasks["missing"] else ""
    say(f"This is the newest copy among {', '.join(tasks['read'])}.{unread}")
    if tasks["complete"]:
        say("A majority of the voters was intact, so no shared task is lost, and the open ones continue.")
        return
    say("No intact majority of the voters has confirmed this copy. Later tasks, keys and once-only records are lost.")
    if tasks["missing"]:
        say("If a voter that was not compared still has its home, start it before you submit or retry tasks.")
        say("If its copy is newer, it does not move here automatically, and its `zenmesh status` says what to do.")
    say("Open shared tasks fail with `restored`. Once every old machine has moved or stopped, resume them with")
    say("`zenmesh task retry ID`. They keep their steps and answers, and treat each unfinished once-only")
    say("action as unknown. To list them, run `zenmesh task list --shared --unresolved`.")


def show_recovery(report: Result, home: Path) -> None:
    values, sets = counted(report["values"], "shared value"), counted(report["sets"], "set")
    say(f"Imported from {report['abandoned']}: {values}, {sets} and {counted(report['counters'], 'counter')}.")
    decisions, proposals = (
        counted(report["decisions"], "decision"),
        counted(report["open_proposals"], "open proposal"),
    )
    say(f"Not imported: {decisions}, {proposals}, published messages, tickets and backup nodes.")
    _show_imported_tasks(report["shared_tasks"])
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
