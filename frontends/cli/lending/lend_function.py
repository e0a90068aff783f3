"""Builds the pool command that runs a `module:function` worker, including the directories that it imports from."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Sequence
from importlib.machinery import PathFinder

from bootstrap.daemon.worker_code import FUNCTION_AGENT, INSTALLED
from mesh.agents.sandbox.tool_search import ask_program
from wire.errors import UsageError
from zenmesh.common import own_files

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
    return python, [os.getcwd(), *ask_program(python, "-P", "-c", "import sys; print(*sys.path, sep='\\n')")]


def function_command(reference: str, python: str, search: Sequence[str]) -> list[str]:
    """Return the command that runs a `module:function` worker. Raises UsageError.

    The command uses the interpreter `python` and the module search path `search`.
    """
    module, _, function = reference.partition(":")
    if module.endswith(".py") and any(os.path.isfile(os.path.join(directory, module)) for directory in search):
        raise UsageError(f"specify a module name instead of a file name: {module.removesuffix('.py')}:{function}")
    top = module.partition(".")[0]
    directories = [directory for directory in dict.fromkeys(map(os.path.abspath, search)) if _is_own(directory)]
    # The node provides `zenmesh`, so its source tree is only needed if the function is defined there.
    if own_files.ROOT in directories and PathFinder.find_spec(top, [own_files.ROOT]) is None:
        directories.remove(own_files.ROOT)
    return [python, *FUNCTION_AGENT, reference, *directories]


def _is_own(directory: str) -> bool:
    """Return True if a directory on the search path contains the user's code, rather than installed packages."""
    is_installed = os.path.basename(directory) in (*INSTALLED, "lib-dynload") or os.path.exists(f"{directory}/os.py")
    return os.path.isdir(directory) and not is_installed
