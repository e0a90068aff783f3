"""A repository that is sent again is read only where it changed, and has the root that a full read gives."""

from __future__ import annotations

import random
from functools import partial
from itertools import count
from pathlib import Path

import pytest

from lending.storage.chunks import ChunkStore, chunks_of, missing
from lending.storage.file_routes import carry_out
from tests.support.outcomes import mentions
from tests.support.trees import MemoryChunks, repository, scramble, sh
from zenmesh import NotRunning, files
from zenmesh.client.packing_ahead import PackingAhead
from zenmesh.client.session import Session
from zenmesh.client.transport import SocketTransport
from zenmesh.codes import code_in
from zenmesh.common.manifest import Kind
from zenmesh.files.borrower import borrowing, comparison, conversation, origins, stat_cache
from zenmesh.files.borrower.stored_tree import StoredTree
from zenmesh.files.git.commits import GitData, digest_of
from zenmesh.files.lender.inventory import await_tick
from zenmesh.files.trees import node
from zenmesh.files.trees.blobs import Blob
from zenmesh.files.trees.disk import walk
from zenmesh.files.trees.memo import remembering
from zenmesh.files.trees.packer import Packer
from zenmesh.files.trees.paths import parents
from zenmesh.files.trees.store import Entries


@pytest.fixture
def source(tmp_path, monkeypatch):
    monkeypatch.setattr(stat_cache, "SECTION_ENTRIES", 4)
    monkeypatch.setattr(stat_cache, "RACY_NS", 0)
    return repository(tmp_path / "source", {f"part{number % 3}/{number}": "text" for number in range(30)})


@pytest.fixture
def chunks(tmp_path):
    return ChunkStore(tmp_path / "chunks")


def send(source, chunks, tell=pytest.fail):
    """Send the repository, check its root against a full read, and return how many original files were read."""
    store, packed = files.NodeChunks(partial(carry_out, chunks)), []
    put = store.put
    store.put = lambda chunk: packed.append(chunk) or put(chunk)
    assert await_tick(source)
    root = files.send_repository(source, store, tell)
    assert root == files.send_repository(source, MemoryChunks(), lambda _: None)
    assert missing(root, chunks) == []
    return b"".join(packed).count(b"text")


def test_progress_bar_does_not_affect_the_root_and_reaches_completion(source, chunks, monkeypatch):
    monkeypatch.setattr(node, "TOGETHER", 2)
    shown = []
    store = files.NodeChunks(partial(carry_out, chunks), lambda done, total: shown.append((done, total)))
    root = files.send_repository(source, store, pytest.fail)
    assert root == files.send_repository(source, MemoryChunks(), pytest.fail)
    assert (missing(root, chunks), shown[-1], len(set(shown)) > 1) == ([], (120, 120), True)


def test_one_chunk_that_is_refused_in_the_background_fails_the_sending(source, chunks, monkeypatch):
    monkeypatch.setattr(node, "TOGETHER", 2)
    errors = [files.DirectoryError("the disk is full")]

    def call(operation, body):
        if operation == node.PUT and errors:
            raise errors.pop()
        return carry_out(chunks, operation, body)

    with pytest.raises(files.DirectoryError, match="the disk is full"):
        files.send_repository(source, files.NodeChunks(call), pytest.fail)


@pytest.mark.long
def test_only_the_section_of_an_edit_is_read_even_with_the_old_size_and_time(source, chunks):
    assert [send(source, chunks), send(source, chunks)] == [30, 0]
    sh(source, "cp -p part1/4 ../old; printf edit > part1/4; touch -r ../old part1/4")
    assert send(source, chunks) < 15


def pack_ahead(source, chunks, on_request=lambda ahead, target: None, **options):
    """Pack as an open chat does, and return all bytes that the node has then."""

    class Local(SocketTransport):
        def request(self, method, target, body=b""):
            on_request(ahead, target)
            return 200, carry_out(chunks, target.removeprefix("/v1/"), body)

    ahead = PackingAhead(Session(Local(Path), 0, pytest.fail, pytest.fail))
    assert await_tick(source)
    ahead.start({"repo": source, **options}, lambda: None)
    ahead._thread.join()
    return b"".join(map(chunks.get, list(chunks._used)))


