"""`zenmesh task replay`: try a worker's code on stored tasks before deploying it."""

from __future__ import annotations

import os
import tempfile
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal, TypedDict

from frontends.cli.asking import home_of, node_of, print_json
from frontends.cli.console import say
from frontends.cli.options import CredentialsOption, JsonOption, NodeOption, argument, option
from frontends.cli.work import task_filters as filters
from frontends.cli.work import task_options as shared
from wire.errors import FailureKind
from wire.text import counted
from zenmesh import Rejected, UsageError
from zenmesh.client import finding
from zenmesh.client.session import Session, session_of, without_none
from zenmesh.client.stored_steps import read_stored_task
from zenmesh.client.target import is_home
from zenmesh.codes import Code

if TYPE_CHECKING:
    from lending.protocol.effects.agent_io import Pool
    from lending.sandbox.sandbox import Sandbox

MAX_NAMED = 5  # task IDs in one line
_HEADINGS = {
    "continues": "would continue",
    "finishes": "would finish",
    "unchecked": "could not be checked",
    "repeats": "may repeat an action",
    "fails": "would fail",
}


class ReplayedTask(TypedDict):
    """What a worker would do with one task, up to its first new step."""

    id: str
    """The task ID."""
    outcome: Literal["continues", "finishes", "repeats", "fails", "unchecked"]
    """With `repeats`, it would continue or finish, but may repeat an action or a call under another name."""
    reason: str
    """Why it would repeat an action or fail, or why it could not be checked; otherwise empty."""
    next: list[str]
    """What it would do next."""
    unreached: list[str]
    """The once-only steps, and the steps before an open question, that the replay did not reach."""
    warnings: list[str]
    """The new warnings that the task would get."""
    warning_codes: list[str]
    """The code of each warning."""
    revision: int | None
    """The revision that the task started with; null if it has not started, or is at a hosted agent's owner."""


class Replayed(TypedDict):
    """The result of `task replay`."""

    tasks: list[ReplayedTask]
    """The tasks that were selected."""
    revision: int
    """The worker's revision."""


def replay(
    worker: Annotated[str, argument("WORKER", "MODULE:FUNCTION, or a type that this node lends.")],
    tasks: Annotated[list[str] | None, argument("ID", "Task IDs. Default: the worker's unfinished tasks.")] = None,
    state: shared.StateFilter = None,
    type_: shared.TypeFilter = None,
    swarm: shared.SwarmFilter = None,
    key: filters.KeyFilter = None,
    key_prefix: filters.KeyPrefixFilter = None,
    since: filters.SinceFilter = None,
    until: filters.UntilFilter = None,
    caller: filters.CallerFilter = None,
    user: filters.UserFilter = None,
    session: filters.SessionFilter = None,
    waiting_for: filters.WaitingForFilter = None,
    min_wait: filters.MinWaitFilter = None,
    is_shared: shared.SharedFilter = None,
    is_open: Annotated[bool, option("--open", "Give the worker your files and network.")] = False,
    read: Annotated[list[str] | None, option("--read PATH", "Let the worker read this path. Repeatable.")] = None,
    env: Annotated[
        list[str] | None, option("--env NAME[=VALUE]", "Set a variable for the worker. Repeatable.")
    ] = None,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
) -> int:
    """Try new code on waiting tasks before deploying it.

    Each task is replayed in a closed sandbox until it would do something new. No step runs, and nothing changes
    at the node. Exits with 6 if a task would fail or repeat an action, and otherwise with 1 if one could not be
    checked.
    """
    import trio

    fields = without_none(state=shared.state_of(state), swarm=swarm, caller=caller, user=user, session=session)
    fields |= filters.fields_of(key, key_prefix, since, until) | filters.wait_fields_of(waiting_for, min_wait)
    if tasks and fields:
        raise UsageError("specify either task IDs or filters")
    node = node_of(home, credentials, shared=is_shared)
    lent, sandbox = _read_pools(home, credentials)
    pool, types = _choose_pool(worker, type_, lent)
    readable = (*pool.readable, *(os.path.abspath(path) for path in read or ()))
    pool = replace(pool, closed=not is_open, readable=readable).with_environment(env or ())
    if not (tasks or types):
        raise UsageError(f"this node does not lend {worker}: select its tasks with --type, or by ID")
    selected = tasks or _find_tasks(session_of(node), types, fields)
    stored = filter(None, (_read_task(session_of(node), id_, is_named=bool(tasks)) for id_ in selected))
    found = trio.run(_replay_tasks, pool, sandbox, stored, session_of(node), os.path.realpath(tempfile.gettempdir()))
    rows = found["tasks"]
    if as_json:
        print_json(found)
    else:
        _show_replayed(rows)
        if found["revision"] > 1 and not (tasks or fields) and is_shared is None:  # these are all the waiting tasks
            say(_describe_revisions(found))
    outcomes = {row["outcome"] for row in rows}
    if outcomes & {"repeats", "fails"}:
        return int(FailureKind.REJECTED)
    return int(FailureKind.FAILED) if "unchecked" in outcomes else 0


