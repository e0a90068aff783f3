"""A newcomer fetches from several honest peers concurrently: each sends a part, and none is blamed for another."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

import pytest

from crdt.owner_log import Limits
from crdt.replica import Replica
from crdt.sync import server as serving
from crdt.sync.messages import DATA_BYTES, Entries
from crdt.sync.session import SyncSession
from crdt.sync.shares import Shares
from crdt.sync.staging import MAX_STAGED, Staging
from tests.support.sync_pair import FEDERATION, Pair
from wire import cbor
from wire.frame import unpack_message
from wire.types import MessageType

SIZE = 4_000


class Server:
    """The newcomer's session with one peer. It counts the received entries by author."""

    def __init__(self, servers: Servers, replica: Replica) -> None:
        servers.nonce += 2
        make = {"epoch": 0, "height": 0}
        self.here = SyncSession(servers.new, servers.staging, nonce=servers.nonce, shares=servers.shares, **make)
        self.there = SyncSession(replica, Staging(), nonce=servers.nonce + 1, **make)
        self.under_way: list[bytes] = []
        self.said: Counter[bytes] = Counter()
        self.asked = 0

    def step(self) -> bool:
        """Deliver one message to the newcomer, and all its answers. Return False if none was left."""
        asked = list(iter(self.here.generate_message, None))
        for message in asked:
            self.asked += unpack_message(message)[0] == MessageType.SYNC_WANT
            self.there.receive_message(*unpack_message(message))
        self.under_way += iter(self.there.generate_message, None)
        if not self.under_way:
            return bool(asked)
        code, payload = unpack_message(self.under_way.pop(0))
        if code == MessageType.SYNC_ENTRIES:
            entries = cbor.decode_as(payload, Entries)
            self.said[entries.swarm] += len(entries.entries)
        self.here.receive_message(code, payload)
        assert self.here.failure is None
        return True


class Servers:
    """Two full members, whose logs are larger than a message, and a newcomer."""

    def __init__(self, *authors: str, values: int = 200, shares: Shares | None = None) -> None:
        self.pair = Pair(left=Limits(retained_bytes=0), right=Limits(retained_bytes=0))
        for author in authors:
            for first in range(0, values, 50):
                self.pair.write(self.pair.left, author, {f"k{n}": b"x" * SIZE for n in range(first, first + 50)})
        self.pair.sync()
        self.new, self.staging, self.shares, self.nonce = (
            Replica(FEDERATION, self.pair.ring),
            Staging(),
            shares,
            1 << 40,
        )
        self.left, self.right = Server(self, self.pair.left), Server(self, self.pair.right)

    def run(self, *servers: Server, between: Callable[[], None] = lambda: None) -> None:
        while sum(server.step() for server in servers):
            between()

    @property
    def in_step(self) -> bool:
        return self.new.root() == self.pair.left.root()


@pytest.mark.parametrize("lag", [0, 1, 2, 4])
def test_a_log_received_concurrently_from_two_peers_causes_no_blame(lag: int) -> None:
    servers = Servers("alpha")
    for _ in range(lag):
        servers.left.step()
    servers.run(servers.left, servers.right)
    assert servers.in_step


def test_each_log_is_fetched_from_one_peer_and_both_peers_are_used() -> None:
    servers = Servers("alpha", "beta", "gamma", shares=Shares())
    servers.run(servers.left, servers.right)
    assert servers.in_step
    assert not servers.left.said.keys() & servers.right.said.keys()
    assert servers.left.said
    assert servers.right.said
    assert max(servers.left.asked, servers.right.asked) <= 2, "for nothing that another has brought"


def test_a_log_is_fetched_from_one_peer_until_its_session_ends() -> None:
    shares = Shares()
    servers = Servers("alpha", shares=shares)
    author = servers.pair.ring.author("alpha")
    for _ in range(3):
        servers.left.step()
    servers.run(servers.right)
    assert servers.right.here.finished
    assert servers.right.here.left == {author: 4}
    assert not servers.right.here.futile
    assert not shares.free(author)
    servers.left.here.end()
    assert shares.free(author)


@pytest.mark.parametrize("written", [{}, {"k1": b"new", "k2": None, "more": b"new"}], ids=["still", "moved on"])
def test_another_peer_continues_where_a_lost_one_stopped(written: dict[str, bytes | None]) -> None:
    servers = Servers("alpha", values=300, shares=Shares())
    while servers.left.said.total() < 100:
        servers.left.step()
    servers.left.here.end()
    if written:
        servers.pair.write(servers.pair.right, "alpha", written)
    servers.run(servers.right)
    assert servers.new.root() == servers.pair.right.root()
    assert servers.right.said.total() <= 300 - servers.left.said.total() + len(written)


