"""Applies the result of a task to the directory that it was sent from."""

from __future__ import annotations

import os
from pathlib import Path

from zenmesh._manifest import Checkout, Kind
from zenmesh.files import exposure, git, origins
from zenmesh.files.disk import opened, parent_of
from zenmesh.files.errors import Conflict, DirectoryError, Report, Tell, explained
from zenmesh.files.merging import Merge
from zenmesh.files.patch import Change, Patch
from zenmesh.files.paths import in_git, parents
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
            new_rules = patch.checkout and exposure.changes_rules(merge.writes)
            known = {*git.repository_paths(place, lambda _: None), *merge.writes} if new_rules else None
            if done:
                tree.change(merge.writes)
        if patch.checkout is not None:
            added = [os.fsencode(change.path) for change in done if change.status in ("added", "renamed")]
            for path in git.ignored_among(place, added):
                report(path, "is new, and git ignores it. Warning: it was written, and `git status` does not show it")
        exposed = [] if known is None else exposure.exposed(place, known)
        for path in exposed:
            report(path, "is no longer ignored by git. Warning: a new task would send it")
    if origin is not None and origin.directory == str(place) and result.hex() not in origin.applied:
        origin.applied.append(result.hex())
        origin.exclude += map(exposure.pattern_of, exposed)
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


def _guard(patch: Patch, place: Path, tree: WorkingTree, report: Report) -> None:
    """Keep a dishonest lender from adding files that `git status` would not show, such as one in `.venv`."""
    git_directory = git.directory_of(place)  # `git init --separate-git-dir` may give it any name
    inside = os.fsencode(os.path.relpath(git_directory, place)).lower()
    for path in [path for path in patch.edits if inside in parents(path.lower())]:
        report(path, "belongs to a .git: left out")
        del patch.edits[path]

    def is_behind_link(path: bytes) -> bool:  # git refuses to judge such a path
        return any(blob and blob.kind is Kind.LINK for blob in map(tree.get, parents(path)))

    added = [path for path, edit in patch.edits.items() if edit.base is None and not is_behind_link(path)]
    new_rules = {path.rpartition(b"/")[0] for path in patch.edits if os.path.basename(path) == b".gitignore"}
    ignored = git.ignored_among(place, added)
    new_rules -= {path.rpartition(b"/")[0] for path in ignored if os.path.basename(path) == b".gitignore"}
    for path in ignored:
        if new_rules.isdisjoint((b"", *parents(path))):
            report(path, "is new, and git ignores it: left out")
            del patch.edits[path]
        else:
            report(path, "is new, and git ignored it before this change")
