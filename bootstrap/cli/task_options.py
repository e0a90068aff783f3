"""The arguments and options that several `task` commands share."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, cast

import typer

from bootstrap.cli.options import between
from wire.errors import UsageError

if TYPE_CHECKING:
    from zenmesh.results import Priority

# The modules that define these are slow to import.
PRIORITIES = ("low", "normal", "high", "critical")
STATES = ("queued", "running", "done", "failed", "cancelled")

TaskArgument = Annotated[str, typer.Argument(metavar="ID", help="The task, or the beginning of its id.")]
RepoOption = Annotated[
    str | None,
    typer.Option("--repo", metavar="DIR", help="Send this git repository, without ignored files. Changes come back."),
]
DirOption = Annotated[str | None, typer.Option("--dir", metavar="DIR", help="Send a copy of this directory.")]
ExcludeOption = Annotated[
    list[str] | None,
    typer.Option("--exclude", metavar="PATTERN", help="Leave these files out, as .zenmeshignore does. Repeatable."),
]
FilesOption = Annotated[bool, typer.Option("--files", help="Keep the agent's files for `task wait ID --out DIR`.")]
ToOption = Annotated[
    list[str] | None, typer.Option("--to", metavar="SWARM", help="Run it only at this swarm. Repeatable.")
]
PriorityOption = Annotated[
    str, typer.Option("--priority", metavar="P", help="low, normal, high or critical, among your tasks.")
]
BudgetOption = Annotated[
    float | None, typer.Option("--budget", metavar="N", help="The most that the agent may cost an hour.")
]
MaxTokensOption = Annotated[
    int | None, typer.Option("--max-tokens", metavar="N", min=1, help="The most model tokens that a task may spend.")
]
RetriesOption = Annotated[
    int, typer.Option("--retries", metavar="N", help="Try again up to N times when the agent reports an error.")
]
DeadlineOption = Annotated[
    str | None, typer.Option("--deadline", metavar="DURATION", help="Give up after this time, such as 30m.")
]
MemoryOption = Annotated[
    str | None,
    typer.Option("--memory-prefix", metavar="PREFIX", help="Let the agent use the shared keys with this prefix."),
]
DepthOption = Annotated[
    int | None, typer.Option("--subtask-depth", metavar="N", help="Let the agent submit subtasks, N levels deep.")
]
OutOption = Annotated[
    Path | None, typer.Option("--out", metavar="DIR", help="Put the agent's files into this new or empty directory.")
]
ApplyOption = Annotated[bool, typer.Option("--apply", help="Wait, then merge the agent's changes into your files.")]
RawOption = Annotated[bool, typer.Option("--raw", help="Wait, then print exactly the bytes that the agent printed.")]
QuietOption = Annotated[bool, typer.Option("--quiet", "-q", help="Do not show the agent's words while it works.")]
StateFilter = Annotated[
    str | None, typer.Option("--state", metavar="STATE", help=f"Only tasks in this state: {', '.join(STATES)}.")
]
TypeFilter = Annotated[str | None, typer.Option("--type", metavar="TYPE", help="Only tasks of this type.")]


def priority_of(text: str) -> Priority:
    """Check `--priority`. Raises UsageError."""
    if text not in PRIORITIES:
        raise UsageError(f"--priority {text}: there are {', '.join(PRIORITIES)}")
    return cast("Priority", text)


def deadline_of(text: str | None) -> int | None:
    """Return the seconds in `--deadline`. Raises UsageError."""
    return None if text is None else round(between("--deadline", text, "1s", "30d"))


def state_of(text: str | None) -> str | None:
    """Return `--state` as the node spells it. Raises UsageError."""
    if text is not None and text.lower() not in STATES:
        raise UsageError(f"--state {text}: there are {', '.join(STATES)}")
    return text and text.upper()
