"""Measure the size of a task's result, and pack its changes so that the borrower can run a check on them.

The packed changes contain only the final files, not the agent's commits.
"""

from __future__ import annotations

import os
from dataclasses import dataclass, field

from zenmesh.common.test_files import is_test_setting, touched_tests
from zenmesh.files.borrower.combining import pack_writes
from zenmesh.files.borrower.merging import Writes
from zenmesh.files.borrower.patch import Patch, Target, describe
from zenmesh.files.git.base_tree import BaseTree
from zenmesh.files.git.diffing import lines_of, renames_in
from zenmesh.files.git.unreadable import unreadable
from zenmesh.files.trees.blobs import Edit, Edits
from zenmesh.files.trees.errors import as_directory_error
from zenmesh.files.trees.memo import remembering
from zenmesh.files.trees.packer import Packer
from zenmesh.files.trees.store import Chunks


@dataclass(frozen=True, slots=True)
class Measured:
    """The size of a task's result, in files and lines.

    `changes` contains one or two root hashes. The first identifies all of the packed changes. If the agent changed
    any tests, the second identifies the same changes with the edits to tests left out.
    """

    files: int
    added: int
    removed: int
    added_to_tests: int
    tests: list[bytes]
    deleted_tests: int
    changes: tuple[bytes, ...]
    unreadable: dict[bytes, str] = field(default_factory=dict)


def measure(sent: bytes, start: bytes | None, result: bytes | None, check: str, store: Chunks) -> Measured:
    """Measure a task's `result` relative to `start`, the changes that the task began with. Raises DirectoryError."""
    with as_directory_error(), remembering():
        tree = BaseTree(sent, store)
        before, after = _proposed(sent, start, store) if start else {}, _proposed(sent, result or start, store)
        edits = {}
        for path in sorted({*before, *after}):
            base = tree.tree.base(path)
            if (old := before.get(path, base)) != (new := after.get(path, base)):
                edits[path] = Edit(old, old, new)
        tests = {
            os.fsencode(path): edits[os.fsencode(path)] for path in touched_tests(map(os.fsdecode, edits), check)
        }
        proper = {path: edit for path, edit in tests.items() if not is_test_setting(os.fsdecode(path), check)}
        change = Edits(edits, renames := renames_in(edits))
        added, removed = lines_of(change)
        moved = {new: old for new, old in renames.items() if new in proper}
        in_tests = Edits(proper | {old: edits[old] for old in moved.values()}, moved)
        old_names = {old for new, old in renames.items() if new in tests}  # a renamed test counts once
        versions = [after, after | {path: edit.base for path, edit in tests.items()}] if tests else [after]
        return Measured(
            files=len(describe({path: (edit.base, edit.result) for path, edit in edits.items()}, renames)),
            added=added,
            removed=removed,
            added_to_tests=lines_of(in_tests)[0],
            tests=[path for path in tests if path not in old_names],
            deleted_tests=sum(edit.result is None for path, edit in tests.items() if path not in old_names),
            changes=tuple(_packed(tree, writes, store) for writes in versions),
            unreadable=unreadable(edits),
        )


def _proposed(sent: bytes, result: bytes | None, store: Chunks) -> Writes:
    return {path: edit.result for path, edit in Patch.stored(sent, result, store, Target.BOTH).tree.items()}


def _packed(tree: BaseTree, writes: Writes, store: Chunks) -> bytes:
    pack_writes(packer := Packer(store), writes, tree)
    return packer.finish()
