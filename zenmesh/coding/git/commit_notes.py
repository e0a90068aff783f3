"""Reports how the commits that `/commit` created differ from the agent's work.

A hook can stage or unstage anything, so the report is based on the commits that git created, not on the plan.
"""

from __future__ import annotations

import os
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from zenmesh.common.manifest import shown
from zenmesh.common.text import counted, shortened
from zenmesh.files.git import git
from zenmesh.files.git.building import MAX_COMPARED
from zenmesh.files.git.versions import changed_between, versions_in
from zenmesh.files.trees.blobs import Blob, Edit
from zenmesh.files.trees.errors import Report

_MAX_LINES = 10  # of one file
_MAX_LINE = 80  # characters


class Made(NamedTuple):
    """A commit that git created. `planned` is the ID of the tree that was staged for it, before any hook ran."""

    id: str
    subject: str
    planned: str


class CommitNotes:
    """Reports how the commits created on top of the commit `start` differ from the agent's edits.

    `turns` contains the agent's edits for each turn. Methods raise DirectoryError.
    """

    def __init__(
        self, place: Path, start: str, turns: Sequence[Mapping[bytes, Edit]], mask: Callable[[str], str]
    ) -> None:
        self._place, self._start, self._turns, self._mask = place, start, turns, mask

    def tell(
        self, made: Sequence[Made], tip: str, mixed: Collection[bytes], whole: Collection[bytes], report: Report
    ) -> None:
        """Tell the user which files a git hook changed, and which of the user's own edits ended up in the commits.

        `mixed` lists the files in which the user's edits overlap the agent's. `whole` lists the files that were
        committed exactly as they are in the working tree.
        """
        top = git.top_of(self._place)
        by_hook = defaultdict[bytes, list[str]](list)  # the commits in which each file is not as planned
        for one in made:
            for path in changed_between(top, one.planned, one.id):
                by_hook[os.fsencode(os.path.relpath(top / os.fsdecode(path), self._place.resolve()))].append(one.id)
        for path in sorted({*by_hook, *mixed, *whole}):
            old, new = self._version(self._start, path), self._version(tip, path)
            lines = self._other_lines(path, [self._version(one, path) for one in by_hook.get(path, ())], new)
            if path in by_hook and not lines and old == new:
                report(path, "was removed from the commit by a hook: not committed")
            elif path in by_hook:
                report(path, f"was staged by a git hook, and that version was committed{lines}")
            elif old == new:  # its commit was not made
                continue
            elif path in whole:
                report(path, f"was committed as it is in your working tree{lines}")
            else:
                report(path, f"was committed with your edits, because they overlap the agent's{lines}")

    def _other_lines(self, path: bytes, earlier: Iterable[Blob | None], last: Blob | None) -> str:
        """Describe the lines that the commits add to or remove from `path`, excluding the agent's own edits.

        The text is meant to be appended to a message. It is empty if there are no such lines.
        """
        agents = old = _lines(self._version(self._start, path))
        for edit in (edits[path] for edits in self._turns if path in edits):
            sent, result = _lines(edit.sent), _lines(edit.result)
            agents = agents - (sent - result) + (result - sent)
        added = Counter[bytes]()
        for version in (*earlier, last):
            added |= _lines(version) - (old | agents)
        removed = (old & agents) - _lines(last)
        lines = [*(b"+" + line for line in added), *(b"-" + line for line in removed)]
        if not lines:
            return ""
        named = [f"`{self._shown(line)}`" for line in lines[:_MAX_LINES]]
        if more := len(lines) - len(named):
            named.append(f"and {counted(more, 'more line')}")
        return f". The agent did not write these lines: {', '.join(named)}"

    def _shown(self, line: bytes) -> str:
        return shown(shortened(self._mask(line.decode(errors="replace")), _MAX_LINE).encode())

    def _version(self, commit: str, path: bytes) -> Blob | None:
        return versions_in(self._place, commit, [path]).get(path)


def _lines(blob: Blob | None) -> Counter[bytes]:
    """Count the occurrences of each line in a text file, ignoring indentation.

    The result is empty for a binary or large file.
    """
    if blob is None or blob.size > MAX_COMPARED or 0 in (text := blob.read()):
        return Counter()
    return Counter(filter(None, map(bytes.strip, text.splitlines())))
