"""`task diff` and `task apply`: what an agent changed in the files that it got."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from frontends.cli.asking import Result, hand_over, node_of, print_json, warn
from frontends.cli.console import on_terminal, say
from frontends.cli.options import CredentialsOption, JsonOption, NodeOption
from frontends.cli.work import pull_requests as pulls
from frontends.cli.work.task_branches import make_branch, show_branch
from frontends.cli.work.task_options import BranchOption, TaskArgument
from frontends.cli.work.task_reviews import check_own_files
from wire.errors import UsageError
from wire.text import counted
from zenmesh import Client, OperationFailed, Task, ZenmeshError
from zenmesh.client.task import UNFINISHED
from zenmesh.codes import Coded

if TYPE_CHECKING:
    from zenmesh.files import Change, Preview

_BOLD = "1"
_COLOURS = {"+": "32", "-": "31", "@": "36"}
_LONG_DIFF = 500  # lines; the start of a longer diff may have left the terminal's history

RepoOption = Annotated[
    str | None, typer.Option("--repo", metavar="DIR", help="Your files are here. Default: where they came from.")
]
IncludeOption = Annotated[
    list[str] | None,
    typer.Option("--include", metavar="PATTERN", help="Take these new files although git ignores them. Repeatable."),
]


def diff(
    task: TaskArgument,
    names: Annotated[bool, typer.Option("--names", help="Only list the changed files.")] = False,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    repo: RepoOption = None,
    include: IncludeOption = None,
) -> None:
    """Print what `task apply` would take, as a patch for `git apply`."""
    warnings: list[str] = []
    try:
        found = Client(node_of(home, credentials), on_warning=warnings.append).task(task)
        _show_diff(found, repo, include or (), names=names, as_json=as_json)
        sys.stdout.flush()
    finally:  # after the diff, which would push them out of the window
        for warning in warnings:
            warn(warning)


def _show_diff(found: Task, repo: str | None, patterns: Sequence[str], *, names: bool, as_json: bool) -> None:
    if found.info.get("works_on") and not names:
        _show_proposed(found, as_json)
    elif names:
        hand_over({"id": found.id, "changes": _rows(found.changes(repo, include=patterns))}, as_json, show_changes)
    elif as_json:
        patch = found.diff(repo, include=patterns).decode(errors="surrogateescape")
        print_json({"id": found.id, "changes": _rows(found.changes(repo, include=patterns)), "diff": patch})
    else:
        show_patch(found.diff(repo, include=patterns))


def apply(
    task: Annotated[
        str | None, typer.Argument(metavar="ID", help="The task, or the beginning of its id. --undo needs none.")
    ] = None,
    repo: RepoOption = None,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
    branch: BranchOption = None,
    source: Annotated[
        str | None, typer.Option("--from", metavar="NAME", help="With --branch: take this other branch of the agent.")
    ] = None,
    include: IncludeOption = None,
    conflicts: Annotated[
        bool, typer.Option("--conflicts", help="Write git's markers where lines conflict, and exit 1.")
    ] = False,
    undo: Annotated[bool, typer.Option("--undo", help="Take back the last apply. Your later edits stay.")] = False,
    pr: pulls.PrOption = False,
    pr_base: pulls.BaseOption = None,
    pr_allow: pulls.AllowOption = None,
    pr_draft: pulls.DraftOption = False,
) -> int:
    """Merge the agent's changes into your files. A conflict changes nothing."""
    publisher = pulls.Publisher.of(pr, branch, pr_base, pr_allow, pr_draft)
    if source is not None and branch is None and not pr:
        raise UsageError("--from needs --branch NAME")
    if branch is not None and (undo or conflicts):
        raise UsageError("--undo and --conflicts are for your working tree, which --branch leaves alone")
    if pr and (undo or conflicts):
        raise UsageError("--undo and --conflicts are for your working tree, which --pr leaves alone")
    if undo and include:
        raise UsageError("--undo takes back the whole apply, so it has no --include")
    found = None if task is None else node_of(home, credentials).task(task)
    if found is not None:
        check_own_files(found)
    if undo:
        changes = _undo(found, repo, conflicts)
    elif found is None:
        raise UsageError("the id of the task is missing: `zenmesh task list` shows it")
    elif publisher:
        hand_over({"id": found.id, **publisher.task(found, repo, source, include or ())}, as_json, _show_published)
        return 0
    elif branch is not None:
        made = make_branch(found, branch, repo, source, include or ())
        hand_over({"id": found.id, "branch": made}, as_json, show_branch)
        return 0
    else:
        changes = apply_changes(found, repo, include or (), conflicts)
    hand_over({"id": found and found.id, "changes": changes}, as_json, show_changes)
    return int(any(change["status"] == "conflict" for change in changes))


def apply_changes(
    task: Task, directory: str | None, include: Sequence[str] = (), conflicts: bool = False
) -> list[Result]:
    """Apply a task, and return the changes as JSON rows."""
    with _explained(task):
        return _rows(task.apply(directory, include=include, conflicts=conflicts))


def has_changes(task: Task) -> bool:
    """Return False if a task leaves nothing to apply. Files that are left out are named in warnings."""
    with suppress(ZenmeshError):  # `task diff` will say what is wrong
        return bool(task.changes())
    return True


def _show_proposed(task: Task, as_json: bool) -> None:
    """Print the change to a lender's project, which arrives only as text."""
    if not task.info["ended_ms"]:
        raise UsageError(f"task {task.id[:8]} has not ended, and its diff comes with its answer: wait for it")
    if as_json:
        print_json({"id": task.id, "diff": task.diff().decode(), "review": task.info["review"]})
    elif task.info["state"] != "DONE":
        warn(f"task {task.id[:8]} {UNFINISHED[task.info['state']]}, so it proposes no change")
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
    """Turn a DirectoryError into an OperationFailed that names the task, whose id the user may not know yet."""
    from zenmesh.files import Conflict, DirectoryError

    try:
        yield
    except DirectoryError as error:
        command = f"`zenmesh task {verb}`" if task is None else f"`zenmesh task {verb} {task.id[:8]}`"
        text = str(error) if task is None else f"task {task.id[:8]}: {error}"
        if isinstance(error, Conflict):
            text += f". With --conflicts, {command} writes the rest and marks these"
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
    warn(f"a task would send {counted(count, 'file')} with {size:,} bytes{git}{personal}. Nothing was sent")


def _rows(changes: Iterable[Change]) -> list[Result]:
    return [{"path": one.path, "status": one.status, "old_path": one.old_path} for one in changes]


def show_patch(patch: bytes, *, exact: bool = True) -> None:
    """Print a patch. With `exact`, a pipe gets the raw bytes. A terminal gets colours, and nothing invisible."""
    if not patch:
        warn("the agent changed nothing")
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
