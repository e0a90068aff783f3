"""`--branch`: save an agent's work as a git branch."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from frontends.cli.asking import Result
from frontends.cli.console import say
from wire.errors import UsageError
from wire.text import counted
from zenmesh import OperationFailed, Task
from zenmesh.client.target import StrPath
from zenmesh.codes import prefixed

if TYPE_CHECKING:
    from zenmesh.files import Branch


def check_branch(name: str, repo: StrPath | None, turn: Task | None) -> None:
    """Check up front that the branch `name` can be created, so that no task is started in vain.

    `turn` is an earlier task in the same conversation, if there is one.
    """
    from zenmesh import files
    from zenmesh.files.borrower import origins

    if repo is None and not (turn and turn.info.get("repo")):
        raise UsageError("--branch requires a repository: add --repo DIR")
    sent = turn and turn.info.get("sent_files")
    origin = origins.recall(bytes.fromhex(sent)) if sent else None
    if (directory := repo or (origin and origin.directory)) and Path(directory).expanduser().is_dir():
        conversation = (turn.info.get("conversation") or turn.id) if turn else ""
        files.check_branch(Path(directory).expanduser(), name, conversation)


def make_branch(
    task: Task, name: str, directory: str | None, source: str | None = None, include: Sequence[str] = ()
) -> Result:
    """Create a branch with the task's changes, and return its details as a JSON object.

    Error messages include the task ID, because the command may not have printed it yet.
    """
    from zenmesh.files import DirectoryError

    try:
        branch = task.branch(name, directory, source=source, include=include)
    except DirectoryError as error:
        raise OperationFailed(prefixed(f"task {task.id[:8]}: ", error.coded_message)) from error
    return branch_row(branch)


def branch_row(branch: Branch) -> Result:
    return {"name": branch.name, "commits": [{"id": one, "subject": subject} for one, subject in branch.commits]}


def show_branch(result: Result) -> None:
    """Print the branch's commits, oldest first."""
    from zenmesh.files.git.inert import BREAK

    name, commits = result["branch"]["name"], result["branch"]["commits"]
    if not commits:
        say("no changes, so no branch was created")
        return
    say(f"branch {name} has {counted(len(commits), 'commit')}:")
    for commit in commits:
        say(f"  {commit['id'][:8]}  {commit['subject'].replace(BREAK, '')}")
