"""`task diff` and `task apply`: what an agent changed in the files that it got."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable
from typing import TYPE_CHECKING, Annotated

import typer

from bootstrap.cli.asking import Result, hand_over, node_of, print_json, warn
from bootstrap.cli.console import on_terminal, say, show_text
from bootstrap.cli.options import CredentialsOption, JsonOption, NodeOption
from bootstrap.cli.task_branches import make_branch, show_branch
from bootstrap.cli.task_options import BranchOption, TaskArgument
from wire.errors import UsageError
from zenmesh import OperationFailed, Task

if TYPE_CHECKING:
    from zenmesh.files import Change

_UNFINISHED = {"FAILED": "failed", "CANCELLED": "was cancelled"}
_COLOURS = {"diff ": "1", "+++ ": "1", "--- ": "1", "+": "32", "-": "31", "@@": "36"}


def diff(
    task: TaskArgument,
    names: Annotated[bool, typer.Option("--names", help="Only list the changed files.")] = False,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
) -> None:
    """Print what the agent changed, as a patch for `git apply`."""
    found = node_of(home, credentials).task(task)
    if names:
        hand_over({"id": found.id, "changes": _rows(found.changes())}, as_json, show_changes)
    elif as_json:
        patch = found.diff().decode(errors="surrogateescape")
        print_json({"id": found.id, "changes": _rows(found.changes()), "diff": patch})
    else:
        _show_patch(found.diff())


def apply(
    task: TaskArgument,
    repo: Annotated[
        str | None, typer.Option("--repo", metavar="DIR", help="Apply it here. Default: where the files came from.")
    ] = None,
    branch: BranchOption = None,
    source: Annotated[
        str | None, typer.Option("--from", metavar="NAME", help="With --branch: take this other branch of the agent.")
    ] = None,
    home: NodeOption = None,
    credentials: CredentialsOption = None,
    as_json: JsonOption = False,
) -> None:
    """Merge the agent's changes into your files. A conflict changes nothing."""
    found = node_of(home, credentials).task(task)
    if branch is not None:
        made = make_branch(found, branch, repo, source)
        if made["commits"] and found.info["state"] != "DONE":
            warn(f"task {found.id[:8]} is not done, so its changes may be unfinished")
        hand_over({"id": found.id, "branch": made}, as_json, show_branch)
        return
    if source is not None:
        raise UsageError("--from needs --branch NAME")
    changes = apply_changes(found, repo)
    if changes and found.info["state"] != "DONE":
        how = _UNFINISHED.get(found.info["state"], "has not ended")
        warn(f"task {found.id[:8]} {how}, so its changes may be unfinished")
    hand_over({"id": found.id, "changes": changes}, as_json, show_changes)


def apply_changes(task: Task, directory: str | None) -> list[Result]:
    """Apply a task, and return the changes as JSON rows. An error names the task, which the user may not know yet."""
    from zenmesh.files import DirectoryError

    try:
        return _rows(task.apply(directory))
    except DirectoryError as error:
        raise OperationFailed(f"task {task.id[:8]}: {error}") from error


def show_changes(result: Result) -> None:
    """Print one line for each changed file."""
    for change in result["changes"]:
        before = f"{change['old_path']} -> " if change["old_path"] else ""
        say(f"{change['status']:8}  {before}{change['path']}")
    if not result["changes"]:
        say("no changes")


def _rows(changes: Iterable[Change]) -> list[Result]:
    return [{"path": one.path, "status": one.status, "old_path": one.old_path} for one in changes]


def _show_patch(patch: bytes) -> None:
    """A pipe gets the exact bytes. A terminal gets colours, and nothing of the agent's that could steer it."""
    if not patch:
        warn("the agent changed nothing")
    elif not on_terminal():
        sys.stdout.buffer.write(patch)
    else:
        for line in patch.decode(errors="replace").removesuffix("\n").split("\n"):
            colour = next((code for start, code in _COLOURS.items() if line.startswith(start)), "")
            _show_line("?".join(line.splitlines()), "" if os.environ.get("NO_COLOR") else colour)


def _show_line(line: str, colour: str) -> None:
    sys.stdout.write(colour and f"\x1b[{colour}m")
    show_text(f"{line}\n")
    sys.stdout.write(colour and "\x1b[m")
