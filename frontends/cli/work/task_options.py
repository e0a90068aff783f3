"""The arguments and options that several `task` commands share."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, cast

from frontends.cli.options import argument, between, option
from wire.errors import UsageError
from zenmesh.common.settings import SETTINGS, Setting, offered_by

if TYPE_CHECKING:
    from zenmesh.results import Priority

# The modules that define these are slow to import.
PRIORITIES = ("low", "normal", "high", "critical")
STATES = ("queued", "running", "done", "failed", "cancelled")

_PARSED = ("priority", "deadline_s", "delay_s")  # the command line accepts these as strings
_DEFAULTS = {"priority": "normal", "retries": 0}


def setting_option(name: str) -> Any:
    """Return the Typer option for a setting."""
    setting = SETTINGS[name]
    least, most = setting.bounds if setting.bounds and name not in _PARSED else (None, None)
    return option(setting.flag, setting.help, min=least, max=most)


TaskArgument = Annotated[str, argument("ID", "The task ID, or a prefix of it.")]
OptionalTaskArgument = Annotated[str | None, argument("ID", "The task ID, or a prefix of it.")]
KeyOption = Annotated[str | None, option("--key K", "Select the newest task with this key, instead of an ID.")]
ExcludeOption = Annotated[list[str] | None, setting_option("exclude")]
IncludeOption = Annotated[list[str] | None, setting_option("include")]
HistoryOption = Annotated[bool, setting_option("history")]
SetupOption = Annotated[str | None, setting_option("setup")]
CheckOption = Annotated[str | None, setting_option("check")]
ToOption = Annotated[list[str] | None, setting_option("to")]
MaxUsdOption = Annotated[float | None, setting_option("max_usd")]
ModelOption = Annotated[str | None, setting_option("model")]
EffortOption = Annotated[str | None, setting_option("effort")]
PlanOption = Annotated[bool, setting_option("plan")]
AttachOption = Annotated[list[str] | None, setting_option("attach")]
ProjectOption = Annotated[
    str | None,
    option(
        "--project NAME",
        "Select an agent by project name instead of by --type. Run `zenmesh agents` to list projects.",
    ),
]
OutOption = Annotated[Path | None, option("--out DIR", "Save the agent's files to this new or empty directory.")]
ApplyOption = Annotated[bool, option("--apply", "Wait for the task, then merge the agent's changes into your files.")]
BranchOption = Annotated[
    str | None, option("--branch NAME", "Put the agent's commits on this branch, without modifying your files.")
]
RawOption = Annotated[bool, option("--raw", "Wait for the task, then print the agent's exact output bytes.")]
SharedOption = Annotated[
    bool, option("--shared", "Use the fleet's shared tasks, which survive the loss of this machine.")
]
ShareOption = Annotated[
    bool | None,
    option(
        "--shared/--no-shared",
        "Store the task in the fleet, or only on this machine. In a fleet, --key and --session need this.",
    ),
]
SharedFilter = Annotated[
    bool | None, option("--shared/--no-shared", "Include only the fleet's shared tasks, or only this node's own.")
]
NoRerunOption = Annotated[bool, option("--no-rerun", "With --key, reuse a task even if it failed or was cancelled.")]
QuietOption = Annotated[bool, option("--quiet -q", "Hide the agent's live output.")]
StateFilter = Annotated[
    str | None, option("--state STATE", f"Include only tasks in this state: {', '.join(STATES)}.")
]
SwarmFilter = Annotated[str | None, option("--swarm SWARM", "Include only tasks that ran on this swarm.")]
TypeFilter = Annotated[str | None, option("--type TYPE", "Include only tasks of this agent type.")]


def annotation(name: str) -> Any:
    """Return the annotated parameter type for a setting, including its option."""
    type_: Any = str if name in _PARSED else SETTINGS[name].type
    type_ = list[str] if type_ is list else type_
    return Annotated[type_ if type_ is bool or name in _DEFAULTS else type_ | None, setting_option(name)]


def with_task_options(command: Callable[..., int]) -> Callable[..., int]:
    """Decorate a command to replace its `options` parameter with one parameter per supported task setting.

    This decorator is needed because Typer has no reusable option groups. Settings that the command already declares
    are skipped.
    """
    own = inspect.signature(command, eval_str=True).parameters
    group = {
        name: setting
        for setting in offered_by(command.__name__.rstrip("_"))
        if (name := setting.spelling("command")) not in own
    }
    added = [_parameter(name, setting) for name, setting in group.items()]
    parameters = [new for old in own.values() for new in (added if old.name == "options" else [old])]

    @functools.wraps(command)
    def run(*arguments: Any, **named: Any) -> int:
        options = {group[one.name].name: _value(group[one.name], named.pop(one.name, one.default)) for one in added}
        return command(*arguments, options=options, **named)

    vars(run)["__signature__"] = inspect.Signature(parameters)
    run.__annotations__ = {one.name: one.annotation for one in parameters}
    return run


def _parameter(name: str, setting: Setting) -> inspect.Parameter:
    default = _DEFAULTS.get(setting.name, False if setting.type is bool else None)
    return inspect.Parameter(
        name, inspect.Parameter.KEYWORD_ONLY, default=default, annotation=annotation(setting.name)
    )


def _value(setting: Setting, given: Any) -> object:
    if setting.name == "delay_s":
        return None if given is None else between("--delay", given, "0s", "366d")
    if setting.name in _PARSED:
        return priority_of(given) if setting.name == "priority" else deadline_of(given)
    return (given or ()) if setting.type is list else given


def priority_of(text: str) -> Priority:
    """Validate `--priority`. Raises UsageError."""
    if text not in PRIORITIES:
        raise UsageError(f"--priority {text}: expected one of {', '.join(PRIORITIES)}")
    return cast("Priority", text)


def deadline_of(text: str | None) -> int | None:
    """Parse `--deadline` into seconds. Raises UsageError."""
    return None if text is None else round(between("--deadline", text, "1s", "30d"))


def state_of(text: str | None) -> str | None:
    """Validate `--state`, and return it in upper case, as the node expects. Raises UsageError."""
    if text is not None and text.lower() not in STATES:
        raise UsageError(f"--state {text}: expected one of {', '.join(STATES)}")
    return text and text.upper()
