"""Starts the command `zenmesh`, and each process that runs one of zenmesh's modules.

    python -P -m zenmesh_launcher MODULE ARGUMENTS...

A user's project may have a `bootstrap.py` or a `mesh/` too, in the current directory or on $PYTHONPATH. Nothing hides
this module, since it lies beside zenmesh's packages under a name of its own. It first imports only built-in modules.
"""

import os
import sys


def prefer_own_packages() -> None:
    """Search $PYTHONPATH last. It may still add a library, but it cannot replace one. Agents get it unchanged."""
    root = os.path.dirname(os.path.abspath(__file__))
    named = os.environ.get("PYTHONPATH")
    foreign = {os.path.abspath(path) for path in named.split(os.pathsep)} - {root} if named else set()
    sys.path.sort(key=foreign.__contains__)
    if root not in sys.path:
        sys.path.insert(0, root)


def run(module: str = "frontends.cli") -> None:
    """Run a module as `python -m` does."""
    prefer_own_packages()
    import runpy

    runpy.run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    run(sys.argv.pop(1))
