"""`migrate`, `migration …` and `drain`: move working agents to other nodes."""

from __future__ import annotations

import sys
import time
from typing import Annotated, Any

import typer

from frontends.cli.asking import Result, hand_over, node_of
from frontends.cli.console import clean, facts, say, table
from frontends.cli.options import CredentialsOption, JsonOption, NodeOption
from wire.errors import FailureKind, UsageError

LOOK_S = 0.5  # between two polls of the node, while it moves agents
_VERBS = {"MOVING": "moves to", "DONE": "has moved to", "UNCERTAIN": "is not confirmed by"}

MigrationArgument = Annotated[str, typer.Argument(metavar="ID", help="The migration, or the beginning of its id.")]


def migrate(
    agent: Annotated[
        str, typer.Argument(metavar="AGENT", help="An agent of this node, or the id of a conversation.")
    ],
    to: Annotated[str | None, typer.Option("--to", metavar="SWARM", help="To this swarm only.")] = None,
    wait: Annotated[bool, typer.Option("--wait", help="Wait for the end: exit 0 if it moved, 6 if not.")] = False,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
) -> int:
    """Move an agent's task or last conversation to another swarm."""
    result = node_of(home, credentials).migrate(agent, to=to, wait=wait)
    hand_over(result, as_json, _show_started)
    return 0 if result["state"] in ("MOVING", "DONE") else int(FailureKind.REJECTED)


def list_(home: NodeOption = None, as_json: JsonOption = False, credentials: CredentialsOption = None) -> None:
    """List the moves away from this node."""
    hand_over(node_of(home, credentials).call("migrations"), as_json, _show_list)


def show(
    migration: MigrationArgument,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
) -> None:
    """Show how far a migration is, or how it ended."""
    rows = node_of(home, credentials).call("migrations", {"move": migration})["migrations"]
    if len(rows) != 1:
        raise UsageError(f"{len(rows) or 'no'} migrations begin with {migration}: see `zenmesh migration list`")
    hand_over(rows[0], as_json, _show_one)


def cancel(
    migration: MigrationArgument,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
) -> None:
    """Keep the agent here. Possible until it was handed over."""
    hand_over(node_of(home, credentials).call("migration/cancel", {"move": migration}), as_json, _show_one)


def reclaim(
    migration: MigrationArgument,
    stopped: Annotated[
        bool, typer.Option("--stopped", help="Confirm that the other node is lost and the agent has stopped.")
    ] = False,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
) -> None:
    """Give up an agent that moved to a node that is lost. Its task starts again."""
    if not stopped:
        raise UsageError("this node cannot know whether the agent has stopped: confirm it with --stopped")
    hand_over(node_of(home, credentials).call("migration/reclaim", {"move": migration}), as_json, _show_one)


def drain(
    wait: Annotated[bool, typer.Option("--wait", help="Return once no agent works here.")] = False,
    undo: Annotated[bool, typer.Option("--undo", help="Take work again.")] = False,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
) -> None:
    """Take no new work, and move agents and conversations away. It lasts until --undo."""
    node = node_of(home, credentials)
    result = node.call("drain", {"undo": undo})
    told: list[str] = []
    while wait and result["draining"] and (result["working"] or result["moving"]):  # this may take hours
        for line in [_stays(row) for row in result["staying"] if row["agent"]]:
            if line not in told and not as_json:
                told.append(line)
                _tell_waiting(line)
        time.sleep(LOOK_S)
        result = node.call("drain/status")
    hand_over(result, as_json, _show_drained)


def _show_started(row: Result) -> None:
    if row["state"] == "MOVING":
        say(f"{_subject(row)} moves to {row['to']}: `zenmesh migration show {row['id'][:8]}`")
    else:
        _show_one(row)


def _show_one(row: Result) -> None:
    facts(
        {
            "migration": row["id"],
            "agent": f"{_subject(row)}, from {row['from']} to {row['to']}" if row["to"] else _subject(row),
            "state": row["state"] if row["state"] == "DONE" else f"{row['state']} at {row['step']}",
            "sent": f"{row['bytes']:,} of {row['total']:,} bytes" if row["total"] else None,
            "pause": None if row["pause_ms"] is None else f"{row['pause_ms']} ms",
            "cause": row["cause"],
        }
    )


def _show_list(result: Result) -> None:
    rows: list[dict[str, Any]] = result["migrations"]
    if not rows:
        say("none: `zenmesh migrate AGENT` moves an agent that works")
        return
    table(
        ["migration", "agent", "to", "state", "step", "cause"],
        [[row["id"][:8], _subject(row), row["to"], row["state"], row["step"], row["cause"]] for row in rows],
    )


def _show_drained(result: Result) -> None:
    if not result["draining"]:
        say("this node takes work again")
        return
    left = result["working"]
    say(f"no new work; {left} agent(s) still work here" if left else "no new work, and no agent works here")
    for row in result["migrations"]:
        if row["state"] in _VERBS:
            say(f"{_subject(row)} {_VERBS[row['state']]} {row['to']}")
    for row in result.get("staying", ()):
        say(_stays(row))
    if result.get("results"):
        say(f"{result['results']} result(s) wait here; their borrowers can fetch them only while this node runs")


def _tell_waiting(line: str) -> None:
    sys.stderr.write(clean(f"{line}. Waiting until its task ends.") + "\n")


def _stays(row: Result) -> str:
    return f"{_subject(row)} stays: {row['cause']}"


def _subject(row: Result) -> str:
    return f"conversation {row['conversation'][:8]}" if row.get("conversation") else str(row["agent"])
