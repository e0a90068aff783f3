"""Check that a checkout, merge or rebase in the user's working tree is safe, before git starts it."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterable
from pathlib import Path

from zenmesh.common.manifest import shown
from zenmesh.files.git import git
from zenmesh.files.git.hooks import ENABLED_PROGRAMS, changed_program, check_programs
from zenmesh.files.git.versions import versions_in
from zenmesh.files.trees.disk import opened, walk
from zenmesh.files.trees.errors import DirectoryError
from zenmesh.files.trees.paths import parents


def check_checkout(top: Path, paths: Collection[bytes], commits: Iterable[str], source: str) -> None:
    """Raise DirectoryError if checking out `paths` from `commits` could run their code or destroy untracked files.

    `source` identifies the commits in messages.
    """
    check_programs(top, ENABLED_PROGRAMS, "checked out")
    if change := changed_program(top, paths):
        raise DirectoryError(
            f"nothing was checked out: {source} changes {change}. Review that change, then check it out with git"
        )
    # A merge or rebase overwrites ignored files, even with `--no-overwrite-ignore`.
    tracked = set(git.names(git.run(top, "ls-files", "-z").stdout))
    in_the_way = {one for path in paths for one in (path, *parents(path)) if _is_file(top, one)}
    directories = [path for path in paths if not _is_file(top, path) and (top / os.fsdecode(path)).is_dir()]
    # A file or symlink replaces a whole directory, even a submodule's.
    for path in sorted({path for commit in commits for path in versions_in(top, commit, directories)}):
        with opened(top / os.fsdecode(path)) as directory:
            inside = [one.path for one in walk(directory, path + b"/") if not one.is_directory]
        if inside and path in tracked:
            raise DirectoryError(
                f"nothing was checked out: {source} replaces {shown(path)} with a file, so git would delete that"
                " directory. Move its contents first, or run `git submodule deinit` if it is a submodule"
            )
        in_the_way.update(inside)
    for path in sorted(in_the_way - tracked):
        raise DirectoryError(
            f"nothing was checked out: git would overwrite your {shown(path)}, which is untracked. Move it first"
        )


def _is_file(top: Path, path: bytes) -> bool:
    return (file := top / os.fsdecode(path)).is_file() or file.is_symlink()
