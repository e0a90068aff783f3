"""Two replicas and a pair of sync sessions between them, without a network.

pair = Pair()
pair.write(pair.left, "alpha", {"k": b"v"})
report = pair.sync()                 # run both sessions to their end, and report the traffic
assert pair.left.root() == pair.right.root()
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from itertools import count

from crdt.ops import Author, Op, OpKind
from crdt.owner_log import Limits
from crdt.replica import Replica
from crdt.sync.session import SyncEvent, SyncSession
from crdt.sync.shares import Shares
from crdt.sync.staging import Staging
from wire.frame import unpack_message
from wire.ids import FederationId, PublicKey, SwarmId, sha256
from wire.keys import SigningKey

FEDERATION = FederationId(b"f" * 32)

Tamper = Callable[[int, bytes], bytes | None]


class Ring:
    """A key ring with every author used so far, and the term closes that the test sets."""

    def __init__(self) -> None:
        self.keys: dict[Author, SigningKey] = {}
        self.closes: dict[Author, tuple[int, bytes]] = {}

    def author(self, name: str, term: int = 1) -> Author:
        author = Author(SwarmId(sha256(name.encode())[:16]), term)
        self.keys.setdefault(author, SigningKey(sha256(name.encode(), bytes([term]))))
        return author

    def queen_key(self, swarm: SwarmId, term: int) -> PublicKey | None:
        key = self.keys.get(Author(swarm, term))
        return key.public if key else None

    def close_of(self, swarm: SwarmId, term: int) -> tuple[int, bytes] | None:
        return self.closes.get(Author(swarm, term))


@dataclass
class Report:
    """The result of one exchange: total bytes, messages by type code, and each side's events."""

    size: int = 0
    codes: list[int] = field(default_factory=list)
    events: tuple[list[SyncEvent], list[SyncEvent]] = field(default_factory=lambda: ([], []))

    def kinds(self, side: int) -> list[str]:
        return [type(event).__name__ for event in self.events[side]]


class Pair:
    """Two replicas with one key ring. `left` is side 0, and `right` is side 1."""

    def __init__(self, left: Limits | None = None, right: Limits | None = None) -> None:
        self.ring = Ring()
        self.left = Replica(FEDERATION, self.ring, left)
        self.right = Replica(FEDERATION, self.ring, right)
        self.staging = (Staging(), Staging())
        self._nonces = count(1 << 40)  # as large as the nonces of real nodes
        self._clock = count(1)

    def write(self, replica: Replica, name: str, values: Mapping[str, bytes | None], term: int = 1) -> bytes:
        """Write one batch of puts to the log of `name`, and return it. A value of None deletes its key."""
        author = self.ring.author(name, term)
        ops = [
            Op(
                collection="memory",
                key=key,
                kind=OpKind.DEL if value is None else OpKind.PUT,
                value=value,
                observed=(),
            )
            for key, value in values.items()
        ]
        head = replica.head(author)
        stamp = max(next(self._clock), (head.hlc if head else 0) + 1)
        return replica.compose(author, ops, stamp, self.ring.keys[author])

    def sessions(self, shares: Shares | None = None) -> tuple[SyncSession, SyncSession]:
        """Make both sessions. `shares` is for the right side."""
        return (
            SyncSession(self.left, self.staging[0], epoch=0, height=0, nonce=next(self._nonces)),
            SyncSession(self.right, self.staging[1], epoch=0, height=0, nonce=next(self._nonces), shares=shares),
        )

    def sync(
        self,
        *,
        sessions: tuple[SyncSession, SyncSession] | None = None,
        tamper: Tamper | None = None,
        stop: Callable[[], bool] = lambda: False,
        between: Callable[[], None] = lambda: None,
    ) -> Report:
        """Exchange messages until both sides are silent or `stop` is true. `tamper` may change or drop each one."""
        pair = sessions or self.sessions()
        report = Report()
        while not stop():
            queues = [self._drain(pair[side]) for side in (0, 1)]
            if not any(queues):
                return report
            for side in (0, 1):
                for message in queues[side]:
                    passed = tamper(side, message) if tamper else message
                    if passed is None or stop():
                        continue
                    code, payload = unpack_message(passed)
                    report.size += len(passed)
                    report.codes.append(code)
                    report.events[1 - side].extend(self._receive(pair[1 - side], 1 - side, code, payload))
                    between()
        return report

    def _receive(self, session: SyncSession, side: int, code: int, payload: bytes) -> list[SyncEvent]:
        if code == 5:  # FORK messages bypass the session
            (self.left, self.right)[side].receive_fork(payload)
            return []
        events = session.receive_message(code, payload)
        if session.failure is not None:
            raise session.failure
        return events

    @staticmethod
    def _drain(session: SyncSession) -> list[bytes]:
        messages: list[bytes] = []
        while (message := session.generate_message()) is not None:
            messages.append(message)
        return messages


def fill(pair: Pair, replica: Replica, name: str, batches: int, width: int = 10, size: int = 20) -> None:
    for number in range(batches):
        pair.write(replica, name, {f"k{number}-{column}": b"x" * size for column in range(width)})


def equal(pair: Pair) -> bool:
    return pair.left.root() == pair.right.root()
