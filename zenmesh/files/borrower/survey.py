"""Scan a user's directory to find its files, as listed by git, and its current ignore rules."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cached_property, partial
from itertools import chain
from pathlib import Path

from zenmesh.common.manifest import Checkout, shown
from zenmesh.common.text import NOT_UTF8
from zenmesh.files.borrower import origins
from zenmesh.files.borrower.ignore_search import IgnoreSearch
from zenmesh.files.borrower.withheld import withheld_in
from zenmesh.files.git import git
from zenmesh.files.git.encrypted import encrypted_among
from zenmesh.files.git.git_rules import GitRules
from zenmesh.files.git.rules import Rules, matcher, under
from zenmesh.files.trees.background import in_background
from zenmesh.files.trees.disk import opened, parent_of, walk
from zenmesh.files.trees.errors import DirectoryError
from zenmesh.files.trees.memo import remembering
from zenmesh.files.trees.paths import IGNORE_FILE, links_from, parents


class DirectoryScan:
    """A scan of the directory `place`, either as a git repository or as plain files. `place` must be a resolved path.

    If `note` is true, the currently excluded paths are recorded for later scans. When scanning plain files,
    directories that match `exclude` are not searched. Raises DirectoryError or OSError.
    """

    def __init__(self, place: Path, *, repo: bool, note: bool = True, exclude: Sequence[str] = ()) -> None:
        self.place = place
        self.began_ns = time.time_ns()
        self.checkout: Checkout | None = None
        self.known = git.ListedPaths()
        self.git: GitRules | None = None
        self.encrypted: set[bytes] = set()  # encrypted in git, so their plain text is sent only if included
        self._ignored: list[bytes] = []  # untracked files and whole directories
        if repo:
            with remembering():
                ignored = in_background(partial(git.ignored_in, place))  # each of these calls lists the whole tree
                self.known = git.known_in(place)
                tracked = [path for path in self.known.tracked if path[-6:] == b"ignore"]
                has_own = any(path.endswith(IGNORE_FILE.encode()) for path in tracked)
                self._search = IgnoreSearch(place, self.known.submodules, tracked=has_own)
                self.checkout = self._checkout(for_sending=True)
                self.git = self._git_rules(self._checkout(for_sending=False), ignored(), tracked)
            listed = *self.known.tracked, *self.known.untracked, *self._ignored
            self.rules = self._search.rules(self._unsent(), listed=listed)
            self.encrypted = set(self._encrypted(self.known))
            held = *self._held(self.checkout.prefix, note), *sorted(map(os.fsdecode, self.encrypted))
            withheld = tuple(map(os.fsdecode, withheld_in(place, self.known)))
            self.rules = replace(self.rules, git=(self.git,), held=held, withheld=withheld)
        else:
            self._search = IgnoreSearch(place)
            with suppress(DirectoryError):  # no git, or no repository
                self.encrypted = set(self._encrypted(git.known_in(place)))
            held = tuple(sorted(map(os.fsdecode, self.encrypted)))
            self.rules = replace(self._search.rules(exclude=tuple(exclude)), held=held)

    def completed(self, rules: Rules) -> Rules:
        """Extend `rules` with the `.zenmeshignore` files in directories that the initial scan skipped.

        The scan skips ignored directories. However, an include pattern or a negated (`!`) exclude pattern can cause
        files in such a directory to be sent, so its ignore files must then be read too.
        """
        if not rules.include and not any(pattern.startswith("!") for pattern in rules.exclude):
            return rules
        entered = {parent for path in self.included(rules.include) for parent in parents(path)}
        return rules.joined(self._search.rules(self._unsent() - entered, rules.exclude))

    def rule_paths(self) -> set[bytes]:
        """Return the paths of all `.zenmeshignore` files, and of any symlinks that point to those files."""
        files = (os.fsencode(directory / IGNORE_FILE) for directory in self._search.directories)
        paths = (path for file in files for path in links_from(file, _target_of))
        return {os.path.relpath(path, os.fsencode(self.place)) for path in paths}

    def included(self, patterns: Sequence[str]) -> list[bytes]:
        """Return the ignored files that `patterns` match."""
        return list(filter(matcher(patterns), self._ignored_files)) if patterns else []

    def _encrypted(self, known: git.ListedPaths) -> Iterator[bytes]:
        for top in (b"", *known.submodules):
            inside = (path[len(top) :] for path in chain(known.tracked, known.untracked) if path.startswith(top))
            yield from (top + path for path in encrypted_among(self.place / os.fsdecode(top), inside))

    def _unsent(self) -> set[bytes]:
        return {*self._ignored, *(path.rstrip(b"/") for path in self.known.foreign)}

    @cached_property
    def _ignored_files(self) -> list[bytes]:
        return list(self._walk_ignored())

    def _walk_ignored(self) -> Iterator[bytes]:
        with opened(self.place) as top:
            for path in self._ignored:
                if not os.path.isdir(place := self.place / os.fsdecode(path)) or place.is_symlink():
                    yield path
                elif os.access(place, os.R_OK | os.X_OK):
                    with parent_of(top, path + b"/") as (inner, _):
                        yield from (found.path for found in walk(inner, path + b"/") if not found.is_directory)

    def _checkout(self, *, for_sending: bool) -> Checkout:
        tops = sorted(top.rstrip(b"/") for top in self.known.submodules)
        own, *inner = (
            git.checkout_of(self.place / os.fsdecode(top), for_sending=for_sending) for top in (b"", *tops)
        )
        return Checkout(own.prefix, own.ignores, tuple(tops), tuple(one.ignores[0] for one in inner))

    def _git_rules(
        self, checkout: Checkout, ignored: tuple[list[bytes], list[bytes]], files: list[bytes]
    ) -> GitRules:
        """Return a snapshot of git's ignore rules. `files` must include the path of every tracked `.gitignore`."""
        texts, tracked = [], []
        for top in (b"", *self.known.submodules):
            matched, others = git.ignored_in(self.place / os.fsdecode(top)) if top else ignored
            tracked += [top + path for path in matched]
            self._ignored += [top + path for path in others]
        paths = *files, *self.known.untracked, *self._ignored
        for path in sorted([path for path in paths if path.endswith(b".gitignore")]):
            if os.path.basename(path) == b".gitignore":
                file = self.place / os.fsdecode(path)
                if os.path.realpath(file) == str(file) and file.is_file():  # git does not follow symlinks to these
                    texts.append((path.removesuffix(b".gitignore"), file.read_bytes()))
        rules = GitRules.of(checkout, texts, tracked)
        self._check_encodings(rules)
        return replace(rules, ignore_case=git.ignores_case(self.place))

    def _check_encodings(self, rules: GitRules) -> None:
        """Refuse untracked files that are subject to rules in UTF-16, which git accepts but silently misreads."""
        for directory in (directory for directory, text in rules.texts if "\0" in text):
            if any((rules.prefix + os.fsdecode(path)).startswith(directory) for path in self.known.untracked):
                others = "" if directory else " (or .git/info/exclude, or your global ignore file)"
                raise DirectoryError(
                    f"git cannot apply your ignore rules, because {shown(os.fsencode(directory))}.gitignore{others}"
                    f" {NOT_UTF8}"
                )

    def _held(self, prefix: bytes, note: bool) -> tuple[str, ...]:
        """Return the untracked files that an earlier scan excluded, but that no ignore rule matches any more.

        These files stay excluded, so that editing an ignore file cannot cause a private file to be sent.
        """
        top = self.place.parents[prefix.count(b"/") - 1] if prefix else self.place
        noted = origins.left_out(top)
        held = under(noted, [prefix + path for path in self.known.untracked])
        if held:  # a recorded directory covers all its files, until git tracks one of them
            whole = {path for path in noted if path.startswith(prefix)}
            whole -= {parent for path in self.known.tracked for parent in parents(prefix + path)}
            held = sorted({min(whole.intersection(parents(path)), default=path) for path in held})
        excluded = self.rules.refused(self.known.untracked)
        if note:
            today = (prefix + path for path in (*self._ignored, *excluded))
            origins.note_left_out(top, {*(path for path in noted if not path.startswith(prefix)), *held, *today})
        inside = (path[len(prefix) :] for path in held)
        return tuple(os.fsdecode(path) for path in inside if path not in excluded)


def _target_of(path: bytes) -> bytes | None:
    return os.readlink(path) if os.path.islink(path) else None
