"""`zenmesh lent`: list, inspect and cancel the tasks that ran on this node's agents."""

from __future__ import annotations

import time
from typing import Annotated

from frontends.cli.asking import Result, node_of, print_result, warn
from frontends.cli.console import facts, say, table
from frontends.cli.options import BeforeOption, CredentialsOption, JsonOption, NodeOption, argument, option
from frontends.text.costs import cost_text, usd_cell
from wire.errors import Rejected, UsageError
from wire.text import shortened

BRIEF = 40  # characters of an input in the list

TaskArgument = Annotated[str, argument("ID", "The task ID, or a prefix of it.")]
SwarmOption = Annotated[str | None, option("--swarm SWARM", "Consider only this borrower's tasks.")]


def list_(
    swarm: SwarmOption = None,
    type_: Annotated[str | None, option("--type TYPE", "Show only tasks of this agent type.")] = None,
    limit: Annotated[int, option("--limit N", "Show only the N most recent tasks.", min=1, max=1000)] = 50,
    before: BeforeOption = None,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
) -> None:
    """List the tasks that ran on your agents, and their cost."""
    fields = {"swarm": swarm, "type": type_, "limit": limit, "before": before}
    print_result(node_of(home, credentials).call("lent/list", fields), as_json, _show_list)


def show(
    task: TaskArgument, home: NodeOption = None, as_json: JsonOption = False, credentials: CredentialsOption = None
) -> None:
    """Show a task's runs on your agents, with commands and files."""
    node = node_of(home, credentials)
    try:
        result = node.call("lent/show", {"task": task})
    except Rejected:  # the login lacks the admin scope
        result = node.call("lent/list", {"task": task})
    if not result["runs"]:
        raise UsageError(f"this node has no record of task {task}: see `zenmesh lent list`")
    print_result(result, as_json, _show_runs)


def stop(
    task: TaskArgument,
    reason: Annotated[str, option("--reason TEXT", "Give a reason, which the borrower will see.")] = "",
    swarm: SwarmOption = None,
    home: NodeOption = None,
    as_json: JsonOption = False,
    credentials: CredentialsOption = None,
) -> None:
    """Cancel a task that is running on your agents. The borrower is notified."""
    stopped = node_of(home, credentials).call("lent/stop", {"task": task, "reason": reason, "swarm": swarm})
    print_result(
        stopped, as_json, lambda run: say(f"cancelling task {run['task'][:8]} and notifying {run['borrower']}")
    )


def _show_list(result: Result) -> None:
    if not result["runs"]:
        say("no tasks to list. Tasks are recorded only for agents that have a model, allowed hosts or a project")
        return
    columns = ["task", "started", "borrower", "type", "state", "models", "est. cost", "hosts", "input"]
    table(columns, map(_row, result["runs"]))
    if result["next"] is not None:
        warn(f"to see older tasks, add --before {result['next']}")


def _row(run: Result) -> list[object]:
    words = shortened(" ".join(run["summary"].split()), BRIEF)
    return [
        run["task"][:8],
        _time(run["started_ms"])[5:-3],
        run["borrower"],
        run["type"],
        run["state"],
        ", ".join(run["models"]) or None,
        usd_cell(run["cost"]),
        run.get("counts", {}).get("hosts", len(run["hosts"])) or None,
        "question: " * run.get("read_only", False) + (words or "(deleted)" * run.get("deleted", False)),
    ]


def _show_runs(result: Result) -> None:
    from frontends.cli.work.task_text import tokens

    for number, run in enumerate(result["runs"]):
        if number:
            say("")
        facts(
            {
                "task": run["task"],
                "borrower": run["borrower"],
                "agent": run["agent"],
                "input": None if run.get("question") else " ".join(run["summary"].split()) or None,
                "question": run.get("question", "").expandtabs(4).splitlines() or None,
                "started": _time(run["started_ms"]),
                "ended": run["ended_ms"] and _time(run["ended_ms"]),
                "state": run["state"],
                "error": run["error"],
                "models": run["models"] or None,
                "tokens": tokens(run),
                "cost": cost_text(run["cost"]),
                "commands": _listed(run, "commands", "$ "),
                "changed": _listed(run, "files"),
                "hosts": _listed(run, "hosts"),
                "refused": _listed(run, "refused_hosts"),
                "deleted": "the borrower removed the task or left the federation, so only the usage counts are kept"
                if run.get("deleted")
                else None,
            }
        )


def _listed(run: Result, kind: str, mark: str = "") -> list[str] | None:
    """Return the display lines for the list `run[kind]`, such as the commands that the agent ran.

    If the stored list was truncated, a final line gives the number of missing items.
    """
    texts = run.get(kind, ())
    lines = [line for text in texts for line in (mark + text).expandtabs(4).replace("\n", "\n  ").split("\n")]
    if (more := run.get("counts", {}).get(kind, 0) - len(texts)) > 0:
        lines.append(f"and {more:,} more" if texts else f"{more:,}")
    return lines or None


def _time(wall_ms: int) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(wall_ms / 1000))
