"""Finds the files that a project's setup command depends on.

A file is a dependency if it matches the project's setup patterns, is named in the command, or is included by another
dependency.
"""

from __future__ import annotations

import os
import re
import stat
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from fnmatch import translate
from hashlib import file_digest, sha256
from pathlib import Path

from lending.protocol.effects.agent_io import Project
from zenmesh.common.manifest import KIB
from zenmesh.files.trees.disk import READ, opened, parent_of

# The files that declare a project's dependencies, unless `setup_files` specifies others.
USUAL = (
    "*.lock", "*-lock.json", "*-lock.yaml", "*.lockb", "*.lockfile", "*.lock.json", "npm-shrinkwrap.json",
    "package.json", "pnpm-workspace.yaml", ".npmrc", ".yarnrc.yml", "patches/*.patch", "pyproject.toml", "setup.py",
    "setup.cfg", "requirements*.txt", "requirements/*.txt", "pylock*.toml", "environment.y*ml", "Cargo.toml",
    "go.mod", "go.sum", "Gemfile", "composer.json", "pom.xml", "*.gradle", "*.gradle.kts",
    "*.versions.toml", "*.csproj", "*requirements.txt", "constraints*.txt", "Pipfile", "uv.toml", "go.work",
    "*.gemspec", ".python-version", ".nvmrc", ".node-version", ".tool-versions", "mise.toml", "rust-toolchain*",
)  # fmt: skip
_RECIPES = {"make": ("GNUmakefile", "Makefile", "makefile"), "just": ("Justfile", "justfile")}
_WORD = re.compile(r"""[^\s"'`=;&|<>()]+""")
# The prefix of a word to strip before matching it against the end of a path.
_START = re.compile(r"^.*(?:\$\{?\w+\}?|\.\.)/|^\.?/|^-[rc]")
_INCLUDED = re.compile(r"""(?<!\S)(?:-[rc] ?|--requirement[ =]|--constraint[ =]|include )["']?([^\s"';&|]+)""")
_SHELL_SCRIPT = re.compile(r"#!.*\b(?:ba|da|z)?sh\b")
_MAX_TEXT = 64 * KIB  # how much of a file is searched for references to other files


def inputs(directory: Path, project: Project, paths: Collection[bytes]) -> dict[bytes, bytes]:
    """Return the hash of each file in `paths` that the setup depends on. This blocks.

    The setup depends on the files that `chosen` selects, and recursively on the files that those refer to, for
    example with `-r base.txt`.
    """
    by_name, found = _by_name(paths), dict[bytes, bytes]()
    new = set(chosen(project, paths))
    seen = set(new)
    while new:
        words = set()
        for path, digest, names in _read_all(directory, new):
            found[path] = digest
            words.update(names)
        new = _named(words, by_name) - seen
        seen |= new
    return found


def chosen(project: Project, paths: Iterable[bytes]) -> list[bytes]:
    """Return the `paths` that match the setup's patterns or appear in its command, sorted."""
    words = _WORD.findall(project.setup)
    globs = [_START.sub("", word) for word in words if "*" in word and _longest_word(word)]
    texts = {path: os.fsdecode(path) for path in paths}
    joined = "\0".join(texts.values())  # most patterns match nothing, and trying one on every path takes milliseconds
    pattern = _compiled(one for one in (*(project.setup_files or USUAL), *globs) if _longest_word(one) in joined)
    matching = (path for path, text in texts.items() if pattern.match(f"/{text}"))
    return sorted(_named(words, _by_name(texts)).union(matching))


def unmatched(project: Project, paths: Iterable[bytes]) -> list[str]:
    """Return the patterns in the project's `setup_files` that match none of `paths`."""
    texts = [f"/{os.fsdecode(path)}" for path in paths]
    return [one for one in project.setup_files if not any(map(_compiled([one]).match, texts))]


def digests(directory: Path, paths: Iterable[bytes]) -> list[tuple[bytes, bytes]]:
    """Return (path, content hash) for each of `paths` that is a file or a symlink. This blocks."""
    return [(path, digest) for path, digest, _ in _read_all(directory, paths)]


def _read_all(directory: Path, paths: Iterable[bytes]) -> Iterator[tuple[bytes, bytes, list[str]]]:
    with opened(directory) as top:
        for path in paths:
            with suppress(OSError):  # it is a directory, or it is deleted
                yield path, *_read(top, path)


def _by_name(paths: Iterable[bytes]) -> dict[bytes, list[bytes]]:
    found = defaultdict(list)
    for path in paths:
        found[path.rpartition(b"/")[2]].append(path)
    return found


def _named(words: Iterable[str], by_name: Mapping[bytes, list[bytes]]) -> set[bytes]:
    """Return the repository paths that a command or script may refer to, given its `words`.

    A path matches if it ends with one of the words. Matching by suffix is necessary because the command may change
    directory before it uses a relative path.
    """
    names = {os.fsencode(name) for word in words for name in (word, _START.sub("", word), *_RECIPES.get(word, ()))}
    paths = (path for name in {os.path.basename(name) for name in names} for path in by_name.get(name, ()))
    return {path for path in paths if not names.isdisjoint(_endings(path))}


def _endings(path: bytes) -> Iterator[bytes]:
    while path:
        yield path
        path = path.partition(b"/")[2]


def _read(top: int, path: bytes) -> tuple[bytes, list[str]]:
    """Return the hash of a file or symlink, and the words in it that may refer to other files. Raises OSError."""
    with parent_of(top, path) as (parent, name):
        if stat.S_ISLNK(os.lstat(name, dir_fd=parent).st_mode):
            target = os.readlink(name, dir_fd=parent)
            return sha256(target).digest(), [os.fsdecode(target)]
        with opened(name, parent, READ) as handle, open(handle, "rb", closefd=False) as file:
            text = os.fsdecode(os.pread(handle, _MAX_TEXT, 0))
            is_script = path.endswith(b".sh") or _SHELL_SCRIPT.match(text)
            return file_digest(file, "sha256").digest(), (_WORD if is_script else _INCLUDED).findall(text)


def _compiled(patterns: Iterable[str]) -> re.Pattern[str]:
    """Compile glob patterns into a regular expression for paths that begin with a slash.

    Each pattern matches at any depth, and also matches everything inside a matching directory.
    """
    plain = (one.removeprefix("./").strip("/").replace("**/", "*") for one in patterns)
    return re.compile("|".join(translate(f"*/{one}{below}") for one in plain for below in ("", "/*")) or "(?!)")


def _longest_word(pattern: str) -> str:
    """Return the pattern's longest literal part, which every matching path contains."""
    return max(re.split(r"[*?/]", pattern.removeprefix("./").partition("[")[0]), key=len)
