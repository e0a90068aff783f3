"""A snapshot of a repository's git ignore rules.

Git evaluates the rules in a scratch directory, so later edits to the repository's ignore files have no effect.
"""

from __future__ import annotations

import os
import tempfile
from collections import defaultdict
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from pathlib import Path

from zenmesh.common.manifest import Checkout
from zenmesh.files.git import git


@dataclass(frozen=True)
class GitRules:
    """Git's ignore rules at one point in time.

    `tracked` is relative to the sent directory, and the other paths are relative to the repository root.
    """

    prefix: str  # of the sent directory
    texts: tuple[tuple[str, str], ...]  # (directory, its rules); a directory is "" or ends with a slash
    submodules: tuple[str, ...] = ()  # the rules of parent directories do not apply inside these
    tracked: tuple[str, ...] = ()  # a rule matches these files, but git tracks them
    ignore_case: bool = False

    @staticmethod
    def of(checkout: Checkout, texts: Iterable[tuple[bytes, bytes]], tracked: Iterable[bytes] = ()) -> GitRules:
        """Build a snapshot from the ignore rules defined outside and inside the sent directory.

        `checkout` provides the rules from outside. `texts` provides the rules from inside, as pairs of a subdirectory
        and the contents of its ignore file. Later entries in `texts` take precedence.
        """
        parts, joined = checkout.prefix.split(b"/"), defaultdict[bytes, bytes](bytes)
        for depth, text in enumerate(checkout.ignores):
            joined[b"".join(part + b"/" for part in parts[:depth])] += text
        tops = [top + b"/" for top in checkout.submodules]
        for directory, text in (*zip(tops, checkout.submodule_ignores, strict=False), *texts):
            joined[checkout.prefix + directory] += git.rules_in(text)
        rows = tuple(
            (os.fsdecode(directory), os.fsdecode(text)) for directory, text in sorted(joined.items()) if text
        )
        edges = tuple(os.fsdecode(checkout.prefix + top) for top in tops)
        return GitRules(os.fsdecode(checkout.prefix), rows, edges, tuple(map(os.fsdecode, sorted(tracked))))

    def ignored_among(self, paths: Collection[bytes]) -> list[bytes]:
        """Return the files that git would ignore. Raises DirectoryError and OSError."""
        if not paths or not self.texts:
            return []
        prefix, tracked = os.fsencode(self.prefix), set(map(os.fsencode, self.tracked))
        with tempfile.TemporaryDirectory(prefix="zenmesh-") as scratch:
            for top in ("", *self.submodules):
                for name in ("objects", "refs"):
                    Path(scratch, top, ".git", name).mkdir(parents=True)
                Path(scratch, top, ".git/HEAD").write_text("ref: refs/heads/main\n")
                Path(scratch, top, ".git/config").write_text(f"[core]\nignoreCase = {self.ignore_case}\n")
            for directory, text in reversed(self.texts):  # the inner ones first: a directory may be named .gitignore
                Path(scratch, directory).mkdir(parents=True, exist_ok=True)
                file = Path(scratch, directory, ".gitignore")
                if not file.is_dir():
                    file.write_bytes(os.fsencode(text))
            asked = [prefix + path for path in paths if path not in tracked]
            return [path[len(prefix) :] for path in git.ignored_among(Path(scratch), asked, scratch=True)]
