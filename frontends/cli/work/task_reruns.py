"""`zenmesh task input` and `zenmesh task retry`: read what a task was given, and run it again."""

from __future__ import annotations

import sys
from collections import defaultdict
from typing import TYPE_CHECKING, Annotated

from frontends.cli.asking import node_of, print_json, warn
from frontends.cli.console import can_ask, confirm, say, show_text
from frontends.cli.options import CredentialsOption, JsonOption, NodeOption, argument, option
from frontends.cli.work import task_filters as filters
from frontends.cli.work import task_options as shared
from wire.errors import FailureKind
from wire.text import counted
from zenmesh import UsageError
from zenmesh.client import finding
from zenmesh.client.session import session_of, without_none

if TYPE_CHECKING:
    from zenmesh.results import Retried, RetriedTask

MAX_NAMED = 3  # task IDs in one message


def input_(
    task: shared.OptionalTaskArgument = None,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    key: shared.KeyOption = None,
    is_shared: shared.SharedOption = False,
) -> None:
    """Print the full input that a task was submitted with."""
    node = node_of(home, credentials, shared=is_shared)
    if (task is None) == (key is None):
        raise UsageError("specify either a task ID or --key")
    found = session_of(node).retry("task/find", {"key": key})["id"] if task is None else task
    id_ = node.task(found).id if found == "last" else found  # `Client.task` would mark the result as fetched
    if as_json:
        print_json(node.call("task/input", {"task": id_}))
        return
    _, chunks = finding.read_input(session_of(node), id_)
    if sys.stdout.isatty():  # the input may come from a customer, so control characters are replaced
        show_text(b"".join(chunks).decode(errors="replace"))
    else:
        sys.stdout.buffer.writelines(chunks)


def retry(
    tasks: Annotated[list[str] | None, argument("ID", "Task IDs, or prefixes of them.")] = None,
    state: Annotated[str | None, option("--state STATE", "Retry failed (the default) or cancelled tasks.")] = None,
    type_: shared.TypeFilter = None,
    swarm: shared.SwarmFilter = None,
    key: filters.KeyFilter = None,
    key_prefix: filters.KeyPrefixFilter = None,
    since: filters.SinceFilter = None,
    until: filters.UntilFilter = None,
    all_: Annotated[bool, option("--all", "Retry all failed tasks that have not been run again.")] = False,
    dry_run: Annotated[bool, option("--dry-run", "Only print how many tasks would be started.")] = False,
    yes: Annotated[bool, option("--yes", "Do not ask for confirmation on a terminal.")] = False,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    is_shared: shared.SharedFilter = None,
    accept_warnings: Annotated[
        bool, option("--accept-warnings", "Continue after the replay warnings that stopped the tasks.")
    ] = False,
) -> int:
    """Run failed tasks again, without repeating their finished steps.

    Each new task has the same key, input and options. Tasks that have already been run again are skipped. Exits with
    6 if a task cannot be retried.
    """
    fields = without_none(state=shared.state_of(state), type=type_, swarm=swarm)
    fields |= filters.fields_of(key, key_prefix, since, until)
    if bool(tasks) == bool(fields or all_):
        raise UsageError("specify either task IDs, or filters such as --type, --key-prefix, --since or --all")
    node = node_of(home, credentials, shared=is_shared)
    session = session_of(node)
    ids = tasks or finding.unresolved_ids(session, fields)
    if not (tasks or dry_run or as_json) and (count := finding.retry(session, ids, dry_run=True)["started"]):
        if yes or not can_ask():
            say(f"retrying {counted(count, 'task')}")
        elif not confirm(f"Retry {counted(count, 'task')}?"):
            raise UsageError("nothing was retried")
    result = finding.retry(session, ids, dry_run=dry_run, accept_warnings=accept_warnings)
    refused = [row for row in result["tasks"] if row["reason"]]
    if as_json:
        print_json(result)
    else:
        _show_retried(result, dry_run)
        _show_refused(refused)
        if not ids and state is None and finding.unresolved_ids(session, {**fields, "state": "CANCELLED"}):
            warn("to retry the matching tasks that were cancelled, add --state cancelled")
    return int(FailureKind.REJECTED) if refused else 0


def _show_retried(result: Retried, dry_run: bool) -> None:
    for row in result["tasks"]:
        if row["retried_as"] and not row["started"]:
            say(f"task {row['id'][:8]} has already been retried as {row['retried_as'][:8]}")
    new = [row["retried_as"][:8] for row in result["tasks"] if row["started"] and row["retried_as"]]
    if not result["tasks"]:
        say("no matching task is waiting to be retried")
    elif dry_run:
        say(f"would start {counted(result['started'], 'task')}")
    elif len(new) == 1:
        say(f"started task {new[0]}: run `zenmesh task wait {new[0]}` for the result")
    elif new:
        say(f"started {len(new)} tasks: run `zenmesh task list` to follow them")


def _show_refused(rows: list[RetriedTask]) -> None:
    by_reason = defaultdict[str | None, list[str]](list)
    for row in rows:
        by_reason[row["reason"]].append(row["id"][:8])
    for reason, ids in by_reason.items():
        more = f" and {len(ids) - MAX_NAMED} more" if len(ids) > MAX_NAMED else ""
        warn(f"cannot retry {', '.join(ids[:MAX_NAMED])}{more}: {reason}")
