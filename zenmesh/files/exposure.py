"""Finds the files that git ignored until an agent changed its rules.

The conversation excludes them. Otherwise an agent could get `.env` in its next turn by editing `.gitignore`.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from pathlib import Path

from zenmesh.files import git
from zenmesh.files.disk import opened, walk
from zenmesh.files.ignoring import Ignores
from zenmesh.files.patch import Patch
from zenmesh.files.paths import file_name, in_git, parents
from zenmesh.files.working_tree import WorkingTree


def changes_rules(paths: Iterable[bytes]) -> bool:
    """Return True if one of `paths` is a `.gitignore`."""
    return any(file_name(path) == ".gitignore" for path in paths)


def exposed(place: Path, known: set[bytes]) -> list[bytes]:
    """Return the files, or whole directories, that git shows in `place` beyond the `known` files."""
    used = {parent for path in known for parent in parents(path)}
    paths = set(git.repository_paths(place, lambda _: None)) - known
    return sorted({min((one for one in parents(path) if one not in used), default=path) for path in paths})


def exposed_by(patch: Patch, place: Path) -> list[bytes]:
    """The same for a patch that may have been applied by any means: judge by the rules that its sender had."""
    if patch.checkout is None or not changes_rules(patch.edits):
        return []
    ignores, known = Ignores(patch.checkout), set(patch.base_paths())

    def enter(directory: bytes) -> None:
        rules = patch.base(os.path.join(directory, b".gitignore"))
        ignores.enter(directory, rules.read() if rules else b"")

    with opened(place) as top:
        enter(b"")
        for found in walk(top):
            found.enter = not (in_git(found.name) or ignores.match(found.path, found.is_directory))
            if found.enter and found.is_directory:
                enter(found.path)
            elif found.enter:
                known.add(found.path)
        tree = WorkingTree(place, top)
        known.update(path for path, edit in patch.edits.items() if tree.get(path) in (edit.sent, edit.result))
    return exposed(place, known)


def pattern_of(path: bytes) -> str:
    """Return the pattern that excludes just this path."""
    return "/" + re.sub(r"[][*?\\ ]", r"\\\g<0>", os.fsdecode(path))
