"""Reads the memory, agents and decisions of a hive (a claude-flow 2 or ruflo 3 Hive Mind project)."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Literal, NamedTuple

from msgspec import Struct, field

from frontends.hive.files import UnknownSchema, database, has_table, read_json
from frontends.hive.stores import ENTRIES_2, ENTRIES_3, REASONING_BANK, Entry, JsonStore, SqlStore, Store
from zenmesh import UsageError

Choice = Literal["approve", "reject"]

ROLES = ("researcher", "coder", "analyst", "tester")
# Excluded when the repository is sent, because they contain the hive's token and its unshared namespaces.
PRIVATE = (".hive-mind", ".claude-flow", ".swarm", "**/.claude/memory.db*", "memory-store.json", ".zenmesh-*")
_CHOICES: Mapping[str, Choice] = {
    "approve": "approve",
    "approved": "approve",
    "reject": "reject",
    "rejected": "reject",
}
_GONE = ("offline", "terminated", "stopped")


class Worker(NamedTuple):
    """An agent that belongs either to the hive or to the node."""

    type: str
    busy: bool


def topic_of(proposal: str) -> str:
    """Return the hive's consensus topic for a federation proposal."""
    return f"zenmesh:{proposal}"


class Hive(ABC):
    """A project directory in which `hive-mind init` has run."""

    kind: str
    directory: Path
    stores: Sequence[Store]

    def entries(self) -> list[Entry]:
        """Return the entries that the hive stored, oldest first. Entries written by the bridge are excluded.

        A key can occur more than once. In that case, the last entry with that key is the current one.
        """
        found = [entry for store in self.stores for entry in store.entries() or () if not entry.ours]
        found.sort(key=lambda entry: entry.written_ms)
        newest = {entry.place: entry for entry in found}  # ruflo stores in both of its files, but deletes in one
        return [entry for entry in found if not newest[entry.place].gone]

    def token(self) -> str:
        """Return the hive's secret voting token, if it has one."""
        return ""

    @abstractmethod
    def workers(self) -> list[Worker]:
        """List the hive's agents, excluding its queen."""

    @abstractmethod
    def consensus(self, proposal: str, ballots: Mapping[str, str]) -> Choice | None:
        """Return the hive's decision on a proposal, or None.

        `ballots` contains the votes stored in the hive's memory.
        """


class _Defaults(Struct, rename="camel"):
    consensus_algorithm: str = "majority"


class _Rule(Struct, rename="camel"):
    algorithm: str
    required_consensus: float = 0
    minimum_participants: int = 0


class _Config(Struct):
    version: str = "2"
    defaults: _Defaults = field(default_factory=_Defaults)  # from `hive-mind init`
    consensus: _Rule | None = None  # from `init`


class ClaudeFlow(Hive):
    """A claude-flow 2 hive. It stores its swarms, agents and decisions in one database."""

    kind = "claude-flow 2"
    MAIN = ".hive-mind/hive.db"

    def __init__(self, directory: Path, shared: Sequence[str]) -> None:
        self.directory, self._path = directory, directory / self.MAIN
        self.stores = [
            *(SqlStore(directory / ".swarm/memory.db", shared, schema) for schema in (REASONING_BANK, ENTRIES_2)),
            JsonStore(directory / "memory/memory-store.json", shared),
        ]
        self._config()

    def _config(self) -> _Config:
        path = self._path.with_name("config.json")
        config = read_json(path, _Config)
        if config.version.partition(".")[0] != "2":
            raise UnknownSchema(path, f"version {config.version}")
        return config

    def _agents(self) -> list[tuple[str, bool, Worker]]:
        """List the agents of active swarms as (ID, is queen, worker) tuples."""
        tables = {"swarms": "id status", "agents": "id swarm_id type role status", "tasks": "agent_id status"}
        query = """
            SELECT id, role IS 'queen', type, status,
                status = 'busy' OR id IN (SELECT agent_id FROM tasks WHERE status = 'in_progress')
            FROM agents WHERE swarm_id IN (SELECT id FROM swarms WHERE status = 'active')"""
        with database(self._path) as db:
            for table, columns in tables.items():
                if not has_table(db, self._path, table, columns):
                    raise UnknownSchema(self._path, f"table {table} is missing")
            return [
                (id_, queen, Worker(str(type_), bool(busy)))
                for id_, queen, type_, status, busy in db.execute(query)
                if status not in _GONE
            ]

    def workers(self) -> list[Worker]:
        return [worker for _, queen, worker in self._agents() if not queen]

    def consensus(self, proposal: str, ballots: Mapping[str, str]) -> Choice | None:
        return self._recorded(proposal) or self._counted(proposal, ballots)

    def _recorded(self, proposal: str) -> Choice | None:
        """Return the decision on a proposal that `hive-mind consensus` has recorded, if any."""
        with database(self._path) as db:
            if not has_table(db, self._path, "consensus_decisions", "topic decision"):
                return None
            query = "SELECT lower(decision) FROM consensus_decisions WHERE topic = ? ORDER BY rowid DESC"
            row = db.execute(query, (topic_of(proposal),)).fetchone()
        return _CHOICES.get(row[0]) if row else None

    def _counted(self, proposal: str, ballots: Mapping[str, str]) -> Choice | None:
        """Count the ballots according to the hive's consensus rule.

        The bridge has to count them itself, because claude-flow 2 has no vote command and its `daa_consensus` tool
        returns a random result.
        """
        config = self._config()
        rule = config.consensus or _Rule(config.defaults.consensus_algorithm)
        votes, voters = [], 0
        for id_, queen, _ in self._agents():
            choice = _CHOICES.get(ballots.get(f"{proposal}:{id_}", "").strip().lower())
            voters += choice is not None
            votes += [choice] * (3 if queen and rule.algorithm.startswith("weighted") else 1)
        if rule.algorithm not in ("majority", "weighted", "weighted-majority", "byzantine"):
            raise UnknownSchema(
                self._path.with_name("config.json"), f"unsupported consensus algorithm {rule.algorithm}"
            )
        too_few = 2 * len(votes) // 3 if rule.algorithm == "byzantine" else len(votes) // 2
        needed = max(too_few + 1, rule.required_consensus * len(votes))
        winner = next((choice for choice in votes if choice and votes.count(choice) >= needed), None)
        return winner if voters >= rule.minimum_participants else None


