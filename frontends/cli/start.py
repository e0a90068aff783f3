"""Loads and runs a command or a node, without a traceback on Ctrl-C.

While modules load, which is most of a command's time, Ctrl-C ends the process like any other program. Afterwards the
command handles it.
"""

from __future__ import annotations

import gc
import os
import signal
import sys
from importlib import import_module

from zenmesh_launcher import prefer_own_packages

_WRONG_USAGE = 2  # the exit code for a wrong option or setting
_YOUNG_OBJECTS = 50_000  # between two collections: a command lists every file of a repository, and keeps the list


def start(module: str, *arguments: str) -> int:
    """Load `module` of this package, run its `main`, and return the exit code."""
    handler = signal.getsignal(signal.SIGINT)
    plain = signal.SIG_IGN if handler is signal.SIG_IGN else signal.SIG_DFL  # background jobs ignore SIGINT
    signal.signal(signal.SIGINT, plain)
    gc.disable()  # loading makes little garbage
    prefer_own_packages()  # services and scripts that earlier releases installed start here, without the launcher
    run = import_module(f"frontends.cli.{module}").main
    if module == "main":  # not the node, which has its own settings
        gc.freeze()
        gc.set_threshold(_YOUNG_OBJECTS)
    gc.enable()
    signal.signal(signal.SIGINT, handler)
    code: int = run(*arguments)
    signal.signal(signal.SIGINT, plain)  # nothing is left to clean up
    gc.freeze()  # or Python would search all objects for garbage before it exits
    if code == _WRONG_USAGE and os.environ.get("ZENMESH_LAUNCHD_PID") == str(os.getpid()):
        return 0  # a wrong setting stays wrong, and only this code keeps launchd from restarting the node
    return code


def main() -> int:
    return start("main")


if __name__ == "__main__":
    sys.exit(start(*sys.argv[1:]))
