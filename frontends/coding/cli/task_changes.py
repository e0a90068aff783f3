"""`task diff` and `task apply`: show and apply an agent's changes to the files that it received."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from frontends.cli.asking import Result, node_of, print_json, print_result, warn
from frontends.cli.console import on_terminal, say
from frontends.cli.options import CredentialsOption, JsonOption, NodeOption, argument, option
from frontends.cli.work.task_options import BranchOption, TaskArgument
from frontends.coding.cli import pull_requests as pulls
from frontends.coding.cli.task_branches import make_branch, show_branch
from frontends.coding.cli.task_reviews import check_own_files
from wire.errors import UsageError
from wire.text import counted
from zenmesh import Client, OperationFailed, Task, ZenmeshError
from zenmesh.client.task import UNFINISHED
from zenmesh.codes import Coded

if TYPE_CHECKING:
    from zenmesh.files import Change, Preview

_BOLD = "1"
_COLOURS = {"+": "32", "-": "31", "@": "36"}
_LONG_DIFF = 500  # lines; the start of a longer diff may have scrolled out of the terminal's history

RepoOption = Annotated[
    str | None, option("--repo DIR", "The directory that contains your files. Default: the one they were sent from.")
]
IncludeOption = Annotated[
    list[str] | None,
    option("--include PATTERN", "Include new files that match this pattern, even if git ignores them. Repeatable."),
]


def diff(
    task: TaskArgument,
    names: Annotated[bool, option("--names", "List only the names of the changed files.")] = False,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    repo: RepoOption = None,
    include: IncludeOption = None,
) -> None:
    """Print a task's changes as a patch for `git apply`. These are the changes that `task apply` would merge."""
    warnings: list[str] = []
    try:
        found = Client(node_of(home, credentials), on_warning=warnings.append).task(task)
        _show_diff(found, repo, include or (), names=names, as_json=as_json)
        sys.stdout.flush()
    finally:  # print warnings after the diff, which would otherwise scroll them out of view
        for warning in warnings:
            warn(warning)


def _show_diff(found: Task, repo: str | None, patterns: Sequence[str], *, names: bool, as_json: bool) -> None:
    if found.info.get("works_on") and not names:
        _show_proposed(found, as_json)
    elif names:
        print_result({"id": found.id, "changes": _rows(found.changes(repo, include=patterns))}, as_json, show_changes)
    elif as_json:
        patch = found.diff(repo, include=patterns).decode(errors="surrogateescape")
        print_json({"id": found.id, "changes": _rows(found.changes(repo, include=patterns)), "diff": patch})
    else:
        show_patch(found.diff(repo, include=patterns))


def apply(
    task: Annotated[str | None, argument("ID", "The task ID, or a prefix of it. Optional with --undo.")] = None,
    repo: RepoOption = None,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    branch: BranchOption = None,
    source: Annotated[
        str | None,
        option(
            "--from NAME",
            "With --branch, take the commits from the agent's branch NAME instead of from the agent's current"
            " branch.",
        ),
    ] = None,
    include: IncludeOption = None,
    conflicts: Annotated[
        bool, option("--conflicts", "Write git conflict markers where lines conflict, and exit with 1.")
    ] = False,
    undo: Annotated[bool, option("--undo", "Undo the last apply, keeping your later edits.")] = False,
    pr: pulls.PrOption = False,
    pr_base: pulls.BaseOption = None,
    pr_allow: pulls.AllowOption = None,
    pr_draft: pulls.DraftOption = False,
) -> int:
    """Merge the agent's changes into your files. If there is a conflict, nothing is changed."""
    publisher = pulls.Publisher.of(pr, branch, pr_base, pr_allow, pr_draft)
    if source is not None and branch is None and not pr:
        raise UsageError("--from requires --branch NAME")
    if branch is not None and (undo or conflicts):
        raise UsageError(
            "--undo and --conflicts cannot be used with --branch, which does not modify your working tree"
        )
    if pr and (undo or conflicts):
        raise UsageError("--undo and --conflicts cannot be used with --pr, which does not modify your working tree")
    if undo and include:
        raise UsageError("--include cannot be used with --undo, which reverts all changes from the last apply")
    found = None if task is None else node_of(home, credentials).task(task)
    if found is not None:
        check_own_files(found)
    if undo:
        changes = _undo(found, repo, conflicts)
    elif found is None:
        raise UsageError("a task ID is required: see `zenmesh task list`")
    elif publisher:
        print_result({"id": found.id, **publisher.task(found, repo, source, include or ())}, as_json, _show_published)
        return 0
    elif branch is not None:
        made = make_branch(found, branch, repo, source, include or ())
        print_result({"id": found.id, "branch": made}, as_json, show_branch)
        return 0
    else:
        changes = apply_changes(found, repo, include or (), conflicts)
    print_result({"id": found and found.id, "changes": changes}, as_json, show_changes)
    return int(any(change["status"] == "conflict" for change in changes))