class _Decided(Struct):
    type: str
    result: str


class _Consensus(Struct):
    history: list[_Decided]


class _State(Struct, rename="camel"):
    workers: list[str]
    consensus: _Consensus
    hive_token: str = ""


class _Agent(Struct, rename="camel"):
    agent_type: str
    status: str


class _Agents(Struct):
    agents: dict[str, _Agent] = {}


class _Task(Struct, rename="camel"):
    status: str
    assigned_to: list[str] = []


class _Tasks(Struct):
    tasks: dict[str, _Task] = {}


class Ruflo(Hive):
    """A ruflo 3 hive. It stores its agents and decisions in JSON files."""

    kind = "ruflo 3"
    MAIN = ".claude-flow/hive-mind/state.json"

    def __init__(self, directory: Path, shared: Sequence[str]) -> None:
        self.directory = directory
        self.stores = [
            SqlStore(directory / ".swarm" / name, shared, ENTRIES_3) for name in ("memory.db", "agentdb-memory.db")
        ]

    def _state(self) -> _State:
        return read_json(self.directory / self.MAIN, _State)

    def token(self) -> str:
        return self._state().hive_token

    def workers(self) -> list[Worker]:
        files = self.directory / ".claude-flow"
        agents = read_json(files / "agents.json", _Agents).agents
        agents |= read_json(files / "agents/store.json", _Agents).agents
        tasks = read_json(files / "tasks/store.json", _Tasks).tasks.values()
        working = {id_ for task in tasks if task.status == "in_progress" for id_ in task.assigned_to}
        return [
            Worker(agent.agent_type, agent.status == "busy" or id_ in working)
            for id_ in self._state().workers
            if (agent := agents.get(id_)) and agent.status not in _GONE
        ]

    def consensus(self, proposal: str, ballots: Mapping[str, str]) -> Choice | None:
        results = {decided.type: decided.result for decided in self._state().consensus.history}
        return _CHOICES.get(results.get(topic_of(proposal), ""))


def open_hive(directory: Path, shared: Sequence[str] = ()) -> Hive:
    """Open the hive in `directory`, and check that its files have a supported format. Raises UsageError."""
    for kind in (Ruflo, ClaudeFlow):  # an upgraded project has both
        if (directory / kind.MAIN).is_file():
            hive = kind(directory.resolve(), shared)
            hive.workers()
            if [store.entries() for store in hive.stores].count(None) == len(hive.stores):
                raise UsageError(
                    f"the memory_entries table is missing in {directory}/.swarm: run `ruflo memory init` first"
                )
            return hive
    raise UsageError(
        f"no hive found in {directory} (expected {ClaudeFlow.MAIN} or {Ruflo.MAIN}): run `claude-flow hive-mind"
        " init` or `ruflo hive-mind init` there"
    )
