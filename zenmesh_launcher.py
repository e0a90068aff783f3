"""Launches the `zenmesh` command, and every process that runs one of zenmesh's modules.

    python -P -m zenmesh_launcher MODULE ARGUMENTS...

A user's project may have its own `bootstrap.py` or `mesh/`, in the current directory or on $PYTHONPATH, which would
shadow zenmesh's packages. This module is installed next to them under a unique name, so it cannot be shadowed. It
initially imports only built-in modules.
"""

import os
import sys

_PACKAGES = ("bootstrap", "chaos", "consensus", "crdt", "frontends", "lending", "mesh", "wire", "zenmesh")


def prefer_own_packages() -> None:
    """Search $PYTHONPATH last, so that it can add libraries but not replace them. Agents receive it unchanged."""
    root = os.path.dirname(os.path.abspath(__file__))
    named = os.environ.get("PYTHONPATH")
    foreign = {os.path.abspath(path) for path in named.split(os.pathsep)} - {root} if named else set()
    sys.path.sort(key=foreign.__contains__)
    if root not in sys.path:
        sys.path.insert(0, root)
    _pin_packages(root)


def _pin_packages(root: str) -> None:
    """Import zenmesh's packages only from `root`, even if a project in the same environment uses their names."""
    from importlib.machinery import ModuleSpec, PathFinder

    class Finder:
        @staticmethod
        def find_spec(name: str, path: object = None, target: object = None) -> ModuleSpec | None:
            return PathFinder.find_spec(name, [root]) if name in _PACKAGES else None

    sys.meta_path.insert(sys.meta_path.index(PathFinder), Finder)


def reset_signals() -> None:
    """Undo the signal settings that this process has inherited, so that it behaves the same under any parent.

    For example, a blocked SIGTERM would prevent it from stopping, and an ignored SIGCHLD would hide the exit status
    of its children. SIGHUP, SIGINT and SIGQUIT may stay ignored, as `nohup` and shells intend for background jobs.
    """
    import signal

    for number in (signal.SIGCHLD, signal.SIGTERM, signal.SIGALRM, signal.SIGUSR1, signal.SIGUSR2):
        signal.signal(number, signal.SIG_DFL)
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # as at Python's startup, so that a failed write raises OSError
        signal.signal(number, signal.SIG_IGN)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())


def run(module: str = "frontends.cli") -> None:
    """Run a module as `python -m` does."""
    prefer_own_packages()
    reset_signals()
    import runpy

    runpy.run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    run(sys.argv.pop(1))
