"""Functions of the former `zenmesh.files.exposure`, kept only for the compatibility aliases in `zenmesh._renamed`.

zenmesh itself uses `files.rules`.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from pathlib import Path

from zenmesh.files.borrower.patch import Patch
from zenmesh.files.git import git
from zenmesh.files.git.rules import outermost
from zenmesh.files.trees.paths import file_name


def changes_rules(paths: Iterable[bytes]) -> bool:
    """Return True if one of `paths` is a `.gitignore`."""
    return any(file_name(path) == ".gitignore" for path in paths)


def exposed(place: Path, known: set[bytes]) -> list[bytes]:
    """Return the files in the directory `place` that git does not ignore and that are not in the set `known`.

    If a subdirectory contains no known files, the result lists that subdirectory instead of its files.
    """
    return outermost(set(git.repository_paths(place, lambda _: None)) - known, known)


def exposed_by(patch: Patch, place: Path) -> list[bytes]:
    """Return the paths in the directory `place` that the conversation's rules exclude but git does not ignore."""
    paths = set() if patch.conversation.sent.checkout is None else set(git.repository_paths(place, lambda _: None))
    refused = patch.conversation.rules.refused(paths)
    return outermost(refused, paths - refused.keys())


def pattern_of(path: bytes) -> str:
    """Return the ignore pattern that matches only this path."""
    return "/" + re.sub(r"[][*?\\ ]", r"\\\g<0>", os.fsdecode(path))
