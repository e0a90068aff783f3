"""With `core.fileMode` off, git's index says which files are programs."""

from __future__ import annotations

import pytest

from lending.storage.chunks import ChunkStore
from tests.support.coding import git, repository
from zenmesh.common.manifest import Kind
from zenmesh.files import entries_of, send_repository
from zenmesh.files.borrower.working_tree import working_tree


@pytest.mark.matrix
@pytest.mark.parametrize("mode", [0o777, 0o644])
def test_file_modes_on_disk_are_ignored_for_tasks_and_applies(tmp_path, mode):
    shop, store = repository(tmp_path / "shop", {"run": "true", "text": "a"}), ChunkStore(tmp_path / "chunks")
    git(shop, "config", "core.fileMode", "false")
    git(shop, "update-index", "--chmod=+x", "run")
    for name in ("run", "text"):
        (shop / name).chmod(mode)
    sent = entries_of(send_repository(shop, store, print), store)
    assert [(entry.kind, entry.mode) for entry in sent] == [(Kind.PROGRAM, 0o755), (Kind.FILE, 0o644)]
    with working_tree(shop) as tree:
        assert [tree.get(name).kind for name in (b"run", b"text")] == [Kind.PROGRAM, Kind.FILE]
