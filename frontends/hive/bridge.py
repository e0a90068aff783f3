"""The bridge's main loop. Each round reads the state of the hive and the node, and syncs the differences.

Only the request journal carries state between rounds, so the bridge, the node and the hive can each stop at any time.
If the hive overwrites something that the bridge wrote, the next round writes it again.
"""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, NoReturn

from frontends.hive.hives import Hive, Worker, topic_of
from frontends.hive.journal import Journal
from frontends.hive.requests import PENDING, Requests
from frontends.hive.sharing import Sharing
from frontends.hive.stores import FEDERATION, Entry, Place
from zenmesh import Client, NotRunning, ZenmeshError
from zenmesh.results import Agents, OpenProposal

ROUND_S = 1.0
_DECISIONS = 100  # number of recent decisions to mirror to the hive
_MAX_TYPES = 64  # in an announcement
_TYPE = re.compile(r"[\w.-]{1,64}", re.ASCII)
# The hive's commands print values unescaped, so control characters and characters that hide text are replaced.
_UNSAFE = re.compile(
    r"[\0-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069\ud800-\udfff\U000e0000-\U000e007f]|\r(?!\n)"
)


class Bridge:
    """Connects one hive to one node. `say` is called with a line for each event and each new problem."""

    def __init__(
        self,
        hive: Hive,
        node: Client,
        journal: Journal,
        *,
        shared: Sequence[str],
        votes: bool,
        say: Callable[[str], None],
    ) -> None:
        self._hive, self._node, self._votes, self._say = hive, node, votes, say
        self._sharing = Sharing(node, shared, self._warn)
        self._requests = Requests(node, journal, hive.directory, votes, say)
        self._problems: set[str] = set()
        self._last_problems: set[str] = set()
        self._voted: set[str] = set()  # proposals that we voted on; the chain shows a vote only later

    def run(self) -> NoReturn:
        """Sync the hive and the node in a loop, until the process is stopped."""
        while True:
            self.step()
            time.sleep(ROUND_S)

    def step(self) -> None:
        self._last_problems, self._problems = self._problems, set()
        try:
            self._round()
        except (ZenmeshError, OSError) as error:
            self._warn(f"{error}; retrying")

    def _round(self) -> None:
        status, agents, proposals = self._node.status(), self._node.agents(), self._node.proposals()
        workers, entries = self._hive.workers(), self._entries()
        requests = _namespace(entries, "requests")
        taken: set[Entry] = set()
        with self._part():
            self._announce(workers, agents)
        with self._part():
            self._sharing.publish(status, entries)
            taken = self._sharing.publish_global(entries)
        for key, text in requests.items():
            with self._part():
                self._requests.advance(key, text)
        with self._part():
            self._requests.prune(requests)
        self._voted &= {proposal["proposal"] for proposal in proposals}
        for proposal in proposals:
            if self._votes and status["swarm"] not in proposal["ballots"]:
                with self._part():
                    self._vote(proposal["proposal"], _namespace(entries, "votes"))

        values = self._sharing.fetch(status) | dict(self._federation(agents, proposals, requests))
        wanted = {(namespace, _text(key)): _text(value) for (namespace, key), value in values.items()}
        published = {entry for entry in taken if entry.place in values}
        for store in self._hive.stores:
            with self._part():
                store.mirror(wanted, published)

    def _entries(self) -> list[Entry]:
        entries, token = [], self._hive.token()
        for entry in self._hive.entries():
            if token and token in entry.key + entry.value:
                self._warn(f"ignoring an entry in {entry.namespace}, because it contains the hive's token")
            else:
                entries.append(entry)
        return entries

    def _announce(self, workers: Sequence[Worker], agents: Agents) -> None:
        everyone = [*(Worker(agent["type"], agent["state"] == "busy") for agent in agents["agents"]), *workers]
        types = sorted({worker.type for worker in everyone if _TYPE.fullmatch(worker.type)})[:_MAX_TYPES]
        load = sum(worker.busy for worker in everyone) / max(1, len(everyone))
        self._node.call("announce", {"worker_types": types, "max_workers": len(everyone), "current_load": load})

    def _vote(self, proposal: str, ballots: Mapping[str, str]) -> None:
        if proposal not in self._voted and (choice := self._hive.consensus(proposal, ballots)):
            self._node.vote(proposal, choice, "decided by consensus in this swarm's hive")
            self._voted.add(proposal)
            self._say(f"proposal {proposal[:8]}: voted {choice}")

    def _federation(
        self, agents: Agents, proposals: Sequence[OpenProposal], requests: Mapping[str, str]
    ) -> Iterator[tuple[Place, object]]:
        for key, answer in self._requests.answers(requests).items():
            # Two namespaces, because ruflo's MCP server caches the first value that it finds under a key.
            yield (FEDERATION + ("pending" if answer["state"] in PENDING else "results"), key), answer
        for offer in agents["offers"]:
            yield (f"{FEDERATION}agents", f"{offer['swarm']}:{offer['type']}"), offer
        for lease in self._node.leases()["leases"]:
            yield (f"{FEDERATION}leases", lease["lease"]), _only(lease, "type swarm agent task cost ends_ms")
        for proposal in proposals:
            shown = _only(proposal, "action proposer details subject deadline_ms ballots")
            yield (f"{FEDERATION}proposals", proposal["proposal"]), shown | {"topic": topic_of(proposal["proposal"])}
        for decision in self._node.call("decisions", {"limit": _DECISIONS})["decisions"]:
            shown = _only(decision, "status action proposer details tally void")
            yield (f"{FEDERATION}decisions", decision["proposal"]), shown

    @contextmanager
    def _part(self) -> Iterator[None]:
        """Report an error in this block as a warning, so that the rest of the sync round still runs.

        NotRunning is not caught, and ends the round.
        """
        try:
            yield
        except NotRunning:
            raise
        except (ZenmeshError, OSError) as error:
            self._warn(f"{error}; retrying")

    def _warn(self, problem: str) -> None:
        if problem not in self._problems and problem not in self._last_problems:
            self._say(problem)
        self._problems.add(problem)


def _namespace(entries: Sequence[Entry], name: str) -> dict[str, str]:
    return {entry.key: entry.value for entry in entries if entry.namespace == FEDERATION + name}


def _only(row: Mapping[str, Any], names: str) -> dict[str, Any]:
    return {name: row[name] for name in names.split()}


def _text(value: object) -> str:
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False, separators=(",", ":"))
    return _UNSAFE.sub("\ufffd", text)