def apply_changes(
    task: Task, directory: str | None, include: Sequence[str] = (), conflicts: bool = False
) -> list[Result]:
    """Apply a task's changes to the user's files, and return the changed files as JSON objects."""
    with _explained(task):
        return _rows(task.apply(directory, include=include, conflicts=conflicts))


def has_changes(task: Task) -> bool:
    """Return True if a task has any changes to apply.

    As a side effect, this prints a warning for each changed file that will not be applied.
    """
    with suppress(ZenmeshError):  # `task diff` will report the error
        return bool(task.changes())
    return True


def _show_proposed(task: Task, as_json: bool) -> None:
    """Print the diff of a task that changes a lender's project.

    The borrower receives only the diff, not the files.
    """
    if not task.info["ended_ms"]:
        raise UsageError(
            f"task {task.id[:8]} has not finished, so its diff is not available yet: wait for it to finish"
        )
    if as_json:
        print_json({"id": task.id, "diff": task.diff().decode(), "review": task.info["review"]})
    elif task.info["state"] != "DONE":
        warn(f"task {task.id[:8]} {UNFINISHED[task.info['state']]}, so there is no change to review")
    else:
        show_patch(task.diff())


def _show_published(result: Result) -> None:
    show_branch(result)
    pulls.show_pull_request(result["pull_request"])


def _undo(task: Task | None, directory: str | None, conflicts: bool) -> list[Result]:
    from zenmesh.files import undo

    with _explained(task, "apply --undo"):
        if task is None:
            return _rows(undo(Path(directory or ".").expanduser(), warn, conflicts=conflicts))
        return _rows(task.undo(directory, conflicts=conflicts))


@contextmanager
def _explained(task: Task | None, verb: str = "apply") -> Iterator[None]:
    """Convert a DirectoryError to an OperationFailed that includes the task ID, which the user may not know yet."""
    from zenmesh.files import Conflict, DirectoryError

    try:
        yield
    except DirectoryError as error:
        command = f"`zenmesh task {verb}`" if task is None else f"`zenmesh task {verb} {task.id[:8]}`"
        text = str(error) if task is None else f"task {task.id[:8]}: {error}"
        if isinstance(error, Conflict):
            text += f". Run {command} with --conflicts to apply the rest and mark the conflicts"
        raise OperationFailed(Coded(error.error_code, text)) from error


def show_changes(result: Result) -> None:
    """Print one line for each changed file."""
    for change in result["changes"]:
        before = f"{change['old_path']} -> " if change["old_path"] else ""
        say(f"{change['status']:8}  {before}{change['path']}")
    if not result["changes"]:
        say("no changes")


def show_preview(preview: Preview, as_json: bool) -> None:
    """Print the files that a task would send, with their sizes."""
    size, count = sum(preview.files.values()), len(preview.files)
    if as_json:
        rows = [{"path": path, "bytes": size} for path, size in preview.files.items()]
        own = [{"path": path, "bytes": size} for path, size in preview.personal.items()]
        print_json({"files": rows, "bytes": size, "git_bytes": preview.git_bytes, "personal": own})
        return
    for path, one in (*preview.files.items(), *preview.personal.items()):
        say(f"{one:>13,}  {path}")
    sys.stdout.flush()
    git = f", and {preview.git_bytes:,} bytes of git data" * bool(preview.git_bytes)
    personal = f", and {counted(len(preview.personal), 'personal file')}" * bool(preview.personal)
    warn(f"a task would send {counted(count, 'file')} ({size:,} bytes){git}{personal}. Nothing was sent")


def _rows(changes: Iterable[Change]) -> list[Result]:
    return [{"path": one.path, "status": one.status, "old_path": one.old_path} for one in changes]


def show_patch(patch: bytes, *, exact: bool = True) -> None:
    """Print a patch.

    If `exact` is true and the output is not a terminal, the raw bytes are written. On a terminal, the patch is
    coloured and invisible characters are escaped.
    """
    if not patch:
        warn("the agent made no changes")
    elif exact and not on_terminal():
        sys.stdout.buffer.write(patch)
    else:
        _show_readable(patch, coloured=on_terminal() and not os.environ.get("NO_COLOR"))


def _show_readable(patch: bytes, *, coloured: bool) -> None:
    from zenmesh.files.git.visible import files_of

    def show(line: str, colour: str = "") -> None:
        sys.stdout.write(f"\x1b[{colour}m{line}\x1b[m\n" if coloured and colour else f"{line}\n")

    summary, length = [], 0
    for file in files_of(patch):
        for line in file.header:
            show(line, _BOLD)
        for line in file.lines:
            show(line, _COLOURS.get(line[:1], ""))
        added, removed = file.counts
        summary.append(f"{f'+{added:,}':>9} {f'-{removed:,}':>9}  {file.name}")
        length += len(file.header) + len(file.lines)
    if length > _LONG_DIFF:
        for line in ("", f"the diff above has {length:,} lines:", *summary):
            show(line)
