"""Stand-ins: a home's real node with a change, run as its own process in place of `zenmesh run`.

    home.launch = launching("tests.support.crashing_node", word)  # from the next start, that module is the node

    if __name__ == "__main__":                                  # in that module:
        stand_in(sys.argv[1:], change)

`change` gets `word` and the home before the node is built. Its result wraps the node's network; None leaves the
network unchanged.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

from bootstrap.home.home import Home
from bootstrap.run_options import RunOptions
from tests.support.processes import QUICK, Launch, Process

if TYPE_CHECKING:
    from bootstrap.daemon.daemon import Between

Change = Callable[[str, Home], "Between | None"]


def launching(module: str, word: str) -> Launch:
    """Return a launcher for the stand-in of `module`."""

    def launch(command: list[str], **options: Any) -> Process:
        arguments = command[command.index("run") + 1 :]
        return QUICK([sys.executable, "-m", module, word, *arguments], **options)

    return launch


def stand_in(arguments: list[str], change: Change) -> None:
    """Run a home's node with the change, until stopped."""
    parser = argparse.ArgumentParser()
    parser.add_argument("word")
    parser.add_argument("--home", type=Path, required=True)
    parser.add_argument("--listen", action="append", default=[])
    parser.add_argument("--mdns", action=argparse.BooleanOptionalAction)
    told = parser.parse_args(arguments)

    from mesh.runtime.stubs import import_libp2p_lean

    import_libp2p_lean()  # before any module that libp2p shares with us is really imported
    from bootstrap.daemon.daemon import run_daemon

    home = Home.open(told.home)
    options = RunOptions(listen=tuple(told.listen), mdns=told.mdns)
    run_daemon(home, options, between=change(told.word, home))