def test_a_repair_keeps_its_fetched_entries_when_the_peer_disconnects() -> None:
    servers = Servers("alpha", values=300)
    servers.run(servers.left)
    for first in range(0, 300, 50):
        servers.pair.write(servers.pair.left, "alpha", {f"k{n}": b"y" * SIZE for n in range(first, first + 50)})
    servers.pair.sync()
    first, second = Server(servers, servers.pair.left), Server(servers, servers.pair.right)
    while not first.said:
        first.step()
    servers.run(second)
    assert servers.in_step
    assert first.said.total() >= DATA_BYTES // SIZE
    assert first.said.total() + second.said.total() == 300


def test_constantly_changing_log_is_repaired_from_a_former_state() -> None:
    servers = Servers("alpha")
    servers.run(servers.left)
    servers.pair.write(servers.pair.left, "alpha", {f"k{n}": b"y" for n in range(200)})
    session, writes = Server(servers, servers.pair.left), iter(range(1_000))
    servers.run(
        session, between=lambda: servers.pair.write(servers.pair.left, "alpha", {f"new{next(writes)}": b"z"}) and None
    )
    head = servers.new.head(servers.pair.ring.author("alpha"))
    assert head is not None
    assert head.seq > 5
    assert next(writes) < 60


def test_constantly_changing_log_is_deferred_if_no_former_state_is_kept(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(serving, "MAX_PINNED", 0)
    servers = Servers("alpha")
    servers.run(servers.left)
    servers.pair.write(servers.pair.left, "alpha", {"k1": b"y"})
    session = Server(servers, servers.pair.left)
    servers.run(session, between=lambda: servers.pair.write(servers.pair.left, "alpha", {"again": b"z"}) and None)
    assert session.here.finished
    servers.run(Server(servers, servers.pair.left))
    assert servers.in_step


def test_a_peer_that_keeps_no_former_state_is_followed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(serving, "MAX_PINNED", 0)
    servers = Servers("alpha")
    servers.run(servers.left)
    servers.pair.write(servers.pair.left, "alpha", {f"k{n}": b"y" for n in range(200)})
    writes = iter(range(8))
    session = Server(servers, servers.pair.left)
    servers.run(
        session, between=lambda: [servers.pair.write(servers.pair.left, "alpha", {f"n{n}": b""}) for n in writes][:0]
    )
    assert servers.in_step


def test_a_key_that_is_deleted_while_its_log_is_repaired_is_gone() -> None:
    servers = Servers("alpha")
    servers.run(servers.left)
    pair = servers.pair
    pair.write(pair.left, "alpha", {"lock": b"1"} | {f"k{n}": b"y" * SIZE for n in range(60)})
    session = Server(servers, pair.left)
    deleted: list[bytes] = []

    def delete() -> None:
        if session.said and not deleted:
            deleted.append(pair.write(pair.left, "alpha", {"lock": None}))

    servers.run(session, between=delete)
    servers.run(Server(servers, pair.left))
    assert deleted
    assert servers.in_step


def test_progress_is_monotonic_and_reaches_completion() -> None:
    shares = Shares()
    servers = Servers("alpha", "beta", shares=shares)
    seen: list[float] = []
    news: list[bytes] = []

    def look() -> None:
        received, expected = shares.progress(servers.new)
        assert received <= expected
        seen.append(received / max(expected, 1))
        if seen[-1] > 0.4 and not news:
            news.extend(servers.pair.write(servers.pair.left, "gamma", {"k": b"x"}) for _ in range(20))
            Server(servers, servers.pair.left).step()

    servers.run(servers.left, servers.right, between=look)
    assert seen == sorted(seen)
    assert len(set(seen)) > 2
    servers.run(Server(servers, servers.pair.left))
    received, expected = shares.progress(servers.new)
    assert received == expected > 0
    shares.settle()
    shares.staged(servers.pair.ring.author("alpha"), 1, 2)  # a log that is no longer missing
    assert shares.progress(servers.new) == (0, 0)


def test_the_staging_area_holds_no_more_than_a_quota() -> None:
    staging, author = Staging(), Pair().ring.author("alpha")
    staging.begin(author, "first")
    staging.add(author, {b"1": b"x" * 6}, Limits(bytes_per_owner=10), "first")
    assert staging.whole(author, "first")
    staging.add(author, {b"1": b"x" * 7, b"2": b"xx"}, Limits(bytes_per_owner=10), "second")
    assert not staging.whole(author, "first")
    assert staging.last_path(author) == b"2"
    staging.add(author, {b"3": b"xx"}, Limits(bytes_per_owner=10), "second")
    assert staging.last_path(author) is None
    for number in range(MAX_STAGED + 1):
        staging.begin(Pair().ring.author(f"other{number}"), "first")
    assert not staging.whole(Pair().ring.author("other0"), "first")