async def _replay_tasks(
    pool: Pool, sandbox: Sandbox, tasks: Iterable[dict[str, Any]], session: Session, temporary: str
) -> Replayed:
    """Replay tasks on a temporary release of a pool's function. Raises UsageError."""
    from bootstrap.daemon.releases.replay_process import replay_process
    from bootstrap.daemon.releases.store import ReleaseStore
    from bootstrap.home.home import Home

    if pool.confined and sandbox.problem:
        raise UsageError(f"{sandbox.problem}: {sandbox.remedy}. To run the worker without a sandbox, use --open")
    with tempfile.TemporaryDirectory(prefix="zenmesh-replay-", dir=temporary) as scratch:
        with (store := ReleaseStore(Home(Path(scratch)))).locked():
            pool = store.create(pool, sandbox.hidden).applied_to(pool)
        async with replay_process(pool, sandbox) as process:
            await process.start()  # even without tasks, code that cannot be imported does not pass
            rows = [_build_row(stored, await process.replay(stored, session)) for stored in tasks]
            return Replayed(tasks=rows, revision=process.revision)


def _read_pools(option: str | None, credentials: str | None) -> tuple[Sequence[Pool], Sandbox]:
    """Return the pools of a local node, and a sandbox that hides the node's secrets."""
    from bootstrap.daemon.pools import sandbox_of
    from bootstrap.daemon.pools_file import config_with_all_pools
    from lending.sandbox.sandbox import find_sandbox

    if credentials or not is_home(option):
        return (), find_sandbox(*([Path(credentials).resolve()] if credentials else []))
    config = config_with_all_pools(home := home_of(option))
    return config.agents, sandbox_of(home, config)


def _choose_pool(worker: str, type_: str | None, lent: Sequence[Pool]) -> tuple[Pool, list[str]]:
    """Return the settings to run the worker with, and its agent types. A lent function keeps those of its pool."""
    from bootstrap.daemon.worker_code import function_of
    from frontends.cli.lending.lend_function import function_command, names_function, shell_python
    from frontends.cli.lending.lend_program import find_command
    from lending.protocol.effects.agent_io import Engine, Mode, Pool

    functions = [pool for pool in lent if function_of(pool.command)[0]]
    pools = [pool for pool in functions if worker in (pool.type, function_of(pool.command)[0])]
    types = [type_] if type_ else [pool.type for pool in pools]
    pool = next((one for one in functions if one.type in types), Pool(type="replay", command=(), mode=Mode.LINES))
    if names_function([worker]):
        command = function_command(worker, *shell_python())
    elif pools:
        command = list((pool := pools[0]).command)
    else:
        raise UsageError(f"{worker} is neither MODULE:FUNCTION nor the type of a function that this node lends")
    found = find_command(command)
    readable = tuple(dict.fromkeys([*found.readable, *map(os.path.expanduser, pool.readable)]))
    return replace(pool, command=tuple(found.command), readable=readable, engine=Engine.LOCAL), types


