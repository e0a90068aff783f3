"""The step at startup that converts the files of earlier releases. `lending/protocol/upgrade.py` converts records.

The home keeps its format, so that 0.11 can still open it. A conversion that a crash interrupts is repeated.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from bootstrap.home.home import Home
from lending.workspaces.workspace import CURRENT
from wire.errors import ZenmeshError
from zenmesh import files


def upgrade_files(home: Home) -> None:
    """Convert the home's files. The caller must hold its lock, because an older node would still be using them."""
    private = home.agents / ".private"
    with suppress(OSError, ZenmeshError):
        files.remove(private / "packages")  # the copies that 0.8 made
    for link in [*private.glob("agents/*/attempt"), *private.glob("agents/*/attempt-*")]:
        with suppress(OSError):  # the attempt then starts from scratch
            _replace_attempt_link(link)


def _replace_attempt_link(link: Path) -> None:
    """Before 0.11, a symlink `attempt` or `attempt-AGENT.SUFFIX` named the attempt that owns an agent's files."""
    agent, _, suffix = link.name.removeprefix("attempt").rpartition(".")
    attempt = os.readlink(link)
    with link.with_name(CURRENT + agent).open("w") as file:
        file.write(f"{attempt} {suffix}\n")
        file.flush()
        os.fsync(file.fileno())
    link.unlink()
