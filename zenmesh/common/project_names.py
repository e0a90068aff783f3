"""Resolve project names. `alice/api` is a full name, and `api` is enough if no other owner uses it."""

from __future__ import annotations

import re
from collections.abc import Collection

from zenmesh.codes import Code, Coded
from zenmesh.errors import Rejected, UsageError

MAX_NAME = 32  # characters, without the owner
LETTERS = "A-Za-z0-9._-"
_LISTED = 10  # maximum number of projects listed in one message


def default_name(repository: str) -> str:
    """Derive a default project name from a repository path."""
    name = repository.rstrip("/").removesuffix("/.git").rpartition("/")[2].removesuffix(".git")
    return re.sub(f"[^{LETTERS}]+", "-", name).strip(".-")[:MAX_NAME] or "project"


def full_name(name: str, offered: Collection[str]) -> str:
    """Resolve `name` to one of the full names in `offered`. Raises Rejected or UsageError."""
    found = [name] if name in offered else sorted(one for one in offered if one.partition("/")[2] == name)
    if len(found) > 1:
        raise UsageError(f"project name {name} is ambiguous: specify one of {', '.join(found[:_LISTED])}")
    if not found:
        there = ", ".join(sorted(offered)[:_LISTED]) + " and more" * (len(offered) > _LISTED)
        advice = (
            f"available projects: {there}"
            if offered
            else "an owner can offer a project with `zenmesh lend --works-on`"
        )
        raise Rejected(Coded(Code.UNKNOWN_PROJECT, f"no project {name!r} is available to this swarm; {advice}"))
    return found[0]
