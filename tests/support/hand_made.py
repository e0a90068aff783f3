"""Hand-written traces for checkers: the hosts' state, records, messages and replies, without a run.

    harness = CheckerHarness(Agreement)
    harness.play(
        Holds("s1", row("s2", 4, "one batch")),
        Holds("s3", row("s2", 4, "another")),
    )
    assert harness.said == ["s2 wrote two batches with number 4"]

Hosts, keys and batches come from a world that is never started. Each process is an `Actor`, which has only the parts
that checkers read. Each event of a trace sets some of them and calls the checker.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any, Protocol, cast

import pytest

from chaos.checkers import Checker
from chaos.scenarios.scenario import Scenario
from chaos.simulator.host import Host
from chaos.simulator.process import Process
from chaos.simulator.world import World
from crdt import batch
from crdt.batch import Head, Header
from crdt.ops import Author
from crdt.owner_log import Flag
from crdt.replica import Row
from mesh.protocol.commands import Operation
from mesh.protocol.config import PROFILES, ProfileName
from mesh.protocol.discovery.announcing import Announcing
from mesh.protocol.effects import Effect, Persist, RecordKind
from mesh.protocol.events import WallClock
from mesh.protocol.governance.replica_driver import ReplicaDriver
from mesh.protocol.governance.voting import Voting
from mesh.protocol.lifecycle import Lifecycle
from mesh.protocol.node.lifecycle_tracker import LifecycleTracker
from mesh.protocol.replication.anti_entropy import AntiEntropy
from mesh.protocol.replication.own_log_check import OwnLogCheck
from mesh.protocol.replication.signing import Signing
from mesh.protocol.replication.writer import Writer
from mesh.storage.store import Doubt
from wire.ids import ZERO_DIGEST, Digest, sha256

SWARMS = 3
TERM = 1
CAP = 4  # the configured size limit of each of an actor's tables


class Actor:
    """A passive stub of a process, as a checker sees it."""

    def __init__(self, host: Host) -> None:
        self.host = host
        self.inbox: list[object] = []
        self.rows: dict[Author, Row] = {}
        self.heads: dict[Author, Head] = {}
        self.memory: dict[tuple[bytes, str], bytes] = {}
        self.root = ZERO_DIGEST
        self.chain: Any = SimpleNamespace(height=0, head_hash=sha256(b"genesis"), state_hash=sha256(b"founders"))
        self.links: list[object] = []
        self.strangers: list[object] = []
        self.contacts: list[object] = []
        self.samples: list[object] = []
        self.missed: tuple[str, ...] = ()  # hosts that it has no link to
        self.roots: list[object] = []
        self.held: list[object] = []
        self.waiting: list[object] = []
        self.beyond = 0  # the number of its last own batch beyond a gap in its log
        self.wall_ms = 1_000_000
        self.logs: dict[object, object] = {}
        self.lifecycle = Lifecycle.OPERATIONAL
        self.read_only = ""
        self.in_doubt = False
        self.votes: list[bytes] = []  # the votes that it read from its disk
        self.ballots: list[bytes] = []
        self.opening: bytes | None = None  # its current NEW_VIEW
        self.submitted = 0
        self.patience = 1_000_000
        self.link: object = None  # its link to any peer
        self.store = SimpleNamespace(doubt=Doubt.NONE)

    @property
    def node(self) -> Any:
        """The actor as a node, with the attributes that checkers read."""
        replica = SimpleNamespace(
            root=lambda: self.root,
            rows=lambda: list(self.rows.values()),
            head=self.heads.get,
            get=lambda swarm, _, key: self._entry(swarm, key),
            logs=self.logs,
        )
        context = SimpleNamespace(
            replica=replica,
            chain=self.chain,
            config=SimpleNamespace(
                max_links=CAP, max_strangers=CAP, max_book=CAP, max_pending_ops=CAP, profile=PROFILES[ProfileName.LAN]
            ),
            links=_Links(self),
            dialer=SimpleNamespace(contacts=lambda: self.contacts),
            me=SimpleNamespace(
                author=Author(self.host.home.swarm, TERM), swarm=self.host.home.swarm, queen_key=self.host.home.queen
            ),
            wall_ms=lambda now: self.wall_ms,
            neighbours=lambda: [home.swarm for home in HOMES.values() if home.swarm != self.host.home.swarm],
        )
        services = {
            AntiEntropy: SimpleNamespace(scheduler=SimpleNamespace(roots=len(self.roots))),
            Announcing: SimpleNamespace(held=len(self.held)),
            Writer: SimpleNamespace(pending=len(self.waiting)),
            OwnLogCheck: SimpleNamespace(beyond=self.beyond),
            Voting: SimpleNamespace(records=lambda: [(RecordKind.BALLOT, ballot) for ballot in self.ballots]),
            ReplicaDriver: SimpleNamespace(
                records=lambda: [(RecordKind.VOTE, vote) for vote in self.votes],
                submitted=self.submitted,
                replica=SimpleNamespace(patience=self.patience, opening=self.opening),
            ),
            LifecycleTracker: SimpleNamespace(reason=lambda: "it waits"),
            Signing: SimpleNamespace(read_only_reason=lambda now: self.read_only),
        }
        return SimpleNamespace(context=context, services=SimpleNamespace(find=services.get), lifecycle=self.lifecycle)

    def _entry(self, swarm: bytes, key: str) -> object:
        value = self.memory.get((swarm, key))
        return None if value is None else SimpleNamespace(value=value)


class _Links:
    def __init__(self, actor: Actor) -> None:
        self._actor = actor

    def __len__(self) -> int:
        return len(self._actor.links)

    def get(self, peer: str) -> object:
        return self._actor.link

    def non_members(self) -> list[object]:
        return self._actor.strangers

    def of_swarm(self, swarm: bytes) -> object | None:
        return None if swarm in [HOMES[name].swarm for name in self._actor.missed] else object()

    def all(self) -> list[object]:
        return [SimpleNamespace(clock_offsets_ms=self._actor.samples)]


@dataclass(frozen=True, slots=True, kw_only=True)
class Rule:
    """One rule of a checker: a valid trace, a violating trace, and the expected messages."""

    good: tuple[Happening, ...]
    bad: tuple[Happening, ...]
    said: tuple[str, ...]

    def check(self, checker: type[Checker], harness: Callable[[type[Checker]], CheckerHarness]) -> None:
        """Assert that the checker is silent on the valid trace, and says what is expected on the other."""
        assert harness(checker).play(*self.good) == []
        assert tuple(harness(checker).play(*self.bad)) == self.said


def each_rule(tables: Mapping[type[Checker], Mapping[str, Rule]]) -> pytest.MarkDecorator:
    """Run a test once for each `checker` and each `rule` in its table."""
    cases = [
        pytest.param(checker, rule, id=f"{checker.name}: {name}")
        for checker, rules in tables.items()
        for name, rule in rules.items()
    ]
    return pytest.mark.parametrize(("checker", "rule"), cases)


class Happening(Protocol):
    """One event of a trace."""

    def shown(self, harness: CheckerHarness) -> Iterator[str]:
        """Apply the event, and yield the checker's findings."""
        ...


