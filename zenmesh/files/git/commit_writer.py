"""Write commits to a user's repository with git plumbing commands, using a separate index and running no hooks."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Mapping, Sequence
from hashlib import file_digest
from pathlib import Path

from zenmesh.common.manifest import MIB, Kind
from zenmesh.files.git import git
from zenmesh.files.git.commits import MODES
from zenmesh.files.git.hooks import check_programs
from zenmesh.files.trees.blobs import Blob
from zenmesh.files.trees.paths import file_name

MAX_MESSAGE = 64 * 1024  # characters
_SUBJECT = 72
_SETTINGS = (
    "core.fsync=loose-object,reference",
    "core.splitIndex=false",
    "core.sparseCheckout=false",
    "core.safecrlf=false",
    "i18n.commitEncoding=UTF-8",
)
_NOBODY = {"NAME": "zenmesh", "EMAIL": "zenmesh@localhost"}
_CONTROL = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069\ufdd0-\ufdef]")
_CHECKED_BY_GIT = re.compile(
    r"\.(gitmodules|gitattributes|gitignore|mailmap)|(?=.{8}\Z).{0,6}~[1-9]\d*"
)  # the second alternative matches NTFS short names
_MAX_ATTRIBUTE_LINE = 2047
_AUTHOR = re.compile(r"(?P<NAME>.*) <(?P<EMAIL>.*)> (?P<DATE>.*)")

Entries = dict[bytes, bytes]  # the mode and object ID for each path from the repository root; mode 000000 deletes


class CommitWriter:
    """Creates git objects in the repository at `top`. Paths are relative to `prefix`.

    If `exact` is true, contents and modes are written without conversion. `variables` are environment variables for
    git. Methods raise DirectoryError or OSError.
    """

    def __init__(
        self,
        top: Path,
        prefix: bytes,
        scratch: Path,
        *,
        exact: bool = False,
        variables: Mapping[str, str] | None = None,
    ) -> None:
        self._top, self._prefix, self._scratch, self._exact = top, prefix, scratch, exact
        self._variables = {"GIT_INDEX_FILE": str(scratch / "index"), **(variables or {})}
        self.identity = missing_identity(top, variables)
        self._variables |= self.identity
        self._has_modes = exact or self.ask("config", "--type=bool", "--default=true", "core.fileMode") == "true"
        self._trees = {"": self.ask("hash-object", "-t", "tree", "--stdin")}  # by commit
        self._converted: dict[bytes, tuple[str, Blob]] = {}  # each converted file's object ID and original contents

    def ask(self, *arguments: str, stdin: bytes = b"") -> str:
        """Run git and return its output."""
        return self._run(*arguments, stdin=stdin).decode(errors="replace").strip()

    def modes_in(self, commit: str) -> dict[bytes, bytes]:
        """Return the mode of each file, link and submodule of `commit`."""
        rows = git.names(self._run("ls-tree", "-r", "-z", self.tree_of(commit)))
        paths = ((row.partition(b"\t")[2], row[:6]) for row in rows)
        return {path.removeprefix(self._prefix): mode for path, mode in paths if path.startswith(self._prefix)}

    def tree_of(self, commit: str) -> str:
        """Return the tree of a commit. For "", return the empty tree."""
        if commit not in self._trees:
            self._trees[commit] = self.ask("rev-parse", f"{commit}^{{tree}}")
        return self._trees[commit]

    def tree(self, parent: str, changes: Mapping[bytes, Blob | None], entries: Entries | None = None) -> str:
        """Write a new tree based on the tree of the commit `parent`, and return its ID.

        Files in `changes` are stored as `git add` would store them, and None deletes a file. `entries` are added
        unchanged.
        """
        if not (changes or entries):
            return self.tree_of(parent)
        self._converted = {path: one for path, one in self._converted.items() if path not in changes}
        self._run("read-tree", self.tree_of(parent))
        kept = {} if self._has_modes else self.modes_in(parent)
        blobs = {path: blob for path, blob in changes.items() if blob}
        rows = [(b"0", "0" * len(self.tree_of("")), path) for path in changes if path not in blobs]
        for path, name in self._write(blobs).items():
            mode = MODES[blobs[path].kind].encode()
            if mode.startswith(b"100") and not self._has_modes:
                mode = b"100755" if kept.get(path) == b"100755" else b"100644"
            rows.append((mode, name, path))
        lines = b"".join(b"%s %s\t%s\0" % (mode, name.encode(), self._prefix + path) for mode, name, path in rows)
        lines += b"".join(b"%s\t%s\0" % (entry, path) for path, entry in sorted((entries or {}).items()))
        self._run("update-index", "-z", "--add", "--replace", "--index-info", stdin=lines)
        return self.ask("write-tree", "--missing-ok")

    def commit(self, tree: str, parents: Iterable[str], message: str, author: str = "") -> str:
        """Create a commit under the user's name. `author` is an optional raw author line: see `variables_of()`."""
        options = [word for parent in parents for word in ("-p", parent)]
        text = message.encode() + b"\n"
        commit = self._run("commit-tree", *options, tree, stdin=text, **variables_of(author)).decode().strip()
        self._trees[commit] = tree
        return commit

    def altered(self) -> list[bytes]:
        """Return the written files that a checkout would not reproduce exactly.

        This happens if a filter or an `eol` conversion is lossy.
        """
        found, file = [], self._scratch / "checkout"
        for path, (name, blob) in self._converted.items():
            with file.open("w+b") as output:
                options = "--filters", f"--path={os.fsdecode(self._prefix + path)}", name
                git.run(self._top, "cat-file", *options, codes=(0, 128), variables=self._variables, stdout=output)
                output.seek(0)
                if file_digest(output, "sha256").digest() != blob.digest:
                    found.append(path)
        return found

    def _write(self, blobs: Mapping[bytes, Blob]) -> dict[bytes, str]:
        """Store the blobs as git objects, and return their IDs by path.

        The contents are written to numbered scratch files, so the user's git filters never run in a directory with
        files that the agent has named.
        """
        files, with_returns = dict[bytes, Path](), set[bytes]()
        for number, (path, blob) in enumerate(blobs.items()):
            files[path] = self._scratch / str(number)
            with files[path].open("wb") as file:
                for piece in blob.pieces():
                    file.write(piece)
                    if b"\r" in piece:
                        with_returns.add(self._prefix + path)
        converted = set[bytes]()
        if not self._exact:
            converted = git.filtered_among(self._top, [self._prefix + path for path in blobs])
            if converted:
                check_programs(self._top)
            converted |= with_returns - self._committed_with_returns(sorted(with_returns))
        names = {}
        for path, blob in blobs.items():
            if self._prefix + path in converted and blob.kind is not Kind.LINK:
                file_path = str(files.pop(path))
                names[path] = self.ask("hash-object", "-w", f"--path={os.fsdecode(self._prefix + path)}", file_path)
                # Never run a smudge filter on the agent's raw bytes: a Git LFS pointer would start a download.
                if names[path] != self.ask("hash-object", "--no-filters", file_path):
                    self._converted[path] = names[path], blob
        listing = b"".join(os.fsencode(file) + b"\n" for file in files.values())
        plain = self.ask("hash-object", "-w", "--no-filters", "--stdin-paths", stdin=listing).split()
        return names | dict(zip(files, plain, strict=True))

    def _committed_with_returns(self, paths: Sequence[bytes]) -> set[bytes]:
        """Return the paths that are committed with CRLF. `git add` leaves the line endings of such files alone."""
        found = set[bytes]()
        for at in range(0, len(paths), 100):
            names = [f":(literal){os.fsdecode(path)}" for path in paths[at : at + 100]]
            rows = git.names(self._run("ls-files", "-z", "--eol", "--", *names))
            found.update(row.partition(b"\t")[2] for row in rows if row.startswith((b"i/crlf", b"i/mixed")))
        return found

    def _run(self, *arguments: str, stdin: bytes = b"", **variables: str) -> bytes:
        settings = [word for setting in _SETTINGS for word in ("-c", setting)]
        return git.run(self._top, *settings, *arguments, stdin=stdin, variables=self._variables | variables).stdout


