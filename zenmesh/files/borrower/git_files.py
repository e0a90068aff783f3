"""Read files from the user's commits and index, converted to their working-tree form."""

from __future__ import annotations

import os
from collections.abc import Callable, Collection
from pathlib import Path

from zenmesh.common.manifest import Kind
from zenmesh.files.borrower.branch_files import Changes
from zenmesh.files.git import git
from zenmesh.files.git.commit_writer import CommitWriter
from zenmesh.files.git.commits import KINDS
from zenmesh.files.trees.blobs import Blob

_CRLF, _LF = b"\r\n", b"\n"


class GitFiles:
    """Reads committed files under the directory `place`.

    The `sample` callback returns the working-tree version of a path, which is used to match its line endings.
    """

    def __init__(self, place: Path, writer: CommitWriter, sample: Callable[[bytes], Blob | None]) -> None:
        self._place, self._writer, self._sample = place, writer, sample

    def read(self, tree: str, paths: Collection[bytes]) -> Changes:
        """Read `paths` from a commit or tree, converted as a checkout would write them. Raises DirectoryError."""
        modes = self._writer.modes_in(tree) if paths else {}

        def read(path: bytes) -> Blob | None:
            if (kind := KINDS.get(modes.get(path, b""))) is None:
                return None
            name = f"{tree}:./{os.fsdecode(path)}"
            if kind is Kind.LINK:
                return Blob.of(kind, self._git("cat-file", "blob", name))
            return Blob.of(kind, self._with_local_line_endings(path, name, self._git("cat-file", "--filters", name)))

        return {path: read(path) for path in paths}

    def _with_local_line_endings(self, path: bytes, name: str, text: bytes) -> bytes:
        """Convert `text` to the line endings of the working-tree file.

        This is done only if git treats both forms as the same, as it does with `core.autocrlf`.
        """
        if (sample := self._sample(path)) is None or (_CRLF in sample.read()) == (_CRLF in text):
            return text
        other = text.replace(_CRLF, _LF) if _CRLF in text else text.replace(_LF, _CRLF)
        stored = self._git("hash-object", "--stdin", f"--path={os.fsdecode(path)}", stdin=other)
        return other if stored == self._git("rev-parse", name) else text

    def _git(self, *arguments: str, stdin: bytes = b"") -> bytes:
        return git.run(self._place, *arguments, stdin=stdin).stdout
