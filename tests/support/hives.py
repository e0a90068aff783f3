"""Writes small claude-flow and ruflo hives for quick tests. tests/interop/test_hives.py uses the real programs."""

from __future__ import annotations

import json
import sqlite3
import time
from contextlib import closing
from pathlib import Path
from typing import Any

TOKEN = "5ec2e7" * 8
MEMORY, HIVE = ".swarm/memory.db", ".hive-mind/hive.db"


def sql(path: Path, statement: str, *values: object) -> list[Any]:
    path.parent.mkdir(parents=True, exist_ok=True)
    with closing(sqlite3.connect(path)) as db, db:
        return db.execute(statement, values).fetchall()


def write(path: Path, value: object) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(value))
    return path


def claude_flow(directory: Path, rule: str = "majority") -> Path:
    """Write a claude-flow hive with the queen q and the workers a, b, c, d. The agent x is in a stopped swarm."""
    write(directory / ".hive-mind/config.json", {"version": "2.0.0", "defaults": {"consensusAlgorithm": rule}})
    for table in ("swarms (id, status)", "agents (id, swarm_id, type, role, status)", "tasks (agent_id, status)"):
        sql(directory / HIVE, f"CREATE TABLE {table}")
    sql(directory / HIVE, "INSERT INTO swarms VALUES (0, 'active'), (1, 'stopped')")
    for id_ in "qabcdx":
        role = "queen" if id_ == "q" else "worker"
        sql(directory / HIVE, "INSERT INTO agents VALUES (?, ?, 'coder', ?, 'idle')", id_, id_ == "x", role)
    return directory


def ruflo(directory: Path, decided: dict[str, str] | None = None) -> Path:
    """Write a ruflo hive with a busy tester and an idle analyst."""
    history = [{"type": topic, "result": result} for topic, result in (decided or {}).items()]
    state = {"workers": ["a", "b"], "consensus": {"history": history}, "hiveToken": TOKEN}
    agents = {"a": {"agentType": "tester", "status": "busy"}, "b": {"agentType": "analyst", "status": "idle"}}
    write(directory / ".claude-flow/hive-mind/state.json", state)
    write(directory / ".claude-flow/agents.json", {"agents": agents})
    columns = "id, namespace, key, content, metadata, updated_at, expires_at, status, UNIQUE (namespace, key)"
    sql(directory / MEMORY, f"CREATE TABLE IF NOT EXISTS memory_entries ({columns})")
    return directory


def store(directory: Path, namespace: str, key: str, value: object) -> None:
    """Store a value in the memory of a hive that `ruflo` wrote."""
    statement = "INSERT OR REPLACE INTO memory_entries (namespace, key, content, updated_at) VALUES (?, ?, ?, ?)"
    text = value if isinstance(value, str) else json.dumps(value)
    sql(directory / MEMORY, statement, namespace, key, text, 1000 * time.time())


def stored(directory: Path, namespace: str) -> dict[str, str]:
    """Read one namespace from the memory of a hive that `ruflo` wrote."""
    return dict(sql(directory / MEMORY, "SELECT key, content FROM memory_entries WHERE namespace = ?", namespace))
