"""Turns an exception from an agent's function into the task's error."""

from __future__ import annotations

import errno
import os
import signal
import sys
import traceback
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from zenmesh.agent.errors import Failed, Interrupted, InvalidInput, exit_as_failure, unwrap_group
from zenmesh.agent.process.tracebacks import format_traceback
from zenmesh.errors import TaskFailed

if TYPE_CHECKING:
    from zenmesh.agent.process.connection import Connection
    from zenmesh.agent.task import Task

_MAX_MESSAGE = 64 * 1024  # characters of an error message; the node kills an agent that sends an oversized line
_CLOSED_STATE = Path("/home/agent")  # the task's state directory in a closed sandbox
_NO_NETWORK = (
    ". The agent runs in a closed sandbox, which can reach only its pool's allow_hosts, through $HTTPS_PROXY."
    " To allow more, the lender can run `zenmesh lend` with --add-host HOST:PORT, or with --open"
)
_RELATIVE_PATH = (
    ". The agent has its own working directory, so relative paths do not refer to your project. Use an absolute path,"
    " or send the file with the task and open it in task.dir"
)
_HIDDEN_PATH = (
    ". The closed sandbox hides the lender's files. To expose one, pass its path to `lend` as read= or --read"
)
_PLAIN_JSON = (
    "has returned plain JSON data, in which an object is a dict and its keys are strings. To keep the type, annotate"
    " the function's return value, or pass result_type"
)


def _is_network_unreachable(error: BaseException) -> bool:
    """Return True if `error`, or an exception that led to it, is a failed host name lookup or a missing route."""
    import socket

    chain = [error]
    for link in chain:
        if isinstance(link, socket.gaierror) or (isinstance(link, OSError) and link.errno == errno.ENETUNREACH):
            return True
        if (cause := link.__cause__ or link.__context__) is not None:
            chain.extend(leaf for leaf in unwrap_group(cause) if leaf not in chain)
    return False


def _is_explained_by_json(error: BaseException, result: object) -> bool:
    """Return True if `error` comes from using a step's result as the object that it was before its conversion."""
    if isinstance(error, AttributeError):
        return type(result) is dict and getattr(error, "obj", None) is result
    key = error.args[0] if isinstance(error, KeyError) and error.args else ""
    return type(result) is dict and type(key) is int and key not in result and str(key) in result


def advice_for(error: BaseException, task: Task) -> str:
    """Return a hint to append to the message of an error that the agent's environment may have caused, or ""."""
    if step := task._context.replay.checks.variables.find_step(partial(_is_explained_by_json, error)):
        return f". Step {step!r} {_PLAIN_JSON}"
    state = task._directories["state"]
    is_closed = _CLOSED_STATE in (state, state.parent)  # a shared process has one for each task
    if is_closed and _is_network_unreachable(error):
        return _NO_NETWORK
    if not isinstance(error, FileNotFoundError) or not isinstance(error.filename, (str, bytes, os.PathLike)):
        return ""
    if any(frame.f_globals.get("__name__") == "subprocess" for frame, _ in traceback.walk_tb(error.__traceback__)):
        return ""  # the name of a program
    path = Path(os.fsdecode(error.filename))
    if {*task._directories.values()} & {*path.parents}:
        return ""
    return ("" if path.is_absolute() else _RELATIVE_PATH) + (_HIDDEN_PATH if is_closed else "")


def on_sigint(number: int, frame: object) -> None:
    """Act like Python's default handler. This one appears in tracebacks, so `ends_process` can recognize it."""
    raise KeyboardInterrupt


def ends_process(error: BaseException, task: Task) -> bool:
    """Return True if `error` must end the process instead of failing the task.

    This applies in a child that the function has forked, and to an exit that a signal caused. For example, a machine
    that is shutting down sends SIGTERM, and the task must then resume elsewhere.
    """
    if os.getpid() != task._attempt.pid:
        return True
    handlers = [signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)]
    codes = [getattr(getattr(handler, "func", handler), "__code__", None) for handler in handlers]
    for leaf in unwrap_group(error):
        if isinstance(leaf, KeyboardInterrupt) and on_sigint not in handlers:
            return True
        frames = traceback.walk_tb(leaf.__traceback__)
        if isinstance(leaf, (SystemExit, KeyboardInterrupt)) and any(frame.f_code in codes for frame, _ in frames):
            return True
    return False


@contextmanager
def reporting_errors(node: Connection, task: Task) -> Iterator[None]:
    """Catch exceptions from the block, and report them to the node as the task's error.

    An exception that escaped would end the process, and the task would be retried as if the agent had crashed.
    Exception groups, as raised by task groups and nurseries, are unwrapped first.
    """
    try:
        yield
    except BaseException as error:
        if ends_process(error, task):
            raise
        first = (leaves := unwrap_group(error))[0]
        is_stopping = task._attempt.is_interrupted and any(
            isinstance(one, (Interrupted, SystemExit)) for one in leaves
        )
        if is_stopping or task.suspended:  # a framework may have wrapped the suspension in an exception of its own
            if task.suspended and not node.draining:
                node.send("suspend", task=task.id, value=task._context.suspension.awaited)
            elif not node.draining:
                node.confirm_cancellation(task)
            return
        if not isinstance(first, Failed):
            with suppress(Exception):  # the function may have closed or replaced sys.stderr
                sys.stderr.write(_redact(format_traceback(error)))
        try:
            _send_error(node, task, exit_as_failure(first))
        except Exception as problem:  # for example, from a faulty `__str__`
            message = f"{type(first).__name__} (reporting it raised {type(problem).__name__}: {problem})"
            node.send("error", task=task.id, message=message, type=type(first).__name__)


def _redact(text: str) -> str:
    from zenmesh.agent.replay.redaction import redact_text  # few tasks need it, and it is slow to import

    return redact_text(text)


def _send_error(node: Connection, task: Task, error: BaseException) -> None:
    text = str(error)[:_MAX_MESSAGE]
    name = type(error).__name__
    fields: dict[str, object] = {}
    if isinstance(error, InvalidInput):
        fields = {"code": "invalid_input"}
    elif isinstance(error, Failed):
        fields = {"retry_after_s": error.retry_after_s} | ({} if error.retry else {"code": "failed_permanently"})
        fields |= {"public": True} if error.is_public else {}
    else:
        text = f"{name}: {_redact(text)}{advice_for(error, task)}"
    if failed := next((one for one in (error, error.__cause__) if isinstance(one, TaskFailed)), None):
        fields["subtask"] = failed.task_id
    node.send("error", task=task.id, message=text, type=name, **fields)
