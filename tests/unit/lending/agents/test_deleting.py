"""`DeleteKept` and `DeleteChunks` leave nothing of a conversation on the disk, and all that other work needs."""

from __future__ import annotations

import pytest

from lending.common.log import AgentLog, delete_lines
from lending.protocol.effects.agent_io import DeleteKept, KeptDeleted, Project
from lending.protocol.effects.chunk_io import ChunksDeleted, DeleteChunks
from lending.storage.chunk_worker import ChunkWorker
from lending.storage.chunks import OWN_GRACE_S, QUIET_S, ChunkStore
from tests.support.agents import eventually, speaker, working
from tests.support.trees import named, read_files
from tests.unit.lending.agents.test_warm import Talk, paused, talking
from zenmesh import files


def holders(directory, text):
    return [path for path, data in read_files(directory).items() if text.encode() in data]


@pytest.mark.long
async def test_deleted_conversation_leaves_no_process_workspace_setup_or_log(tmp_path):
    async with talking(tmp_path) as talk:
        driver, agents = talk.driver, tmp_path / "agents"
        for name in ("other", "one"):
            project = Project(setup=f"mkdir deps; echo set-up-of-{name} | tee deps/lib")
            prompt = f"$ echo work-of-{name} | tee deps/more a"
            await Talk(driver, tmp_path).turn(prompt, conversation=name, project=project)
        assert paused()
        await eventually(lambda: len(holders(agents, "-of-one")) > 3)
        done = False
        while not done:
            driver.order(DeleteKept(borrower="bob", conversations=frozenset(["one"])))
            done = (await driver.heard(KeptDeleted)).done
        assert (holders(agents, "-of-one"), paused()) == ([], [])
        assert {path.name for path in holders(agents, "-of-other")} >= {"lib", "more", "test-1.log"}


async def test_final_output_of_a_crashed_agent_is_not_in_the_node_log(tmp_path, caplog):
    script = "for line in heard():\n    if line['op'] == 'task': raise SystemExit(line['input'])"
    async with working(tmp_path, speaker(script)) as driver:
        ended = await driver.ended(await driver.start("test-1", input=b'"decoy"'))
        await eventually(lambda: "(see test-1.log)" in caplog.text)
    assert ("decoy" in ended.error, "decoy" in caplog.text) == (True, False)
    assert "[zenmesh] " + ended.error in named(tmp_path, "test-1.log")[0].read_text()


def test_owners_lines_are_deleted_from_rotated_logs_too(tmp_path, monkeypatch):
    monkeypatch.setattr("lending.common.log.FILE_BYTES", 100)
    log = AgentLog(tmp_path / "log")
    for owner in ("bob/1", "bob/1", "bob/1", "eve/1", "bob/1", "bob/2"):
        log.owner = owner
        log.write(f"a long line from {owner}\n".encode())
        for path in tmp_path.iterdir():
            assert path.read_text().startswith("[zenmesh] work of ")
    for path in tmp_path.iterdir():
        delete_lines(path, DeleteKept(borrower="bob", conversations=frozenset("1")).covers)
    assert (holders(tmp_path, "bob/1"), len(holders(tmp_path, "from bob/2"))) == ([], 1)


class Chunks:
    """A store with a clock that the test moves."""

    def __init__(self, directory):
        self.now = 0.0
        self.store = ChunkStore(directory, clock=lambda: self.now)
        self.now = 1.0

    def delete(self, roots=(), keep=()):
        return ChunkWorker(self.store, print).carry_out(DeleteChunks(roots=roots, keep=keep))


@pytest.fixture
def chunks(tmp_path):
    return Chunks(tmp_path)


def test_deleted_directories_and_orphaned_chunks_are_removed_immediately(chunks, tmp_path):
    mine, twin = (files.pack_file(name, b"shared", chunks.store) for name in ("mine", "twin"))
    secret = files.pack_file("file", b"secret", chunks.store)
    chunks.store.put(b"of a broken transfer", fetched=True)
    chunks.store.put(b"of an upload")
    chunks.now += QUIET_S
    assert chunks.delete((mine, secret), (twin,)) == ChunksDeleted()
    texts = ("mine", "secret", "transfer", "shared", "twin", "upload")
    assert [text for text in texts if holders(tmp_path, text)] == ["shared", "twin", "upload"]
    chunks.now += OWN_GRACE_S
    chunks.delete(keep=(twin,))
    assert not holders(tmp_path, "upload")


def test_a_deletion_waits_for_a_writer_that_may_have_the_same_chunks(chunks, tmp_path):
    root = files.pack_file("file", b"same", chunks.store)
    chunks.now += 10
    chunks.store.put(b"the writer's next file")
    assert chunks.delete((root,)) == ChunksDeleted(done=False)
    assert holders(tmp_path, "same")
