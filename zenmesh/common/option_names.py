"""Replaces the CLI options in an error message with the corresponding Python arguments.

Messages are written for the CLI, because a node does not know its client. The Python API passes its errors through
`for_python`, so "add --repo DIR" becomes "add repo=DIR". Quoted text and whole commands are left as they are.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from zenmesh.codes import Code, Coded, code_in
from zenmesh.errors import TaskFailed, ZenmeshError

# These add to the task settings. An argument that ends with "=" takes the option's value.
_OF_TASKS = {
    **{f"--{name}": f"{name}=" for name in ("type", "key", "input", "text")},
    **{f"--{name}": f"{name}=True" for name in ("shared", "conflicts")},
    "--continue": "continues=",
    "--no-shared": "shared=False",
    "--no-rerun": "rerun=False",
    "--within": "within_s=",
}
_SAME_NAMES = (
    "swarm project federation bootstrap secret-file expect listen to count concurrency read env preset mode cost"
    " key-file key-env model-url model-api usd-per-day tokens-per-day context-window knows works-on"
)
OF_NODES = {  # for `start_node` and `Client.lend`
    **{f"--{name}": f"{name.replace('-', '_')}=" for name in _SAME_NAMES.split()},
    "--join": "ticket=",
    "--model": "models=",
    "--tool": "tools=",
    "--allow-host": "allow_hosts=",
    "--autopilot": "autopilot=True",
    "--closed": "closed=True",
    "--open": "closed=False",
}
_LIMITS = Code.OUT_OF_DOLLARS, Code.OUT_OF_TOKENS, Code.CONVERSATION_LIMIT
_PART = (  # compiled only when needed
    r"""(?x)`(?!--)[^`]*` | (?<!\w)'[^']*' | "[^"]*"
    | (?<![\w/=-]) (?P<option>--[a-z][a-z-]*) (?![\w=/]) (?:[ ](?P<value>[A-Z]+\b|\w*\d\w*|''))?"""
)

_is_cli = False


@contextmanager
def keeping_options() -> Iterator[None]:
    """Leave messages unchanged in all threads. The CLI uses the Python API, but its users need the options."""
    global _is_cli
    before, _is_cli = _is_cli, True
    try:
        yield
    finally:
        _is_cli = before


def for_python(message: str, arguments: Mapping[str, str] | None = None) -> str:
    """Return `message` with Python's names, and with the same code. `arguments` defaults to those of a task."""
    if _is_cli or "--" not in message or "in Python" in message:
        return message
    names = _task_arguments() if arguments is None else arguments

    def replace(part: re.Match[str]) -> str:
        if (argument := names.get(part["option"])) is None:
            return part[0]
        if part["value"] is None:
            return argument
        return argument + " " * (not argument.endswith("=")) + part["value"]

    text = re.sub(_PART, replace, message)
    return Coded(code, text) if (code := code_in(message)) else text


def reword(error: ZenmeshError) -> ZenmeshError:
    """Apply `for_python` to an error's message, unless an agent may have written it. Return the error."""
    is_ours = not isinstance(error, TaskFailed) or error.error_code in _LIMITS
    if is_ours and error.args and isinstance(error.args[0], str):
        error.args = for_python(error.args[0]), *error.args[1:]
    return error


@contextmanager
def rewording_errors() -> Iterator[None]:
    """Apply `reword` to the errors of a block or function. The messages about local files also name options."""
    try:
        yield
    except ZenmeshError as error:
        reword(error)
        raise


def _task_arguments() -> dict[str, str]:
    from zenmesh.common.settings import SETTINGS

    settings = (one for one in SETTINGS.values() if one.flag)
    return {one.flag.split()[0]: f"{one.name}={'True' * (one.type is bool)}" for one in settings} | _OF_TASKS
