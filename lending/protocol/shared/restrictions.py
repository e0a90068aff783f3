"""Refuses what a shared task cannot do. The voters replicate a task's records, but no files."""

from __future__ import annotations

from lending.protocol.commands.task_commands import TaskSubmit, TaskSubmitMany
from mesh.protocol.commands import Failure, FailureKind, Operation
from mesh.protocol.parsing import name_of
from zenmesh.codes import Code, Coded

_CONVERSATION = "be part of a conversation"
_FILES = "have a repository or files"
_PROJECTS = "work with projects"

_OPERATIONS = {
    "task/say": _CONVERSATION,
    "task/standby": _CONVERSATION,
    "task/check": _FILES,
    "task/review": _PROJECTS,
}
_FIELDS = {
    **dict.fromkeys(("continues", "handover", "settings_of", "charge_to", "checks", "plan"), _CONVERSATION),
    **dict.fromkeys(("repo", "files", "want_files", "attachments", "personal", "made_from"), _FILES),
    **dict.fromkeys(("read_only", "ask", "request_changes", "trial"), _PROJECTS),
    **dict.fromkeys(("after", "merge"), "wait for other tasks"),
    "lease": "run on an agent that this node has leased",
}


def refusal(operation: Operation) -> Failure | None:
    """Return the failure for an operation that shared tasks do not support, or None."""
    kind: type = type(operation)
    if not (what := _OPERATIONS.get(name_of(kind)) or _unsupported_option(operation)):
        return None
    message = f"a shared task cannot {what}: use a task that was submitted without --shared"
    return Failure(kind=FailureKind.USAGE, message=Coded(Code.NOT_SHAREABLE, message))


def _unsupported_option(operation: Operation) -> str:
    if not isinstance(operation, TaskSubmit | TaskSubmitMany):
        return ""
    items = operation.items if isinstance(operation, TaskSubmitMany) else (operation,)
    if any(item.input_files for item in items):
        return "have an input above 1 MB of JSON or 750 kB of text"
    if operation.best_of > 1:
        return "use --best-of"
    return next((what for field, what in _FIELDS.items() if getattr(operation, field, None)), "")
