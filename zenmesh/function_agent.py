"""The agent program for a pool that was lent as `module:function`. It imports the function and runs it as an agent.

    python -P -m zenmesh.function_agent module:function DIRECTORY...

The directories are prepended to `sys.path`, except for those after a `...` argument, which are appended. Do not
rename this module: its name is stored in users' config.toml files.
"""

from __future__ import annotations

import os
import sys
import threading
from functools import reduce
from importlib import import_module

from zenmesh.agent import Agent, agent
from zenmesh.agent.current import shared_slots
from zenmesh.agent.process.connection import claim_standard_streams
from zenmesh.common.launch import DRY_RUN, IMPORTING
from zenmesh.common.release_imports import RELEASE_VARIABLE, import_from_release, split_search_path

EXIT_S = 5.0  # after an uncaught exception, how long the user's threads and exit handlers may delay the exit


def load(reference: str) -> Agent:
    """Import `module:function`. The function may be decorated with `agent`."""
    module, _, name = reference.partition(":")
    found = reduce(getattr, name.split("."), import_module(module))
    if isinstance(found, Agent):
        return found
    if not callable(found):
        raise TypeError(f"{reference} is not a function")
    return agent()(found)


def _use_release() -> None:
    if release := os.environ.get(RELEASE_VARIABLE):
        import_from_release(release)
    sys.dont_write_bytecode = True  # a .pyc file would hide an edit of the same size in the same second


def main(reference: str, *directories: str) -> None:
    del sys.argv[1:]  # the user's module may parse the command line
    before, after = split_search_path(directories)
    sys.path[:] = dict.fromkeys([*before, *sys.path, *after])
    _use_release()
    claim_standard_streams()  # before the user's module can use or replace them
    if shared_slots():
        from zenmesh.agent.process import patches

        patches.install()  # before the user's module can import the functions that this patches
    try:
        os.environ[IMPORTING] = reference
        worker = load(reference)
        del os.environ[IMPORTING]
        if os.environ.pop(DRY_RUN, None):
            from zenmesh.agent.dry_run.run import serve

            serve(worker)
        else:
            worker.run()
    except BaseException:
        # Python waits for non-daemon threads before it exits, and until then the node cannot detect the failure.
        timer = threading.Timer(EXIT_S, os._exit, (1,))
        timer.daemon = True
        timer.start()
        raise


if __name__ == "__main__":
    main(*sys.argv[1:])
elif __name__ == "__mp_main__":  # a child that `multiprocessing` has started with "spawn" or "forkserver"
    _use_release()