@pytest.mark.long
def test_prepacking_obeys_the_ignore_rules_and_leaves_no_rules_behind(source, chunks):
    sh(source, "git switch -qc other; echo a > .gitignore; echo b > .zenmeshignore; git add .; git commit -qm rules")
    sh(source, "for name in a b c; do echo private > $name; done")
    assert b"private" not in pack_ahead(source, chunks, exclude="c")
    sh(source, "git switch -q -; rm b c; echo edit > part1/4")
    assert send(source, chunks) < 15
    assert b"a" in Entries(files.send_repository(source, chunks, pytest.fail), chunks)


@pytest.mark.long
def test_send_resumes_where_prepacking_stopped(source, chunks, monkeypatch):
    monkeypatch.setattr(node, "TOGETHER", 2)
    pack_ahead(source, chunks, lambda ahead, _: len(chunks) > 5 and ahead._stopped.set())
    assert 0 < send(source, chunks) < 30


@pytest.mark.long
def test_prepacking_is_silent_if_the_node_is_down(source, chunks):
    def refuse(*_):
        raise NotRunning("no node runs")

    assert (pack_ahead(source, chunks, refuse), send(source, chunks)) == (b"", 30)


@pytest.mark.long
def test_deletion_also_removes_prepacked_data_that_was_never_sent(source, tmp_path):
    chunks = ChunkStore(tmp_path / "chunks", clock=count(step=2).__next__)
    sh(source, "echo draft > part1/4")
    assert b"draft" in pack_ahead(source, chunks)
    chunks = ChunkStore(tmp_path / "chunks", clock=count(step=2).__next__)  # the node restarts
    assert b"draft" in pack_ahead(source, chunks)
    sh(source, "echo final > part1/4")
    root = files.send_repository(source, files.NodeChunks(partial(carry_out, chunks)), pytest.fail)
    assert (chunks.delete((), ()), missing(root, chunks)) == (True, [])  # its task may be on the way
    assert (chunks.delete(chunks_of(root, chunks), ()), len(chunks)) == (True, 0)


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("script", "dirty"),
    [("true", []), ("echo edit > part1/4", ["part1/4"]), ("rm top", ["top"]), ("git commit -qam mine", [])],
)
def test_git_rescans_if_the_user_has_worked_since_the_early_scan(source, chunks, monkeypatch, script, dirty):
    sh(source, "touch top; git add top; git commit -qm top" + "; echo edit > top" * ("commit" in script))
    assert await_tick(source.parent)
    looks, look = [], comparison._changed_files
    monkeypatch.setattr(comparison, "_changed_files", lambda *given: looks.append(1) or look(*given))

    def work_after_the_look(*given):
        comparison.begin_comparison(source.resolve()).changed()
        assert await_tick(source.parent)
        sh(source, script)
        assert await_tick(source.parent)  # the walk takes so long that the user's work is no longer recent
        return walk(*given)

    monkeypatch.setattr(borrowing, "walk", work_after_the_look)
    store = files.NodeChunks(partial(carry_out, chunks), lambda *_: None)  # a progress bar walks first
    with remembering():
        root = files.add_git(files.send_repository(source, store, pytest.fail), store, pytest.fail)
    assert GitData(root, chunks).sent().dirty == {digest_of(path.encode()) for path in dirty}
    assert len(looks) == 1 + (script != "true")


