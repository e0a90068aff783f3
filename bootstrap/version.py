"""The release and the commit of this code, for `zenmesh version`."""

from __future__ import annotations

import subprocess
from pathlib import Path

from zenmesh._version import VERSION

__all__ = ["VERSION", "commit"]


def commit() -> str | None:
    """Return this code's git commit, with "-dirty" if it has changes. A wheel stores it in `commit.txt`."""
    package = Path(__file__).parent
    if (package / "commit.txt").exists():
        return (package / "commit.txt").read_text().strip()
    if not (package.parent / ".git").exists():  # git would answer for a repository further up
        return None
    command = ["git", "-C", str(package), "describe", "--always", "--abbrev=12", "--dirty", "--exclude=*"]
    try:
        ran = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    except OSError:
        return None
    return ran.stdout.strip() or None
