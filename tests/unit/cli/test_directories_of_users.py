"""A directory goes to the node and comes back; nothing that was there before is touched."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from lending.storage.chunks import ChunkStore
from mesh.protocol.commands import FailureKind
from tests.support.api_client import CallFailed, Client
from tests.support.directories import check_out, download, upload
from tests.support.fakecontrol import FakeControl, serving_in_thread
from zenmesh.common.manifest import CHUNK
from zenmesh.files import DirectoryError


@pytest.fixture
def store(tmp_path: Path) -> ChunkStore:
    return ChunkStore(tmp_path / "chunks")


@pytest.fixture
def client(tmp_path: Path, store: ChunkStore) -> Iterator[Client]:
    with serving_in_thread(FakeControl({}), tmp_path / "control.sock", store):
        yield Client(tmp_path / "control.sock")


@pytest.fixture
def corpus(tmp_path: Path) -> Path:
    path = tmp_path / "corpus"
    (path / "inner").mkdir(parents=True)
    (path / "large").write_bytes(b"0123456789" * (CHUNK // 4))
    (path / "inner" / "small").write_text("text")
    return path


def test_directory_round_trips_through_the_node(
    client: Client, store: ChunkStore, corpus: Path, tmp_path: Path
) -> None:
    told: list[tuple[int, int]] = []
    root = upload(client, corpus, lambda done, total: told.append((done, total)))
    size = (corpus / "large").stat().st_size + 4
    assert told[-1] == (size, size)
    assert sorted(told) == told
    assert root in ChunkStore(tmp_path / "chunks")  # it is durable
    download(client, root, tmp_path / "results", lambda done, total: told.append((done, total)))
    assert (tmp_path / "results" / "large").read_bytes() == (corpus / "large").read_bytes()
    assert (tmp_path / "results" / "inner" / "small").read_text() == "text"
    assert told[-1] == (size, size)


def test_results_never_replace_anything(client: Client, corpus: Path) -> None:
    root = upload(client, corpus)
    with pytest.raises(DirectoryError, match="corpus is not empty"):
        download(client, root, corpus)
    with pytest.raises(DirectoryError, match="Not a directory"):
        check_out(corpus / "large")
    assert (corpus / "inner" / "small").read_text() == "text"


def test_missing_data_is_reported(client: Client, tmp_path: Path) -> None:
    with pytest.raises(CallFailed, match="data is missing"):
        download(client, bytes(32), tmp_path / "results")
    assert not (tmp_path / "results").exists()


@pytest.mark.parametrize(
    ("operation", "body", "says"),
    [
        ("files/put", b"", "a chunk must be 1 to"),
        ("files/get", b"short", "a chunk hash must be 32 bytes, got 5"),
        ("files/missing", b"short", "list of 32-byte chunk hashes"),
    ],
)
def test_a_bad_request_is_a_usage_failure(client: Client, operation: str, body: bytes, says: str) -> None:
    with pytest.raises(CallFailed, match=says) as caught:
        client.call_raw(operation, body)
    assert caught.value.kind is FailureKind.USAGE