def missing_identity(top: Path, variables: Mapping[str, str] | None = None) -> dict[str, str]:
    """Return environment variables that provide a fallback author and committer where git has none configured."""
    identity: dict[str, str] = {}
    for role in ("AUTHOR", "COMMITTER"):
        if git.run(top, "var", f"GIT_{role}_IDENT", codes=(0, 128), variables=variables).returncode:
            identity |= {f"GIT_{role}_{part}": value for part, value in _NOBODY.items()}
    return identity


def variables_of(author: str) -> dict[str, str]:
    """Convert a raw git author line to the environment variables that set a commit's author and date.

    Return {} if `author` is empty.
    """
    match = _AUTHOR.fullmatch(author)
    return {f"GIT_AUTHOR_{part}": value for part, value in match.groupdict().items()} if match else {}


def plain_message(message: bytes) -> str:
    """Remove control characters from a commit message, since `git log` would send them to the terminal."""
    text = _CONTROL.sub("", message.decode(errors="replace")[:MAX_MESSAGE])
    return "".join(letter for letter in text if ord(letter) & 0xFFFE != 0xFFFE).strip() or "(no message)"


def subject_of(request: str) -> str:
    """Return a commit subject: the first line of `request`, shortened if necessary."""
    line = plain_message(request.encode(errors="replace") or b"Add the agent's changes").partition("\n")[0]
    return line if len(line) <= _SUBJECT else line[: _SUBJECT - 3].rsplit(" ", 1)[0] + "..."


def why_git_refuses(path: bytes, blob: Blob | None) -> str:
    """Return the reason why `git fsck` might reject a tree that contains this file, or "" if there is none."""
    *above, name = (file_name(part).partition(":")[0].rstrip(". ") for part in re.split(rb"[/\\]", path))
    if name == ".gitmodules":
        return "configures submodules, which agents may not change"
    if blob is None:
        return ""
    if any(map(_CHECKED_BY_GIT.fullmatch, above)) or (_CHECKED_BY_GIT.fullmatch(name) and "~" in name):
        return "has a name that git reserves"
    if _CHECKED_BY_GIT.fullmatch(name) and blob.kind is Kind.LINK:
        return "must not be a symlink"
    if name == ".gitattributes" and (
        blob.size > MIB or max(map(len, blob.read().split(b"\n"))) > _MAX_ATTRIBUTE_LINE
    ):
        return "exceeds git's limit on file size or line length"
    return ""
