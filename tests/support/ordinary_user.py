"""Lets a test that runs as root start programs as an ordinary user."""

from __future__ import annotations

import stat
import sys
from pathlib import Path

from tests.support import npm
from tests.support.documents import ROOT

NOBODY = 65534
AS_NOBODY = "setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"


def readable_by_all(*others: Path) -> list[str | Path]:
    """Return the bubblewrap options that let any user read the tests and their programs, also in root's home."""
    needed = sorted({Path(path).resolve() for path in (ROOT, sys.prefix, sys.base_prefix, npm.CACHE, *others)})
    closed = {above for path in needed for above in path.parents if not above.stat().st_mode & stat.S_IXOTH}
    words: list[str | Path] = [word for path in sorted(closed) for word in ("--tmpfs", path)]
    for path in needed:
        words += [*(word for above in reversed(path.parents) for word in ("--dir", above)), "--ro-bind", path, path]
    return words
