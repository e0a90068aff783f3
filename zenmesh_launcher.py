"""Launches the `zenmesh` command, and every process that runs one of zenmesh's modules.

    python -P -m zenmesh_launcher MODULE ARGUMENTS...

A user's project may have its own `bootstrap.py` or `mesh/`, in the current directory or on $PYTHONPATH, which would
shadow zenmesh's packages. This module is installed next to them under a unique name, so it cannot be shadowed. It
initially imports only built-in modules.
"""

import os
import sys


def prefer_own_packages() -> None:
    """Search $PYTHONPATH last, so that it can add libraries but not replace them. Agents receive it unchanged."""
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
