"""The names of projects on offer. `alice/api` is a full name, and `api` is enough while only Alice has one."""

from __future__ import annotations

import re
from collections.abc import Collection

from zenmesh.codes import Code, Coded
from zenmesh.errors import Rejected, UsageError

MAX_NAME = 32  # characters, without the owner
LETTERS = "A-Za-z0-9._-"
_LISTED = 10  # projects in one sentence


def default_name(repository: str) -> str:
    """Return the name of the project in this directory."""
    name = repository.rstrip("/").removesuffix("/.git").rpartition("/")[2].removesuffix(".git")
    return re.sub(f"[^{LETTERS}]+", "-", name).strip(".-")[:MAX_NAME] or "project"


def full_name(name: str, offered: Collection[str]) -> str:
    """Return the one of the full names `offered` that `name` means. Raises Rejected and UsageError."""
    found = [name] if name in offered else sorted(one for one in offered if one.partition("/")[2] == name)
    if len(found) > 1:
        raise UsageError(f"several projects are called {name}: name one of {', '.join(found[:_LISTED])}")
    if not found:
        there = ", ".join(sorted(offered)[:_LISTED]) + " and more" * (len(offered) > _LISTED)
        advice = f"there are: {there}" if offered else "an owner offers one with `zenmesh lend --works-on`"
        raise Rejected(Coded(Code.UNKNOWN_PROJECT, f"no project {name!r} is on offer to this swarm; {advice}"))
    return found[0]
