"""The bridge reads a hive's files, refuses unknown formats, and preserves the hive's own data."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from frontends.hive.files import UnknownSchema
from frontends.hive.hives import open_hive
from frontends.hive.stores import JsonStore
from tests.support.hives import HIVE, MEMORY, claude_flow, ruflo, sql, store, stored, write
from zenmesh import Busy

WANTED = {("swarm:bob:notes", "k"): "v"}


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("make", "file", "change", "named"),
    [
        (claude_flow, HIVE, "ALTER TABLE agents RENAME type TO kind", "agents is missing the column.* type"),
        (claude_flow, HIVE, "DROP TABLE swarms", "table swarms is missing"),
        (claude_flow, MEMORY, "CREATE TABLE patterns (id, type)", "missing the column.* pattern_data"),
        (claude_flow, ".hive-mind/config.json", {"version": "4.0"}, "version 4.0"),
        (claude_flow, "memory/memory-store.json", {"version": 2}, "Expected `array`"),
        (ruflo, MEMORY, "ALTER TABLE memory_entries RENAME content TO body", "missing the column.* content"),
        (ruflo, MEMORY, ["encrypted"] * 99, "not a database"),
        (ruflo, ".claude-flow/hive-mind/state.json", {"workers": {}}, "workers"),
    ],
)
def test_an_unknown_schema_is_refused_by_name(tmp_path, make, file, change, named):
    path = make(tmp_path) / file
    (sql if isinstance(change, str) else write)(path, change)
    before = path.read_bytes()
    with pytest.raises(UnknownSchema, match=f"{file}: .*{named}"):
        open_hive(tmp_path)
    assert path.read_bytes() == before


def test_only_entries_of_the_bridge_are_removed(tmp_path):
    directory = ruflo(tmp_path / "a ?#% b")
    memory = open_hive(directory).stores[0]
    store(directory, "swarm:bob:notes", "own", "mine")
    memory.mirror({("swarm:bob:notes", key): "theirs" for key in ("own", "edited", "gone")})
    sql(directory / MEMORY, "UPDATE memory_entries SET content = 'mine' WHERE key = 'edited'")
    memory.mirror(WANTED)
    assert stored(directory, "swarm:bob:notes") == {"own": "mine", "edited": "mine", "k": "v"}


@pytest.mark.parametrize("change", ["expires_at = 1", "status = 'deleted'"])
def test_expired_and_deleted_entries_hide_their_older_copies(tmp_path, change):
    store(ruflo(tmp_path), "notes", "k", "v")
    (tmp_path / ".swarm/agentdb-memory.db").write_bytes((tmp_path / MEMORY).read_bytes())
    hive = open_hive(tmp_path, ["notes"])
    assert len(hive.entries()) == 2
    sql(tmp_path / MEMORY, f"UPDATE memory_entries SET {change}, updated_at = updated_at + 1")
    assert hive.entries() == []


def test_the_json_file_keeps_what_the_bridge_does_not_know(tmp_path):
    theirs = {"notes": [{"key": "k", "value": {"é": 1}, "redacted": False}], "empty": [], "odd": [1]}
    memory = JsonStore(write(tmp_path / "store.json", theirs), ["notes"])
    memory.path.chmod(0o600)
    memory.mirror(WANTED)
    assert [entry.ours for entry in memory.entries()] == [False, True]
    memory.mirror({})
    assert json.loads(memory.path.read_text()) == theirs
    assert [path.stat().st_mode & 0o777 for path in tmp_path.iterdir()] == [0o600]


@pytest.mark.parametrize("half", ["", '{"notes": ['])
def test_a_half_written_file_is_left_alone(tmp_path, half):
    (path := tmp_path / "store.json").write_text(half)
    with pytest.raises(Busy):
        JsonStore(path, []).mirror(WANTED)
    assert path.read_text() == half


def test_hive_write_during_the_swap_wins(tmp_path, monkeypatch):
    memory = JsonStore(write(tmp_path / "store.json", {}), ["notes"])

    def late(source, target):
        monkeypatch.undo()
        write(target, {"notes": [{"key": "k", "value": "late"}]})
        source.replace(target)

    monkeypatch.setattr(Path, "replace", late)
    memory.mirror(WANTED)
    memory.mirror(WANTED)
    assert [entry.value for entry in memory.entries()] == ["late", "v"]


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("rule", "voters", "enough"),
    [
        ("majority", "abc", True),
        ("majority", "qaxyz", False),
        ("weighted", "qa", True),
        ("weighted", "abc", False),
        ("byzantine", "abcd", True),
        ("byzantine", "qab", False),
    ],
)
def test_votes_are_counted_by_the_rule_of_the_hive(tmp_path, rule, voters, enough):
    hive, ballots = open_hive(claude_flow(tmp_path, rule)), {f"p:{voter}": "Reject\n" for voter in voters}
    assert hive.consensus("p", ballots) == ("reject" if enough else None)
    assert hive.consensus("other", ballots) is None


@pytest.mark.parametrize("limit", [{"requiredConsensus": 0.67}, {"minimumParticipants": 3}])
def test_the_stricter_rule_of_a_full_init_holds(tmp_path, limit):
    hive = open_hive(claude_flow(tmp_path))
    write(tmp_path / ".hive-mind/config.json", {"consensus": {"algorithm": "weighted-majority", **limit}})
    results = [hive.consensus("p", {f"p:{one}": "approve" for one in voters}) for voters in ("qa", "qab")]
    assert results == [None, "approve"]


def test_recorded_decisions_and_running_tasks_are_read(tmp_path):
    hive = open_hive(claude_flow(tmp_path))
    sql(tmp_path / HIVE, "CREATE TABLE consensus_decisions AS SELECT 'zenmesh:p' AS topic, 'approve' AS decision")
    sql(tmp_path / HIVE, "INSERT INTO tasks VALUES ('a', 'in_progress'), ('b', 'completed')")
    assert hive.consensus("p", {}) == "approve"
    assert [worker.busy for worker in hive.workers()] == [True, False, False, False]
