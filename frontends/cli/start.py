"""Loads and runs a command or a node, without a traceback on Ctrl-C.

While modules are loading, which is most of a command's run time, Ctrl-C terminates the process through the default
signal handler. Once loading is complete, the command handles Ctrl-C itself.
"""

from __future__ import annotations

import atexit
import gc
import os
import signal
import sys
from contextlib import suppress
from importlib import import_module

from zenmesh_launcher import prefer_own_packages

_WRONG_USAGE = 2  # the exit code for an invalid option or setting
# Allocations between collections; a command may list every file in a repository and keep the list.
_YOUNG_OBJECTS = 50_000


def start(module: str, *arguments: str) -> int:
    """Load `module` of this package, run its `main`, and return the exit code."""
    handler = signal.getsignal(signal.SIGINT)
    plain = signal.SIG_IGN if handler is signal.SIG_IGN else signal.SIG_DFL  # background jobs ignore SIGINT
    signal.signal(signal.SIGINT, plain)
    gc.disable()  # importing creates little garbage
    prefer_own_packages()  # services and scripts installed by earlier releases start here, bypassing the launcher
    if module == "node_process":
        import_module("mesh.runtime.docstrings").omit_docstrings()
    run = import_module(f"frontends.cli.{module}").main
    if module == "main":  # not the node, which has its own settings
        gc.freeze()
        gc.set_threshold(_YOUNG_OBJECTS)
    gc.enable()
    signal.signal(signal.SIGINT, handler)
    code: int = run(*arguments)
    signal.signal(signal.SIGINT, plain)  # nothing is left to clean up
    gc.freeze()  # skip the full garbage collection at exit
    if code == _WRONG_USAGE and os.environ.get("ZENMESH_LAUNCHD_PID") == str(os.getpid()):
        # A restart cannot fix an invalid setting, and only exit code 0 stops launchd from restarting the node.
        return 0
    return code


def main() -> int:
    if os.getpid() == 1:
        import_module("frontends.cli.init_process").continue_in_child()
    codes: list[int] = []
    atexit.register(_skip_teardown, codes)  # registered first, so it runs last
    codes.append(start("main"))
    return codes[0]


def _skip_teardown(codes: list[int]) -> None:
    """Exit now if daemon threads are still running.

    Python before 3.11.6 crashes if one of them starts another thread while the interpreter is being finalized.
    """
    if codes and (threading := sys.modules.get("threading")) and threading.active_count() > 1:
        for stream in filter(None, (sys.stdout, sys.stderr)):
            with suppress(OSError, ValueError):
                stream.flush()
        os._exit(codes[0])


if __name__ == "__main__":
    sys.exit(start(*sys.argv[1:]))
