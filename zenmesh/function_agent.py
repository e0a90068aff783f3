"""The agent program for a pool that was lent as `module:function`. It imports the function and runs it as an agent.

    python -P -m zenmesh.function_agent module:function DIRECTORY...

The directories are prepended to `sys.path`. Do not rename this module: its name is stored in users' config.toml
files.
"""

from __future__ import annotations

import os
import sys
from contextlib import redirect_stdout
from functools import reduce
from importlib import import_module

from zenmesh.agent import Agent, agent
from zenmesh.common.launch import IMPORTING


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
    sys.path[:0] = directories
    sys.dont_write_bytecode = True  # a .pyc file would hide an edit of the same size in the same second
    os.environ[IMPORTING] = reference
    with redirect_stdout(sys.stderr):  # standard output is the channel to the node
        worker = load(reference)
    del os.environ[IMPORTING]
    worker.run()


if __name__ == "__main__":
    main(*sys.argv[1:])
