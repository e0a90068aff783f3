"""The commands `session list`, `show` and `rm`."""

from __future__ import annotations

import json
from itertools import islice
from typing import Annotated

from frontends.cli.asking import Result, node_of, print_result, warn
from frontends.cli.console import facts, say, table
from frontends.cli.options import CredentialsOption, JsonOption, NodeOption, argument, option
from frontends.cli.work.task_options import SharedFilter
from frontends.text.times import ago

_UNKNOWN_HERE = "no such session on this node: if a hosted agent has it, the session's next task erases its state"

_Type = Annotated[str, argument("TYPE", "The agent type.")]
_Name = Annotated[str, argument("NAME", "The session's name.")]
_Caller = Annotated[str | None, option("--caller SWARM", "For an agent that you host: whose session it is.")]


def list_(
    type_: Annotated[str | None, option("--type TYPE", "Include only sessions of this agent type.")] = None,
    prefix: Annotated[
        str | None, option("--prefix TEXT", "With --type, include only names with this prefix.")
    ] = None,
    limit: Annotated[int, option("--limit N", "Show only the first N sessions.", min=1)] = 100,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    is_shared: SharedFilter = None,
) -> None:
    """List the sessions of your tasks, by type and name."""
    node = node_of(home, credentials, shared=is_shared)
    found = list(islice(node.sessions(type_, prefix=prefix), limit + 1))
    print_result({"sessions": found[:limit]}, as_json, _show_list)
    if len(found) > limit:
        warn("increase --limit to see more sessions")


def show(
    type_: _Type,
    name: _Name,
    caller: _Caller = None,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    is_shared: SharedFilter = None,
) -> None:
    """Show a session's state and its unfinished tasks."""
    node = node_of(home, credentials, shared=is_shared)
    state, info = node.session(type_, name, caller=caller)
    print_result({**info, "state": state}, as_json, _show_session)


def rm(
    type_: _Type,
    name: _Name,
    caller: _Caller = None,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    is_shared: SharedFilter = None,
) -> None:
    """Erase a session's state from the disk. To erase its tasks too, use `task rm --session`."""
    node = node_of(home, credentials, shared=is_shared)
    removed = node.remove_session(type_, name, caller=caller)
    unknown = "no such session" if caller else _UNKNOWN_HERE
    print_result({"removed": removed}, as_json, lambda _: say("removed" if removed else unknown))


def _show_list(result: Result) -> None:
    if not (sessions := result["sessions"]):
        say("no sessions")
        return
    rows = [
        [one["type"], one["name"], str(len(one["tasks"])), f"{one['state_bytes']:,}", _last_task(one), one["caller"]]
        for one in sessions
    ]
    table(["type", "session", "unfinished", "bytes", "last task", "caller"], rows, optional=["caller"])


def _show_session(session: Result) -> None:
    if not (session["last_task"] or session["tasks"]):
        say("no such session")
        return
    state = json.dumps(session["state"], indent=2, ensure_ascii=False).splitlines()
    if owner := session.get("hosted_by"):
        state = [f"kept by {owner}, which hosts the agent"]
    facts(
        {
            "session": session["name"],
            "type": session["type"],
            "caller": session["caller"],
            "unfinished": [id_[:8] for id_ in session["tasks"]] or None,
            "last task": _last_task(session),
            "state": state,
        }
    )


def _last_task(session: Result) -> str | None:
    return session["last_task"] and f"{session['last_task'][:8]}, {ago(session['updated_ms'])}"
