"""Refuses what a shared task cannot do. The voters replicate a task's records and the files of --dir."""

from __future__ import annotations

from lending.protocol.commands.task_commands import TaskSubmit, TaskSubmitMany
from mesh.protocol.commands import Failure, FailureKind, Operation
from mesh.protocol.parsing import name_of
from zenmesh.codes import Code, Coded

_CONVERSATION = "be part of a conversation"
_FILES = "have a repository, return files, or send any except with --dir"
_PROJECTS = "work with projects"

_OPERATIONS = {
    "task/say": _CONVERSATION,
    "task/standby": _CONVERSATION,
    "task/check": _FILES,
    "task/review": _PROJECTS,
}
_FIELDS = {
    **dict.fromkeys(("continues", "handover", "settings_of", "charge_to", "checks", "plan"), _CONVERSATION),
    **dict.fromkeys(("repo", "want_files", "attachments", "personal", "made_from"), _FILES),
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


def files_of(operation: Operation) -> bytes | None:
    """Return the root of the directory that a submission brings, if any."""
    root = operation.files if isinstance(operation, TaskSubmit | TaskSubmitMany) else None
    return bytes.fromhex(root) if root else None


def too_old_for_files(voter: str) -> Failure:
    why = (
        f"{voter} runs zenmesh 0.11, which cannot store a shared task's files: upgrade the voters, or use --no-shared"
    )
    return Failure(kind=FailureKind.USAGE, message=Coded(Code.NODE_TOO_OLD, why))


def _unsupported_option(operation: Operation) -> str:
    if not isinstance(operation, TaskSubmit | TaskSubmitMany):
        return ""
    items = operation.items if isinstance(operation, TaskSubmitMany) else (operation,)
    if any(item.input_files for item in items):
        return "have an input above 1 MB of JSON or 750 kB of text"
    if operation.best_of > 1:
        return "use --best-of"
    return next((what for field, what in _FIELDS.items() if getattr(operation, field, None)), "")
