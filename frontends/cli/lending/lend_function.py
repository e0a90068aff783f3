"""Builds the pool command that runs a `module:function` worker, including the directories that it imports from."""

from __future__ import annotations

import json
import os
import re
import sys
from collections.abc import Sequence

from bootstrap.daemon.worker_code import FUNCTION_AGENT
from lending.sandbox.tool_search import ask_program
from wire.errors import UsageError
from zenmesh.common.directories import absolute_path
from zenmesh.common.release_imports import DEFAULT_PATH

_REFERENCE = re.compile(r"[\w.-]+:[^\W\d][\w.]*")


def names_function(command: Sequence[str]) -> bool:
    """Return True if a command has the form `module:function`."""
    return len(command) == 1 and _REFERENCE.fullmatch(command[0]) is not None


def shell_python() -> tuple[str, list[str]]:
    """Return the Python interpreter and module search path of the active virtual environment.

    If no virtual environment is active, the CLI's own interpreter and search path are used.
    """
    active = os.path.join(os.environ.get("VIRTUAL_ENV", ""), "bin", "python")
    python = active if os.path.isabs(active) and os.path.exists(active) else sys.executable
    return python, [os.getcwd(), *_search_path_of(python)]


def function_command(reference: str, python: str, search: Sequence[str]) -> list[str]:
    """Return the command that runs a `module:function` worker. Raises UsageError.

    The command uses the interpreter `python` and the module search path `search`.
    """
    module, _, function = reference.partition(":")
    if module.endswith(".py") and any(os.path.isfile(os.path.join(directory, module)) for directory in search):
        raise UsageError(f"specify a module name instead of a file name: {module.removesuffix('.py')}:{function}")
    entries = list(dict.fromkeys(map(os.path.abspath, search)))
    default = list(dict.fromkeys(map(os.path.abspath, _search_path_of(python, "-E"))))
    # The interpreter's own entries are not saved, because they change when Python is upgraded or a project installed.
    for start in range(len(entries)):
        rest = [entry for entry in default if entry not in entries[:start]]  # an editable project may be in both
        if rest and entries[start : start + len(rest)] == rest:
            after = entries[start + len(rest) :]
            entries[start:] = [DEFAULT_PATH, *after] if after else []
            break
    return [
        python,
        *FUNCTION_AGENT,
        reference,
        *(one if one == DEFAULT_PATH else absolute_path(one) for one in entries),
    ]


def _search_path_of(python: str, *options: str) -> list[str]:
    script = "import json, sys; print(); print(json.dumps(sys.path))"  # a .pth file may have printed something
    return list(json.loads(ask_program(python, "-P", *options, "-c", script)[-1]))
