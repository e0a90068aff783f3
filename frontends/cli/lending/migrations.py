"""`migrate`, `migration` and `drain`: move running agents to other nodes."""

from __future__ import annotations

import sys
import time
from typing import Annotated, Any

from frontends.cli.asking import Result, node_of, print_result
from frontends.cli.console import clean, facts, say, table
from frontends.cli.options import CredentialsOption, JsonOption, NodeOption, argument, option
from wire.errors import FailureKind, UsageError

LOOK_S = 0.5  # the polling interval during a drain
_VERBS = {"MOVING": "is moving to", "DONE": "has moved to", "UNCERTAIN": "has not been confirmed by"}

MigrationArgument = Annotated[str, argument("ID", "The migration ID, or a prefix of it.")]


def migrate(
    agent: Annotated[str, argument("AGENT", "An agent on this node, or a conversation ID.")],
    to: Annotated[str | None, option("--to SWARM", "Migrate only to this swarm.")] = None,
    wait: Annotated[
        bool, option("--wait", "Wait for the migration to finish. Exit with 0 if it succeeded, or 6 if not.")
    ] = False,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
) -> int:
    """Move an agent's task or last conversation to another swarm."""
    result = node_of(home, credentials).migrate(agent, to=to, wait=wait)
    print_result(result, as_json, _show_started)
    return 0 if result["state"] in ("MOVING", "DONE") else int(FailureKind.REJECTED)


def list_(home: NodeOption = None, as_json: JsonOption = False, credentials: CredentialsOption = None) -> None:
    """List migrations from this node."""
    print_result(node_of(home, credentials).call("migrations"), as_json, _show_list)


def show(
    migration: MigrationArgument,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
) -> None:
    """Show the progress or outcome of a migration."""
    rows = node_of(home, credentials).call("migrations", {"move": migration})["migrations"]
    if len(rows) != 1:
        raise UsageError(f"{len(rows) or 'no'} migrations match the ID {migration}: see `zenmesh migration list`")
    print_result(rows[0], as_json, _show_one)


def cancel(
    migration: MigrationArgument,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
) -> None:
    """Cancel a migration and keep the agent on this node. This is possible until the cutover."""
    print_result(node_of(home, credentials).call("migration/cancel", {"move": migration}), as_json, _show_one)


def reclaim(
    migration: MigrationArgument,
    stopped: Annotated[
        bool, option("--stopped", "Confirm that the other node is lost and that the agent has stopped.")
    ] = False,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
) -> None:
    """Restart the task of an agent that moved to a lost node. The migrated agent is abandoned."""
    if not stopped:
        raise UsageError("this node cannot tell whether the agent has stopped: pass --stopped to confirm that it has")
    print_result(node_of(home, credentials).call("migration/reclaim", {"move": migration}), as_json, _show_one)


def drain(
    wait: Annotated[bool, option("--wait", "Wait until no agent is running a task on this node.")] = False,
    undo: Annotated[bool, option("--undo", "Resume accepting tasks.")] = False,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
) -> None:
    """Stop accepting tasks and migrate work to other nodes.

    This moves agents and conversations, and lasts until you run it with --undo.
    """
    node = node_of(home, credentials)
    result = node.call("drain", {"undo": undo})
    printed: list[str] = []
    while wait and result["draining"] and (result["working"] or result["moving"] or result.get("unstored")):
        for line in _list_waits(result):  # they may take hours
            if line not in printed and not as_json:
                printed.append(line)
                sys.stderr.write(clean(line) + "\n")
        time.sleep(LOOK_S)
        result = node.call("drain/status")
    print_result(result, as_json, _show_drained)


def _show_started(row: Result) -> None:
    if row["state"] == "MOVING":
        say(f"{_subject(row)} is moving to {row['to']}: see `zenmesh migration show {row['id'][:8]}`")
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
        say("no migrations. Use `zenmesh migrate AGENT` to move a running agent")
        return
    table(
        ["migration", "agent", "to", "state", "step", "cause"],
        [[row["id"][:8], _subject(row), row["to"], row["state"], row["step"], row["cause"]] for row in rows],
    )


def _show_drained(result: Result) -> None:
    if not result["draining"]:
        say("this node is accepting tasks again")
        return
    left = result["working"]
    say(
        f"not accepting new tasks; {left} agent(s) still running on this node"
        if left
        else "not accepting new tasks; no agents are running on this node"
    )
    for row in result["migrations"]:
        if row["state"] in _VERBS:
            say(f"{_subject(row)} {_VERBS[row['state']]} {row['to']}")
    for row in result.get("staying", ()):
        say(_stays(row))
    if result.get("unstored"):
        say(f"{result['unstored']} once-only result(s) not yet stored by borrowers; keep this node running")
    if result.get("results"):
        say(
            f"{result['results']} result(s) not yet delivered; borrowers can fetch them only while this node is"
            " running"
        )


def _list_waits(result: Result) -> list[str]:
    if not (result["working"] or result["moving"]):
        return ["Waiting up to five minutes for borrowers to store the last once-only results."]
    return [f"{_stays(row)}. Waiting for its task to finish." for row in result["staying"] if row["agent"]]


def _stays(row: Result) -> str:
    return f"{_subject(row)} was not moved: {row['cause']}"


def _subject(row: Result) -> str:
    return f"conversation {row['conversation'][:8]}" if row.get("conversation") else str(row["agent"])
