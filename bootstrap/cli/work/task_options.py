"""The arguments and options that several `task` commands share."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, cast

import typer

from bootstrap.cli.options import between
from wire.errors import UsageError
from zenmesh import TaskOptions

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
IncludeOption = Annotated[
    list[str] | None,
    typer.Option("--include", metavar="PATTERN", help="Send these files although git ignores them. Repeatable."),
]
HistoryOption = Annotated[
    bool, typer.Option("--history", help="Send the branch's commits too, with tags and the default branch.")
]
SetupOption = Annotated[
    str | None, typer.Option("--setup", metavar="COMMAND", help="Run this before the agent, such as 'npm ci'.")
]
CheckOption = Annotated[
    str | None, typer.Option("--check", metavar="COMMAND", help="This must pass afterwards, such as 'npm test'.")
]
CheckRoundsOption = Annotated[
    int | None,
    typer.Option("--check-rounds", metavar="N", min=0, max=20, help="Give a failed check back N times. Default: 2."),
]
BeforeAcceptanceOption = Annotated[
    bool, typer.Option("--before-acceptance", help="With --after: do not wait for an owner's review.")
]
AfterOption = Annotated[
    list[str] | None,
    typer.Option("--after", metavar="ID", help="Wait for this task, and start from its outcome. Repeatable."),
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
MaxUsdOption = Annotated[
    float | None,
    typer.Option("--max-usd", metavar="N", min=0.0001, max=1_000_000, help="The most dollars that a task may spend."),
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
ModelOption = Annotated[
    str | None, typer.Option("--model", metavar="NAME", help="A model on offer. It holds for the conversation.")
]
EffortOption = Annotated[
    str | None, typer.Option("--effort", metavar="LEVEL", help="How hard the model thinks, such as low or high.")
]
PlanOption = Annotated[bool, typer.Option("--plan", help="Change nothing until you approve the agent's plan.")]
AttachOption = Annotated[
    list[str] | None, typer.Option("--attach", metavar="FILE", help="Send an image or a document. Repeatable.")
]
OutOption = Annotated[
    Path | None, typer.Option("--out", metavar="DIR", help="Put the agent's files into this new or empty directory.")
]
ApplyOption = Annotated[bool, typer.Option("--apply", help="Wait, then merge the agent's changes into your files.")]
BranchOption = Annotated[
    str | None,
    typer.Option(
        "--branch", metavar="NAME", help="Put the agent's commits on this branch. Your files stay the same."
    ),
]
RawOption = Annotated[bool, typer.Option("--raw", help="Wait, then print exactly the bytes that the agent printed.")]
QuietOption = Annotated[bool, typer.Option("--quiet", "-q", help="Do not show the agent's words while it works.")]
StateFilter = Annotated[
    str | None, typer.Option("--state", metavar="STATE", help=f"Only tasks in this state: {', '.join(STATES)}.")
]
TypeFilter = Annotated[str | None, typer.Option("--type", metavar="TYPE", help="Only tasks of this type.")]


def _task_options(
    repo: RepoOption = None,
    directory: DirOption = None,
    exclude: ExcludeOption = None,
    include: IncludeOption = None,
    history: HistoryOption = False,
    files: FilesOption = False,
    to: ToOption = None,
    priority: PriorityOption = "normal",
    budget: BudgetOption = None,
    max_tokens: MaxTokensOption = None,
    max_usd: MaxUsdOption = None,
    retries: RetriesOption = 0,
    deadline: DeadlineOption = None,
    memory_prefix: MemoryOption = None,
    subtask_depth: DepthOption = None,
    setup: SetupOption = None,
    check: CheckOption = None,
    check_rounds: CheckRoundsOption = None,
    after: AfterOption = None,
    model: ModelOption = None,
    effort: EffortOption = None,
    attach: AttachOption = None,
    before_acceptance: BeforeAcceptanceOption = False,
) -> TaskOptions:
    return {
        "repo": repo,
        "dir": directory,
        "exclude": exclude or (),
        "include": include or (),
        "history": history,
        "want_files": files,
        "to": to or (),
        "priority": priority_of(priority),
        "budget": budget,
        "max_tokens": max_tokens,
        "max_usd": max_usd,
        "retries": retries,
        "deadline_s": deadline_of(deadline),
        "memory_prefix": memory_prefix,
        "subtask_depth": subtask_depth,
        "setup": setup,
        "check": check,
        "check_rounds": check_rounds,
        "after": after or (),
        "before_acceptance": before_acceptance,
        "model": model,
        "effort": effort,
        "attach": attach or (),
    }


def with_task_options(command: Callable[..., int]) -> Callable[..., int]:
    """Replace a command's parameter `options` with those of `_task_options`. Typer has no groups of options."""
    group = inspect.signature(_task_options, eval_str=True).parameters
    own = inspect.signature(command, eval_str=True).parameters.values()
    parameters = [new for old in own for new in (group.values() if old.name == "options" else [old])]

    @functools.wraps(command)
    def run(*arguments: Any, **named: Any) -> int:
        options = _task_options(**{name: named.pop(name) for name in group if name in named})
        return command(*arguments, options=options, **named)

    vars(run)["__signature__"] = inspect.Signature([one.replace(kind=one.KEYWORD_ONLY) for one in parameters])
    run.__annotations__ = {one.name: one.annotation for one in parameters}
    return run


def priority_of(text: str) -> Priority:
    """Check `--priority`. Raises UsageError."""
    if text not in PRIORITIES:
        raise UsageError(f"--priority {text}: there are {', '.join(PRIORITIES)}")
    return cast("Priority", text)


def deadline_of(text: str | None) -> int | None:
    """Parse `--deadline` into seconds. Raises UsageError."""
    return None if text is None else round(between("--deadline", text, "1s", "30d"))


def state_of(text: str | None) -> str | None:
    """Check `--state`, and return it in upper case, as the node expects. Raises UsageError."""
    if text is not None and text.lower() not in STATES:
        raise UsageError(f"--state {text}: there are {', '.join(STATES)}")
    return text and text.upper()