@pytest.mark.long
def test_a_stored_tree_is_changed_page_by_page(source):
    sh(source, "mkdir -p deep/er/est; echo one > deep/er/est/file; ln -s /etc deep/out; ln -s 0 part0/in")
    store, draw = MemoryChunks(), random.Random(1)
    root = files.send_repository(source, store, lambda _: None)
    names = [*Entries(root, store), b"a", b"zz/new/file", b"part1/4/below", b"part1.txt"]
    blobs = [None, None, Blob.of(Kind.FILE, b"new"), Blob.of(Kind.LINK, b"/etc")]
    for _ in range(200):
        tree, path, blob = StoredTree(root, store), draw.choice(names), draw.choice(blobs)
        before = {one: tree.get(one) for one in tree.paths()}
        writes = {path: blob} if blob else dict.fromkeys([*tree.below(path), path][: draw.choice([1, 99])])
        writes |= {one: None for one in parents(path) if blob and one in before}
        if not blob and not writes.keys() <= before.keys():
            continue
        root = tree.changed(writes, {})
        kept = {one: old for one, old in before.items() if not (blob and path in parents(one))}
        wanted = {one: new for one, new in (kept | writes).items() if new}
        changed = StoredTree(root, store)
        assert {one: changed.get(one) for one in changed.paths()} == wanted
        assert {*Entries(root, store)} == {above for one in wanted for above in parents(one + b"/")}


def test_a_result_without_changes_causes_no_scan(source, monkeypatch):
    store = MemoryChunks()
    roots = files.send_repository(source, store, pytest.fail), Packer(store).finish()
    monkeypatch.delattr(conversation, "DirectoryScan")
    assert not any(step(*roots, store, pytest.fail) for step in (files.changes, files.diff, files.apply))


@pytest.mark.long
def test_recently_modified_files_are_read_again(source, chunks, monkeypatch):
    monkeypatch.setattr(stat_cache, "RACY_NS", 3600 * 10**9)
    sh(source, "touch -t 200101010000 * */*")
    assert [send(source, chunks), send(source, chunks)] == [30, 30]


@pytest.mark.long
def test_chunks_that_the_node_dropped_are_sent_again(source, chunks):
    send(source, chunks)
    chunks.drop((), 0)
    assert send(source, chunks) == 30


@pytest.mark.long
def test_a_damaged_cache_is_not_used(source, chunks):
    send(source, chunks)
    file = origins.state_directory() / "stat-cache" / origins.name_of(source.resolve()).hex()
    file.write_bytes(file.read_bytes()[:-8] + bytes(8))
    assert send(source, chunks) == 30


def test_undeletable_record_does_not_block_other_cleanup(tmp_path):
    sh(tmp_path, "mkdir stuck; touch old young; touch -t 200101010000 stuck old")
    origins.remove_old(tmp_path / name for name in ("gone", "stuck", "old", "young"))
    assert [(tmp_path / name).exists() for name in ("old", "young")] == [False, True]


@pytest.mark.long
def test_a_cache_that_cannot_be_written_leaves_nothing(source, chunks):
    file = origins.state_directory() / "stat-cache" / origins.name_of(source.resolve()).hex()
    file.mkdir(parents=True)
    before = set(file.parent.iterdir())
    assert [send(source, chunks), send(source, chunks)] == [30, 30]
    assert set(file.parent.iterdir()) == before


@pytest.mark.long
def test_skipped_files_are_reported_each_time(source, chunks):
    sh(source, "rm part1/4; mkfifo part1/4")
    told = []
    for _ in range(2):
        send(source, chunks, told.append)
    assert [code_in(warning) for warning in told] == ["left_out"] * 2
    assert all(mentions(warning, "part1/4 ", "named pipe") for warning in told)


@pytest.mark.long
def test_cached_scan_is_correct_after_random_edits(source, chunks):
    draw = random.Random(1)
    for _ in range(8):
        scramble(source, draw, 5, any_link=True)
        send(source, chunks)
    root = files.send_repository(source, chunks, pytest.fail)
    entries = Entries(root, chunks)
    assert entries == {entry.path: entry for entry in files.entries_of(root, chunks)}
    assert not any(path in entries for path in (b"\x01", b"part1/none", b"\xff\xff"))
