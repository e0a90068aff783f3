"""Decide which files may be sent. The user's ignore rules must have allowed a file throughout the conversation.

A conversation stores every version of the ignore rules that it has seen, and a file must pass all of them. An agent
therefore cannot cause a private file to be sent by editing an ignore file, regardless of how that edit is applied.
"""

from __future__ import annotations

import os
import re
import stat
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import cache
from pathlib import Path
from typing import TypeVar

from zenmesh.common.manifest import MIB, shown
from zenmesh.common.text import NOT_UTF8, saved_text
from zenmesh.files.git.git_rules import GitRules
from zenmesh.files.git.ignore_text import flaw_in, patterns_in
from zenmesh.files.git.ignoring import never_matches, rules_of
from zenmesh.files.trees.errors import DirectoryError
from zenmesh.files.trees.paths import IGNORE_FILE, parents


class Refusal(StrEnum):
    """The reason why a path was rejected. Each value is a phrase that follows the path in a message."""

    EXCLUDED = f"is excluded by --exclude or {IGNORE_FILE}"
    IGNORED = "is ignored by git"
    HELD = "was not sent with an earlier task"
    WITHHELD = "may contain a secret"
    NOT_CHECKED = "was not covered by the check"


MAX_IGNORE_BYTES = MIB

T = TypeVar("T")


@dataclass(frozen=True, order=True)
class IgnoreFile:
    """A `.zenmeshignore` file in a parent directory or a subdirectory of the sent directory.

    For a file in a parent directory, `above` is the path from there down to the sent directory. For a file in a
    subdirectory, `below` is the path of that subdirectory. Each path ends with a slash unless it is empty.
    """

    text: str
    above: str = ""  # the path from the ignore file's directory down to the sent directory
    below: str = ""  # the path from the sent directory down to the ignore file's directory

    def exclusion(self) -> Callable[[bytes], bool]:
        """Return a predicate for whether this file excludes a path, which must start with `below`."""
        matches, above, start = matcher(patterns_in(self.text)), os.fsencode(self.above), len(os.fsencode(self.below))
        return lambda path: matches(above + path[start:])


@dataclass(frozen=True)
class Rules:
    """The rules for which files a conversation may send. Paths and patterns are relative to the sent directory."""

    exclude: tuple[str, ...] = ()
    include: tuple[str, ...] = ()  # overrides `git`, `held` and `withheld`, but never an exclude
    ignore_files: tuple[str, ...] = ()  # each version of the sent directory's `.zenmeshignore`
    git: tuple[GitRules, ...] = ()  # each version of git's rules
    held: tuple[str, ...] = ()  # files and directories that are not sent, although no rule matches them now
    # Each version of the ignore files in other directories; no `!` elsewhere overrides them.
    other_ignore_files: tuple[IgnoreFile, ...] = ()
    withheld: tuple[str, ...] = ()  # files whose current contents are private; recomputed by each scan

    @property
    def has_exclusions(self) -> bool:
        return bool(self.exclude or any(self.ignore_files) or self.other_ignore_files)

    @property
    def lasting(self) -> Rules:
        """A copy of these rules without `withheld`, the list of files that are excluded because of their contents."""
        return replace(self, withheld=())

    def joined(self, other: Rules) -> Rules:
        """Return the combined rules: a file must pass both these and `other`."""
        return Rules(
            (*(old for old in self.exclude if old not in other.exclude), *other.exclude),  # the last match wins
            _union(self.include, other.include),
            _union(self.ignore_files, other.ignore_files),
            _union(self.git, other.git),
            _union(self.held, other.held),
            _union(self.other_ignore_files, other.other_ignore_files),
            _union(self.withheld, other.withheld),
        )

    def refused(self, paths: Collection[bytes], passed: GitRules | None = None) -> dict[bytes, str]:
        """Map each file that must not be sent to the reason.

        `passed` contains git ignore rules that have already been checked, and so can be skipped.
        """
        found: dict[bytes, str] = dict.fromkeys(under(map(os.fsencode, self.withheld), paths), Refusal.WITHHELD)
        found |= dict.fromkeys(under(map(os.fsencode, self.held), paths), Refusal.HELD)
        for rules in self.git:
            if rules != passed:
                found |= dict.fromkeys(rules.ignored_among(paths), Refusal.IGNORED)
        for path in list(filter(matcher(self.include), found)):
            del found[path]
        if self.has_exclusions:
            found |= dict.fromkeys(filter(self.exclusion(), paths), Refusal.EXCLUDED)
        return found

    def exclusion(self) -> Callable[[bytes], bool]:
        """Return a predicate for whether a path is excluded. Directories must have a trailing slash."""
        own = ([*patterns_in(text), *self.exclude] for text in self.ignore_files or [""])
        tests = defaultdict(list, {b"": [matcher(patterns) for patterns in own if patterns]})
        for file in self.other_ignore_files:
            tests[os.fsencode(file.below).rstrip(b"/")].append(file.exclusion())
        if len(tests) == 1 and len(tests[b""]) <= 1:
            return tests[b""][0] if tests[b""] else matcher(())

        @cache
        def tests_in(directory: bytes) -> list[Callable[[bytes], bool]]:
            return [test for one in {b"", directory, *parents(directory)} for test in tests.get(one, ())]

        return lambda path: any(test(path) for test in tests_in(path.rstrip(b"/").rpartition(b"/")[0]))


