"""The agent program for a pool that was lent as `module:function`. It imports the function and runs it as an agent.

    python -P -m zenmesh.function_agent module:function DIRECTORY...

The directories are prepended to `sys.path`, except for those after a `...` argument, which are appended. Do not
rename this module: its name is stored in users' config.toml files.
"""

from __future__ import annotations

import os
import sys
from contextlib import redirect_stdout
from functools import reduce
from importlib import import_module

from zenmesh.agent import Agent, agent
from zenmesh.common.launch import IMPORTING
from zenmesh.common.release_imports import RELEASE_VARIABLE, import_from_release, split_search_path


def load(reference: str) -> Agent:
    """Import `module:function`. The function may be decorated with `agent`."""
    module, _, name = reference.partition(":")
    found = reduce(getattr, name.split("."), import_module(module))
    if isinstance(found, Agent):
        return found
    if not callable(found):
        raise TypeError(f"{reference} is not a function")
    return agent()(found)


def main(reference: str, *directories: str) -> None:
    del sys.argv[1:]  # the user's module may parse the command line
    before, after = split_search_path(directories)
    sys.path[:] = dict.fromkeys([*before, *sys.path, *after])
    if release := os.environ.pop(RELEASE_VARIABLE, ""):
        import_from_release(release)
    sys.dont_write_bytecode = True  # a .pyc file would hide an edit of the same size in the same second
    os.environ[IMPORTING] = reference
    with redirect_stdout(sys.stderr):  # standard output is the channel to the node
        worker = load(reference)
    del os.environ[IMPORTING]
    worker.run()


if __name__ == "__main__":
    main(*sys.argv[1:])
