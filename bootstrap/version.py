"""The release and the commit of this code, for `zenmesh version`."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

from zenmesh.common.version import VERSION

__all__ = ["VERSION", "commit"]


def commit() -> str | None:
    """Return this code's git commit, with "-dirty" appended if there are uncommitted changes.

    Builds and `git archive` write the commit into `commit.txt`. In a checkout, that file contains a placeholder, so
    the commit is read from git.
    """
    package = Path(__file__).parent
    if not (noted := (package / "commit.txt").read_text().strip()).startswith("$"):
        return noted
    if not (package.parent / ".git").exists():  # otherwise git could report the commit of an enclosing repository
        return None
    command = ["git", "-C", str(package), "describe", "--always", "--abbrev=12", "--dirty", "--exclude=*"]
    # Inside a git hook, the GIT_* variables point to the hook's repository.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
    try:
        ran = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, env=environment)
    except OSError:
        return None
    return ran.stdout.strip() or None