def matcher(patterns: Sequence[str]) -> Callable[[bytes], bool]:
    """Return a predicate for whether `patterns` match a path or one of its parents. Raises DirectoryError."""
    if not patterns:
        return lambda path: False
    lines = [pattern[1:] if pattern.startswith("./") else pattern for pattern in patterns]  # from shell completion
    for line in lines:
        if not line.startswith("#") and (why := never_matches(line)):
            raise DirectoryError(f"invalid pattern {line!r} in --exclude, --include or {IGNORE_FILE}: {why}")
    rules = list(rules_of(lines))[::-1]
    # Most names match no rule's last component, and one combined expression rules them out quickly.
    endings = re.compile("|".join({last.pattern if (last := rule.parts[-1]) else "" for rule in rules}))

    def matches(path: bytes, is_directory: bool) -> bool:
        names = os.fsdecode(path).split("/")
        if not endings.match(names[-1]):
            return False
        fitting = (rule for rule in rules if (is_directory or not rule.directories_only) and rule.matches(names))
        return next((rule.ignores for rule in fitting), False)

    directory = cache(lambda path: matches(path, True))
    holds = cache(lambda above: any(map(directory, parents(above + b"/"))))
    return lambda path: holds(path.rpartition(b"/")[0]) or (path[-1:] not in b"/" and matches(path, False))


def under(places: Iterable[bytes], paths: Iterable[bytes]) -> list[bytes]:
    """Return the paths that are equal to or inside one of `places`."""
    known = set(places)
    is_inside = cache(lambda directory: not known.isdisjoint(parents(directory + b"/file")))
    return [path for path in paths if path in known or is_inside(path.rpartition(b"/")[0])] if known else []


def outermost(paths: Collection[bytes], others: Iterable[bytes]) -> list[bytes]:
    """Shorten a list of paths by collapsing whole directories.

    Each path is replaced by its outermost ancestor directory that contains none of the paths in `others`.
    """
    used = {parent for path in others for parent in parents(path)} if paths else set()
    return sorted({min((one for one in parents(path) if one not in used), default=path) for path in paths})


def ignore_file_of(directory: Path) -> str:
    """Return the text of the `.zenmeshignore` in `directory`, or "" if it has none. Raises DirectoryError."""
    name = shown(path := os.fsencode(directory / IGNORE_FILE))
    try:
        if not stat.S_ISREG(mode := os.stat(path).st_mode):
            kind = "a directory" if stat.S_ISDIR(mode) else "a named pipe, a socket or a device"
            raise DirectoryError(f"{name} is {kind}: replace it with a regular file, or remove it")
        with open(path, "rb") as file:
            return validate_ignore_file(file.read(MAX_IGNORE_BYTES + 1), name, directory)
    except (FileNotFoundError, NotADirectoryError):
        if os.path.islink(path):
            raise DirectoryError(f"{name} is a broken symlink: fix it or remove it") from None
        return ""
    except OSError as error:
        raise DirectoryError(f"cannot read {name}: {error.strerror}") from error


def validate_ignore_file(data: bytes, name: str, directory: Path | None = None) -> str:
    """Decode and validate a `.zenmeshignore` file. Raises DirectoryError if its contents are ambiguous.

    `name` identifies the file in error messages.
    """
    if len(data) > MAX_IGNORE_BYTES:
        raise DirectoryError(
            f"{name} exceeds the size limit of {MAX_IGNORE_BYTES // MIB} MiB: list directories instead of individual"
            " files"
        )
    if flaw := flaw_in(text := decode_ignore_file(data, name), directory):
        raise DirectoryError(f"{name} {flaw}")
    return text


def decode_ignore_file(data: bytes, name: str) -> str:
    """Decode a `.zenmeshignore`. Raises DirectoryError, because a misread pattern would let its files be sent."""
    try:
        return saved_text(data)
    except UnicodeError:
        raise DirectoryError(f"{name} {NOT_UTF8}") from None


def _union(first: Iterable[T], second: Iterable[T]) -> tuple[T, ...]:
    return tuple(dict.fromkeys((*first, *second)))