class CheckerHarness:
    """A checker, and a world in which only the played events happen."""

    def __init__(self, checker: type[Checker], scenario: Scenario | None = None) -> None:
        self.checker = checker()
        self.world = World(scenario or Scenario(seed=1, swarms=SWARMS))
        self.actors: dict[str, Actor] = {}
        self.said: list[str] = []
        for host in self.world.hosts.values():
            self.boot(host)

    def boot(self, host: Host) -> None:
        actor = self.actors[host.name] = Actor(host)
        host.process = cast(Process, actor)
        host.boots += 1

    def process(self, name: str) -> Process:
        return cast(Process, self.actors[name])

    def play(self, *trace: Happening) -> list[str]:
        """Play a trace in order. Return all findings so far."""
        for happening in trace:
            self.said += happening.shown(self) or ()
        return self.said


@dataclass(frozen=True, slots=True)
class Signed:
    """A log's row, with the signed head that proves it."""

    row: Row
    head: Head | None


class Holds:
    """Trace event: these rows of a host's replicated state change."""

    def __init__(self, host: str, *rows: Row | Signed) -> None:
        self.host = host
        self.rows = [one if isinstance(one, Signed) else Signed(one, None) for one in rows]

    def shown(self, harness: CheckerHarness) -> Iterator[str]:
        actor = harness.actors[self.host]
        for signed in self.rows:
            actor.rows[signed.row.author] = signed.row
            if signed.head is not None:
                actor.heads[signed.row.author] = signed.head
        return harness.checker.changed(
            harness.world, harness.process(self.host), [signed.row for signed in self.rows]
        )


@dataclass(frozen=True, slots=True)
class Persists:
    """Trace event: a record of a host becomes durable."""

    host: str
    body: bytes
    kind: RecordKind = RecordKind.BATCH

    def shown(self, harness: CheckerHarness) -> Iterator[str]:
        record = Persist(kind=self.kind, body=self.body)
        return harness.checker.persisted(harness.world, harness.process(self.host), record)


