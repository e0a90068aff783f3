"""A subprocess writes large trees. It raises the same errors as the node would, and ends with the node."""

import signal
import subprocess
import sys
from functools import partial
from hashlib import sha256

import psutil
import pytest

from lending.storage.chunks import ChunkStore, MissingChunk, missing
from lending.workspaces import trees
from lending.workspaces.side_process import in_process
from tests.support.processes import patiently
from tests.support.trees import sh, write
from wire.errors import StoreError
from zenmesh import files

CONTENT = sha256(b"sent").digest()


@pytest.fixture
def store(tmp_path, monkeypatch):
    monkeypatch.setattr(trees, "LARGE", 0)
    monkeypatch.setattr(trees, "receive_repository", None)  # in this process only
    return ChunkStore(tmp_path / "chunks")


@pytest.mark.long
def test_chunks_being_stored_are_not_deleted(tmp_path, store):
    root, other = files.pack_file("a", b"sent", store), store.put(b"not settled")
    baseline, _ = trees.write(root, store, tmp_path / "task")
    store.settle()
    assert ((tmp_path / "task/a").read_bytes(), list(baseline.stamps)) == (b"sent", [b"a"])
    assert store.get(other) == b"not settled"


@pytest.mark.long
def test_the_packs_of_a_second_process_match_the_files(tmp_path, store):
    write(tmp_path / "sent", {f"part{number % 7}/file{number}": str(number) for number in range(2000)})
    trees.write(files.snapshot(tmp_path / "sent", store, print), store, task := tmp_path / "task")
    assert sh(task, "git fsck --strict 2>&1; git status --short; git show HEAD:part3/file1998").strip() == "1998"


@pytest.mark.long
def test_a_damaged_chunk_is_fetched_again(tmp_path, store):
    root = files.pack_file("a", b"sent", store)
    (tmp_path / "chunks" / CONTENT.hex()).write_bytes(b"rotten")
    with pytest.raises(MissingChunk):
        trees.write(root, store, tmp_path / "task")
    assert missing(root, store) == [CONTENT]
    assert not (tmp_path / "task").exists()


@pytest.mark.long
def test_errors_keep_their_kind_and_text(tmp_path, store):
    with pytest.raises(files.DirectoryError, match="must not contain"):
        trees.write(files.pack_file(".git", b"sent", store), store, tmp_path / "task")
    root, chunk = files.pack_file("a", b"sent", store), tmp_path / "chunks" / CONTENT.hex()
    chunk.unlink()
    chunk.mkdir()
    with pytest.raises(StoreError, match="Is a directory"):
        trees.write(root, store, tmp_path / "task")


def test_a_killed_process_is_an_error():
    with pytest.raises(OSError, match="status -9"):
        in_process(partial(signal.raise_signal, signal.SIGKILL))


@pytest.mark.long
def test_side_process_exits_when_the_node_is_killed():
    program = "import signal; from lending.workspaces.side_process import in_process; in_process(signal.pause)"
    with psutil.Popen([sys.executable, "-c", program], stderr=subprocess.PIPE) as node:
        works = any(child.num_threads() > 1 for _ in patiently(60) for child in node.children())
        node.kill()
        assert works
        assert node.communicate(timeout=60) == (None, b""), "the side process holds this pipe until it ends"
