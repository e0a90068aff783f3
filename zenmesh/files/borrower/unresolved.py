"""Find merge conflicts that a task left unresolved. The project's check might not detect them.

A text conflict is resolved when its markers are gone. Other conflicts have no markers, for example when one side
changed a file and the other deleted it. The task then starts with one side's version. Leaving the file unchanged
could be deliberate or an oversight. To resolve such a conflict, the agent must therefore change the file, remove it,
or include the line `Keep: PATH` in its reply.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from zenmesh.common.manifest import Kind, shown
from zenmesh.files.borrower.patch import Patch, Target
from zenmesh.files.git.base_tree import BaseTree
from zenmesh.files.trees.blobs import Blob
from zenmesh.files.trees.errors import as_directory_error
from zenmesh.files.trees.memo import remembering
from zenmesh.files.trees.store import Chunks

_MARKER = re.compile(rb"^(?:(?:<{7,}|>{7,}|\|{7,}) [^\r\n]*|={7,})(?=\r?$)", re.MULTILINE)
_SEPARATOR = b"======="
_LONGEST_MARKER = 4096  # bytes
_KEEP = re.compile(r"^\W{0,4}Keep:(.+)$", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Unresolved:
    """The files that are still in conflict, and the conflicting files that the agent deliberately left unchanged.

    The paths are formatted for display.
    """

    marked: tuple[str, ...]
    untouched: tuple[str, ...]
    kept: tuple[str, ...]


def unresolved(
    sent: bytes, start: bytes, result: bytes | None, conflicts: Sequence[str], answer: str, store: Chunks
) -> Unresolved:
    """Find out which merge conflicts a task has left unresolved in its `result`. Raises DirectoryError.

    `start` and `conflicts` are the changes and conflicts that the task began with, as given by a `Combined`.
    """
    with as_directory_error(), remembering():
        tree = BaseTree(sent, store)
        before, after = _landing(sent, start, store), _landing(sent, result, store)
        paths = {shown(path): path for path in {*before, *after}}
        given, marked, untouched = set[bytes](), set[bytes](), list[str]()
        for conflict in conflicts:
            name = _name_in(conflict, paths)
            if (path := paths.get(name)) is None:
                untouched.append(name)
                continue
            own = tree.sent(path)
            was, now = before.get(path, own), after.get(path, own)
            if labels := _labels(found := _markers(was), own):
                given |= labels
                hunks = sum(found[label] for label in labels if label.startswith(b"<"))
                if _markers(now)[_SEPARATOR] > found[_SEPARATOR] - hunks:  # the others are part of the text
                    marked.add(path)
            elif now == was:
                untouched.append(name)
        marked |= {path for path, blob in after.items() if given and given & _labels(_markers(blob), tree.sent(path))}
    keeps = {line.strip(" \t\r*`'\"") for line in _KEEP.findall(answer)}
    return Unresolved(
        marked=tuple(map(shown, sorted(marked))),
        untouched=tuple(name for name in untouched if name not in keeps),
        kept=tuple(name for name in untouched if name in keeps),
    )


def _landing(sent: bytes, result: bytes | None, store: Chunks) -> dict[bytes, Blob | None]:
    return {path: edit.result for path, edit in Patch.stored(sent, result, store, Target.COMMITS).tree.items()}


def _name_in(conflict: str, names: Mapping[str, bytes]) -> str:
    """Extract the path from a conflict message of the form "PATH: WHY".

    Both parts may contain colons, so the longest prefix found in `names` is used.
    """
    starts = [conflict[: colon.start()] for colon in re.finditer(": ", conflict)] or [conflict]
    return next((start for start in reversed(starts) if start in names), starts[0])


def _markers(blob: Blob | None) -> Counter[bytes]:
    """Count the lines that look like conflict markers, streaming the file to limit memory use."""
    found, rest = Counter[bytes](), b""
    for piece in blob.pieces() if blob and blob.kind is not Kind.LINK else ():
        lines, _, rest = (rest + piece).rpartition(b"\n")
        found.update(_MARKER.findall(lines))
        rest = rest[:_LONGEST_MARKER]
    found.update(_MARKER.findall(rest))
    return found


def _labels(markers: Counter[bytes], own: Blob | None) -> set[bytes]:
    """Return the conflict markers that have a label, that is, all except the `=======` separators.

    Markers that also appear in the user's own version of the file (`own`) are omitted, because they are not from this
    merge. For example, a documentation page may show a sample conflict.
    """
    labelled = Counter({line: count for line, count in markers.items() if not line.startswith(b"=")})
    return set(labelled - _markers(own)) if labelled else set()