def _find_tasks(session: Session, types: Sequence[str], fields: Mapping[str, object]) -> list[str]:
    """Return the IDs of the matching tasks. Without a filter for finished tasks, those are the unfinished ones.

    A task that has already been retried is omitted, because `task retry` would skip it.
    """
    unfinished = {"min_wait_s": 0} if fields.keys().isdisjoint(("state", "since_ms", "until_ms")) else {}
    awaits_leader = session.retry("status").get("shared_tasks", {}).get("awaits_leader")
    scopes = [{"shared": False}, {"shared": True}] if awaits_leader and session.shared is None else [{}]
    searches = ({**unfinished, **fields, **scope, "type": type_} for type_ in types for scope in scopes)
    rows = (row for search in searches for row in finding.matching(session, search))
    return list(dict.fromkeys(row["id"] for row in rows if not row.get("retried_as")))


def _read_task(session: Session, id_: str, *, is_named: bool) -> dict[str, Any] | None:
    """Return a task as `read_stored_task` does, or None if it has been removed since it was listed."""
    try:
        return read_stored_task(session, id_)
    except Rejected as error:
        if error.error_code != Code.STEPS_AT_OWNER:  # for example, the client lacks the `admin` scope
            raise
        return {"id": id_, "unavailable": str(error), "revision": None}
    except UsageError as error:
        if is_named or error.error_code != Code.UNKNOWN_TASK:
            raise
        return None


def _build_row(stored: Mapping[str, Any], found: Mapping[str, Any]) -> ReplayedTask:
    return ReplayedTask(
        id=stored["id"],
        revision=stored.get("revision", 1),
        outcome=found["outcome"],
        reason=found["reason"],
        next=found.get("next", []),
        unreached=found.get("unreached", []),
        warnings=found.get("warnings", []),
        warning_codes=found.get("warning_codes", []),
    )


def _describe(row: ReplayedTask) -> Iterator[str]:
    detail = row["reason"] or "; ".join(row["next"])
    yield f"{_HEADINGS[row['outcome']]}{': ' * bool(detail)}{detail}"
    yield from (f"  warning: {text}" for text in row["warnings"] if text not in row["reason"])
    if row["unreached"] and row["outcome"] != "fails":
        names = ", ".join(map(repr, row["unreached"][:MAX_NAMED])) + ", ..." * bool(row["unreached"][MAX_NAMED:])
        yield f"  not reached: {names}. If the new code has renamed or removed them, the task may still fail"


def _describe_revisions(found: Replayed) -> str:
    """Say whether any task still needs the worker's code for earlier revisions."""
    older = Counter(number for row in found["tasks"] if (number := row["revision"]) and number < found["revision"])
    if not older:
        return f"no waiting task needs the code for revisions below {found['revision']}"
    counts = (f"revision {number} ({counted(older[number], 'task')})" for number in sorted(older))
    return f"keep the code for {', '.join(counts)}"


def _show_replayed(rows: Sequence[ReplayedTask]) -> None:
    groups = defaultdict[tuple[str, ...], list[str]](list)
    for row in sorted(rows, key=lambda row: list(_HEADINGS).index(row["outcome"])):
        groups[tuple(_describe(row))].append(row["id"][:8])
    for (first, *others), ids in groups.items():
        more = f" and {len(ids) - MAX_NAMED:,} more" if len(ids) > MAX_NAMED else ""
        for line in (f"{', '.join(ids[:MAX_NAMED])}{more} {first}", *others):
            say(line)
    counts = Counter[str](row["outcome"] for row in rows)
    summary = ", ".join(f"{counts[name]:,} {text}" for name, text in _HEADINGS.items() if counts[name])
    say(f"{counted(len(rows), 'task')}: {summary}" if rows else "no matching tasks")
