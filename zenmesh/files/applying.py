"""Applies the result of a task to the directory that it was sent from."""

from __future__ import annotations

import os
import re
from pathlib import Path

from zenmesh._manifest import Checkout
from zenmesh.files import git, origins
from zenmesh.files.disk import opened, parent_of
from zenmesh.files.errors import Conflict, DirectoryError, Report, Tell, explained
from zenmesh.files.merging import Merge
from zenmesh.files.patch import Change, Patch
from zenmesh.files.paths import file_name, in_git, parents
from zenmesh.files.store import Chunks
from zenmesh.files.working_tree import WorkingTree


def apply(sent: bytes, result: bytes, store: Chunks, tell: Tell, directory: Path | None = None) -> list[Change]:
    """Merge a result into the working tree, all or nothing, and return what changed there.

    `directory` may be anywhere in a repository. By default it is where `sent` came from.

    Raises:
        Conflict: names each file that cannot be merged.
        DirectoryError: the result is damaged, or the disk refuses.
    """
    origin = origins.recall(sent)
    with Report(tell) as report, explained():
        patch = Patch(sent, result, store, report)
        place = place_of(patch.checkout, directory, origin)
        with explained(place), opened(place) as top:
            tree = WorkingTree(place, top)
            if patch.checkout is not None:
                _guard(patch, place, tree, report)
            merge = Merge(patch, tree)
            if merge.conflicts:
                raise Conflict(merge.conflicts)
            done = patch.describe({path: (tree.get(path), blob) for path, blob in merge.writes.items()})
            new_rules = patch.checkout and any(file_name(path) == ".gitignore" for path in merge.writes)
            known = {*git.repository_paths(place, lambda _: None), *merge.writes} if new_rules else None
            if done:
                tree.change(merge.writes)
        exposed = [] if known is None else _exposed(place, known)
        for path in exposed:
            report(path, "is no longer ignored by git. Warning: a new task would send it")
    if origin is not None and origin.directory == str(place) and result.hex() not in origin.applied:
        origin.applied.append(result.hex())
        origin.exclude += ["/" + re.sub(r"[][*?\\ ]", r"\\\g<0>", os.fsdecode(path)) for path in exposed]
        origins.remember(sent, origin)
    return done


def place_of(checkout: Checkout | None, directory: Path | None, origin: origins.Origin | None) -> Path:
    """Return the directory that stands for a sent tree now. Raises DirectoryError and OSError."""
    if directory is None:
        if origin is None or not os.path.isdir(origin.directory):
            what = "was sent by another user or machine" if origin is None else f"is no longer at {origin.directory}"
            raise DirectoryError(f"the task's directory {what}: name it with --repo")
        directory = Path(origin.directory)
    if checkout is not None:
        directory = git.top_of(directory)
        with explained(directory), opened(directory) as top, parent_of(top, checkout.prefix + b"file"):
            directory /= os.fsdecode(checkout.prefix.rpartition(b"/")[0])  # it exists, and no link leads there
    place = Path(os.path.realpath(directory))
    if in_git(os.fsencode(place)):
        raise DirectoryError(f"{directory} lies in a .git")
    return place


def _exposed(place: Path, known: set[bytes]) -> list[bytes]:
    """Return the files, or whole directories, that git ignored until the agent changed its rules.

    The conversation excludes them. Otherwise an agent could get `.env` in its next turn by editing `.gitignore`.
    """
    used = {parent for path in known for parent in parents(path)}
    paths = set(git.repository_paths(place, lambda _: None)) - known
    return sorted({min((one for one in parents(path) if one not in used), default=path) for path in paths})


def _guard(patch: Patch, place: Path, tree: WorkingTree, report: Report) -> None:
    """Keep a dishonest lender from adding files that `git status` would not show, such as one in `.venv`."""
    git_directory = git.directory_of(place)  # `git init --separate-git-dir` may give it any name
    inside = os.fsencode(os.path.relpath(git_directory, place)).lower()
    for path in [path for path in patch.edits if inside in parents(path.lower())]:
        report(path, "belongs to a .git: left out")
        del patch.edits[path]
    added = [
        path for path, edit in patch.edits.items() if edit.base is None and not any(map(tree.get, parents(path)))
    ]
    new_rules = {path.rpartition(b"/")[0] for path in patch.edits if os.path.basename(path) == b".gitignore"}
    ignored = git.ignored_among(place, added)
    new_rules -= {path.rpartition(b"/")[0] for path in ignored if os.path.basename(path) == b".gitignore"}
    for path in ignored:
        if new_rules.isdisjoint((b"", *parents(path))):
            report(path, "is new, and git ignores it: left out")
            del patch.edits[path]
        else:
            report(path, "is new, and git ignored it before this change: `git status` may not show it")