@dataclass(frozen=True, slots=True)
class Releases:
    """Trace event: a host releases an effect, such as a message or a reply."""

    host: str
    effect: Effect

    def shown(self, harness: CheckerHarness) -> Iterator[str]:
        if type(self.effect) not in harness.checker.judges:
            return iter(())
        return harness.checker.releasing(harness.world, harness.process(self.host), self.effect)


@dataclass(frozen=True, slots=True)
class Asks:
    """Trace event: a user sends an operation to a host."""

    host: str
    request: int
    operation: Operation

    def shown(self, harness: CheckerHarness) -> Iterator[str]:
        return harness.checker.asking(harness.world, harness.process(self.host), self.request, self.operation)


@dataclass(frozen=True, slots=True)
class Steps:
    """Trace event: a host handles an event. First, `state` and `chain` set attributes of its actor and its chain."""

    host: str
    state: dict[str, object] = field(default_factory=dict)
    chain: dict[str, object] = field(default_factory=dict)

    def shown(self, harness: CheckerHarness) -> Iterator[str]:
        actor = harness.actors[self.host]
        for name, value in self.state.items():
            setattr(actor, name, value)
        for name, value in self.chain.items():
            setattr(actor.chain, name, value)
        process = harness.process(self.host)
        yield from harness.checker.grew(harness.world, process) or ()
        yield from harness.checker.stepped(harness.world, process, WallClock(ms=0)) or ()


class Is:
    """Trace event: sets a host's attribute `robbed`, `rotten`, `byzantine` or `home`."""

    def __init__(self, host: str, **plight: object) -> None:
        self.host, self.plight = host, plight

    def shown(self, harness: CheckerHarness) -> Iterator[str]:
        for name, value in self.plight.items():
            setattr(harness.world.hosts[self.host], name, value)
        return iter(())


@dataclass(frozen=True, slots=True)
class Restarts:
    """Trace event: a host restarts with a new process."""

    host: str

    def shown(self, harness: CheckerHarness) -> Iterator[str]:
        harness.boot(harness.world.hosts[self.host])
        return iter(())


@dataclass(frozen=True, slots=True)
class Falls:
    """Trace event: a host goes down."""

    host: str

    def shown(self, harness: CheckerHarness) -> Iterator[str]:
        harness.world.hosts[self.host].process = None
        return iter(())


@dataclass(frozen=True, slots=True)
class Reads:
    """Trace event: from now on, `host` reads `value` under `key` in the memory of `owner`."""

    host: str
    owner: str
    key: str
    value: bytes

    def shown(self, harness: CheckerHarness) -> Iterator[str]:
        swarm = harness.world.hosts[self.owner].home.swarm
        harness.actors[self.host].memory[swarm, self.key] = self.value
        return iter(())


class Ends:
    """Trace event: the liveness phase ends. `core` names the hosts that must have converged."""

    def __init__(self, *core: str) -> None:
        self.core = core

    def shown(self, harness: CheckerHarness) -> Iterator[str]:
        return harness.checker.ended(harness.world, [harness.world.hosts[name] for name in self.core])


_COLONY = World(Scenario(seed=1, swarms=SWARMS)).colony
HOMES = {home.name: home for home in _COLONY.homes}


def author(owner: str) -> Author:
    return Author(HOMES[owner].swarm, TERM)


def row(owner: str, seq: int, text: str = "batch", *, root: str = "state", flag: Flag = Flag.LIVE) -> Row:
    """A log's row with batch `seq` as its head. `text` and `root` determine its hashes."""
    return Row(HOMES[owner].swarm, TERM, seq, sha256(text.encode()), sha256(root.encode()), flag)


def batch_of(
    owner: str, seq: int, *, hlc: int = 0, root: str = "state", by: str = "", federation: bytes = _COLONY.federation
) -> bytes:
    """Return a batch in the log of `owner`. The queen of `by` signs it, or the owner's queen if `by` is empty."""
    ops = batch.encode_ops([b"op"])
    header = Header(
        federation=federation,
        swarm=HOMES[owner].swarm,
        term=TERM,
        seq=seq,
        prev_hash=ZERO_DIGEST,
        hlc=hlc or seq,
        ops_hash=sha256(ops),
        state_root=sha256(root.encode()),
    )
    return batch.build(header, ops, HOMES[by or owner].queen)


def served(raw: bytes, *, root: str = "state", flag: Flag = Flag.LIVE) -> Signed:
    """The signed row of a log with this batch as its head, and with the state `root`."""
    head = batch.parse(raw).signed.head
    found = batch.parse(raw).signed.author
    return Signed(Row(found.swarm, found.term, head.seq, Digest(head.hash), sha256(root.encode()), flag), head)
