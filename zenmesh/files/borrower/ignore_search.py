"""Find every `.zenmeshignore` that applies to a directory: in it, below it, or above it in its repository.

All functions raise DirectoryError for a file that cannot be parsed unambiguously, and may raise OSError.
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Callable, Collection, Container, Iterator
from pathlib import Path

from zenmesh.common.manifest import MAX_PATH, shown
from zenmesh.files.borrower.spellings import folded
from zenmesh.files.git import git
from zenmesh.files.git.ignore_text import MISNAMED, is_misnamed, may_name_it
from zenmesh.files.git.rules import IgnoreFile, Rules, ignore_file_of, validate_ignore_file
from zenmesh.files.trees.disk import REPLACED, opened
from zenmesh.files.trees.errors import DirectoryError
from zenmesh.files.trees.paths import IGNORE_FILE, parents

_LINK = b"120000"


class IgnoreSearch:
    """Searches for the ignore files that apply to the directory `place`, which must be a resolved path.

    `submodules` lists the submodules below `place`. Pass `tracked=False` if git is known to track no `.zenmeshignore`
    below `place`.
    """

    def __init__(self, place: Path, submodules: Collection[bytes] = (), *, tracked: bool = True) -> None:
        self._place = place
        tops = list(_tops_above(place))
        self._above = [one for one in place.parents if tops and one.is_relative_to(tops[-1])]
        inner = (place / os.fsdecode(top) for top in submodules)
        asked = (*tops, *inner) if tracked else [top for top in tops if top != place]
        self._sparse = {directory: text for top in asked for directory, text in _only_in_git(top, place)}
        self.directories: list[Path] = []  # the directories that have an ignore file on disk

    def rules(
        self, skipped: Container[bytes] = (), exclude: tuple[str, ...] = (), listed: Collection[bytes] | None = None
    ) -> Rules:
        """Return the rules from all ignore files. Directories that are in `skipped` or are excluded are not searched.

        To speed up the search, pass all paths outside the skipped directories as `listed`. Only the directories that
        may contain an ignore file are then read.
        """
        parents = None if listed is None else _parent_directories(self._place, listed)

        def is_skipped(directory: bytes) -> bool:
            return directory in skipped or (parents is not None and folded(directory) not in parents)

        own = self._text_in(self._place)
        found = [self._file(one, text) for one in self._above if (text := self._text_in(one))]
        found += [self._file(one, text) for one, text in self._sparse.items() if self._place in one.parents]
        found += self._below(Rules(exclude, (), (own,), other_ignore_files=tuple(found)).exclusion(), is_skipped)
        return Rules(ignore_files=(own,), other_ignore_files=tuple(sorted(set(found))))

    def _below(
        self, is_excluded: Callable[[bytes], bool], is_skipped: Callable[[bytes], bool]
    ) -> Iterator[IgnoreFile]:
        waiting = [(b"", [is_excluded])]
        with opened(self._place) as top:
            while waiting:
                path, tests = waiting.pop()
                directories, names = _listed(top, path)
                has_typo = may_name_it("/".join(names)) and any(map(is_misnamed, names))
                if path and (IGNORE_FILE in names or IGNORE_FILE in directories or has_typo):
                    directory = self._place / os.fsdecode(path)
                    yield (file := self._file(directory, self._text_in(directory)))
                    tests = [*tests, file.exclusion()]
                for inner in (path + os.fsencode(name) for name in directories if name != ".git"):
                    if not is_skipped(inner) and not any(test(inner + b"/") for test in tests):
                        waiting.append((inner + b"/", tests))

    def _text_in(self, directory: Path) -> str:
        if os.access(directory, os.R_OK):
            for name in filter(is_misnamed, sorted(os.listdir(directory))):
                if not (directory / name).is_dir():
                    raise DirectoryError(f"{shown(os.fsencode(directory / name))} {MISNAMED}")
        if not os.path.lexists(directory / IGNORE_FILE):
            return self._sparse.get(directory, "")
        self.directories.append(directory)
        return ignore_file_of(directory)

    def _file(self, directory: Path, text: str) -> IgnoreFile:
        if directory.is_relative_to(self._place):
            return IgnoreFile(text, below=f"{directory.relative_to(self._place)}/")
        return IgnoreFile(text, above=f"{self._place.relative_to(directory)}/")


def _parent_directories(place: Path, listed: Collection[bytes]) -> set[bytes]:
    """Return the directories that must be searched for a `.zenmeshignore`, or for a misspelling of that name.

    The result includes their parent directories, and all paths are case-folded.
    """
    names = defaultdict[bytes, list[bytes]](list)
    for path in listed:
        directory, _, name = path.rpartition(b"/")
        names[directory].append(name)
    top, own = os.fsencode(place), IGNORE_FILE.encode()
    found = [
        directory
        for directory in {parent for one in names for parent in parents(one + b"/")}
        if may_name_it(os.fsdecode(b"/".join(names.get(directory, ()))))
        or os.path.lexists(b"/".join((top, directory, own)))  # git does not list pipes or empty directories
    ]
    return {folded(parent) for directory in found for parent in parents(directory + b"/")}


def _listed(top: int, path: bytes) -> tuple[list[str], list[str]]:
    """List the directory `path`, returning the names of its subdirectories and of its other entries.

    Both lists are empty if the directory is inaccessible. Such a directory is not sent, so its ignore files do not
    matter.
    """
    directories, others = list[str](), list[str]()
    try:
        if len(path) < MAX_PATH:
            with opened(path + b".", top) as handle, os.scandir(handle) as entries:
                for entry in entries:
                    (directories if entry.is_dir(follow_symlinks=False) else others).append(entry.name)
    except OSError as error:
        if not isinstance(error, PermissionError) and error.errno not in REPLACED:
            raise
    return directories, others


def _tops_above(place: Path) -> Iterator[Path]:
    """Yield the root of the repository that contains `place`, and of each superproject above it."""
    tops = [one for one in (place, *place.parents) if os.path.lexists(one / ".git")]
    for top in tops:
        yield top
        if top == tops[-1] or not _ask(top, "rev-parse", "--show-superproject-working-tree"):
            return


def _only_in_git(top: Path, place: Path) -> Iterator[tuple[Path, str]]:
    """Yield the directory and text of each applicable ignore file that is in git but missing on disk.

    Such files occur in a sparse checkout.
    """
    for row in git.names(_ask(top, "ls-files", "-z", "-t", "--stage", "--", f":(glob)**/{IGNORE_FILE}")):
        about, _, path = row.partition(b"\t")
        (tag, mode, blob, _), file = about.split(), top / os.fsdecode(path)
        holds = place.is_relative_to(file.parent) or file.is_relative_to(place)
        if tag == b"S" and holds and not os.path.lexists(file):
            name = shown(os.fsencode(file))
            if mode == _LINK:
                raise DirectoryError(f"{name} is a symlink that is missing from your sparse checkout: check it out")
            yield file.parent, validate_ignore_file(git.run(top, "cat-file", "blob", blob.decode()).stdout, name)


def _ask(top: Path, *arguments: str) -> bytes:
    """Return git's output, or b"" if git is missing or rejects the repository, since `--dir` works without git."""
    try:
        plain = dict.fromkeys(("GIT_LITERAL_PATHSPECS", "GIT_NOGLOB_PATHSPECS"), "0")
        return git.run(top, *arguments, variables=plain).stdout
    except DirectoryError:
        return b""
