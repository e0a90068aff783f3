"""Sync sessions with peers that lie, flood or start over."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from crdt.owner_log import Limits
from crdt.sync.messages import (
    CREDIT,
    MAX_ROWS,
    Batches,
    Bye,
    Credit,
    Entries,
    HeaderReply,
    HeaderRequest,
    Hello,
    Snapshot,
    Tree,
    TreeRequest,
    VectorRow,
    Want,
    Wants,
    pack,
)
from crdt.sync.server import MAX_REQUESTS
from crdt.sync.session import MAX_RESTARTS, SyncSession
from crdt.sync.staging import MAX_STAGED
from tests.support.offences import charged
from tests.support.sync_pair import Pair, equal, fill
from wire import cbor
from wire.errors import BadSignature, DecodeError, Offence, ProtocolViolation, RemoteError
from wire.frame import unpack_message
from wire.ids import ZERO_DIGEST
from wire.types import MessageType

NO_BATCHES = Limits(retained_bytes=0)


def opened(pair: Pair) -> SyncSession:
    """Return the right replica's session after it has received the left one's HELLO."""
    left, right = pair.sessions()
    message = left.generate_message()
    assert message is not None
    right.receive_message(*unpack_message(message))
    while right.generate_message() is not None:
        pass
    return right


def give(session: SyncSession, message: object) -> None:
    code, payload = unpack_message(pack(message))  # type: ignore[arg-type]
    session.receive_message(code, payload)
    if session.failure is not None:
        raise session.failure


ALPHA = {"swarm": b"s" * 16, "term": 1}


@pytest.fixture
def session() -> SyncSession:
    return opened(Pair())


@pytest.mark.parametrize(
    "message",
    [
        pytest.param(Batches(batches=(b"junk",), answered=0), id="batches that are none"),
        pytest.param(Entries(**ALPHA, seq=1, last=True, entries=()), id="entries that nobody asked for"),
        pytest.param(Tree(**ALPHA, seq=1, nodes=()), id="a tree that nobody asked for"),
        pytest.param(HeaderReply(**ALPHA, seq=1, head=None, answered=0), id="a header that nobody asked for"),
        pytest.param(Snapshot(head=b"junk", entries=1, streamed=True), id="a head that is none"),
    ],
)
def test_unsolicited_responses_are_refused(message: object) -> None:
    with pytest.raises(RemoteError):
        give(opened(Pair()), message)


def test_response_to_an_earlier_session_is_not_an_offence() -> None:
    pair = Pair()
    fill(pair, pair.left, "alpha", 3)
    session = opened(pair)
    give(session, Batches(batches=(), answered=1))
    give(session, Batches(batches=(), answered=1))
    assert session.failure is None


@pytest.mark.parametrize("seq", [1, 9], ids=["of a log that is not held", "of another batch"])
def test_invalid_header_is_refused(seq: int) -> None:
    pair = Pair()
    fill(pair, pair.left, "alpha", 1)
    author = pair.ring.author("alpha")
    head = pair.left.head(author)
    assert head is not None
    with pytest.raises(ProtocolViolation):
        give(opened(pair), HeaderReply(swarm=author.swarm, term=1, seq=seq, head=head.envelope, answered=1))


def test_a_head_of_a_log_that_was_not_asked_for_is_refused() -> None:
    pair = Pair()
    fill(pair, pair.right, "alpha", 1)
    head = pair.right.head(pair.ring.author("alpha"))
    assert head is not None
    with pytest.raises(ProtocolViolation):
        give(opened(pair), Snapshot(head=head.envelope, entries=1, streamed=True))


def test_batches_before_an_invalid_one_are_kept_and_the_offence_is_reported() -> None:
    pair = Pair()
    good = pair.write(pair.left, "alpha", {"k": b"v"})
    session = opened(pair)
    code, payload = unpack_message(pack(Batches(batches=(good, b"junk"), answered=1)))
    events = session.receive_message(code, payload)
    assert len(events) == 1
    assert isinstance(session.failure, DecodeError)


def test_data_beyond_the_credit_is_a_flood(session: SyncSession) -> None:
    for _ in range(CREDIT):
        give(session, Batches(batches=(), answered=0))
    with charged(Offence.FLOOD, ProtocolViolation):
        give(session, Batches(batches=(), answered=0))


def test_credit_is_replenished_for_processed_data(session: SyncSession) -> None:
    for _ in range(3 * CREDIT):
        give(session, Batches(batches=(), answered=0))
        while session.generate_message() is not None:
            pass


def test_too_many_wants_are_a_flood(session: SyncSession) -> None:
    want = Want(swarm=b"s" * 16, term=1, seq=0, hash=ZERO_DIGEST, anew=False, stream=True, after=b"")
    many = Wants(wants=(want,) * MAX_ROWS)
    give(session, many)
    give(session, many)
    with charged(Offence.FLOOD, ProtocolViolation):
        give(session, many)


def test_too_many_requests_are_a_flood(session: SyncSession) -> None:
    for seq in range(MAX_REQUESTS):
        give(session, HeaderRequest(**ALPHA, seq=seq))
    with pytest.raises(ProtocolViolation):
        give(session, HeaderRequest(**ALPHA, seq=1))


def test_session_restarts_are_limited(session: SyncSession) -> None:
    hello = {"answers": 0, "epoch": 0, "height": 0, "root": ZERO_DIGEST, "rows": ()}
    for nonce in range(100, 100 + MAX_RESTARTS):
        give(session, Hello(nonce=nonce, **hello))
    with pytest.raises(ProtocolViolation):
        give(session, Hello(nonce=999, **hello))


def test_restarted_session_serves_logs_again() -> None:
    pair = Pair()
    fill(pair, pair.left, "alpha", 3)
    left, right = pair.sessions()
    pair.sync(sessions=(left, right), stop=lambda: True)
    opening = left.generate_message()
    assert opening is not None
    right.receive_message(*unpack_message(opening))
    fresh = SyncSession(pair.left, pair.staging[0], epoch=0, height=0, nonce=77)
    pair.sync(sessions=(fresh, right))
    assert equal(pair)
    assert fresh.finished


def test_stale_messages_are_ignored() -> None:
    session = SyncSession(Pair().left, Pair().staging[0], epoch=0, height=0, nonce=5)
    give(session, Batches(batches=(), answered=3))
    give(session, Bye(nonce=4))
    give(session, Credit(messages=1))
    rows: tuple[VectorRow, ...] = ()
    give(session, Hello(nonce=9, answers=4, epoch=0, height=0, root=ZERO_DIGEST, rows=rows))
    assert not session.met
    assert not session.finished


def test_a_tree_request_about_an_unknown_log_is_refused(session: SyncSession) -> None:
    give(session, TreeRequest(**ALPHA, seq=1, prefixes=(b"",), paths=()))
    with pytest.raises(ProtocolViolation):
        session.generate_message()


def test_an_impossible_prefix_is_refused() -> None:
    pair = Pair()
    fill(pair, pair.right, "alpha", 1)
    author = pair.ring.author("alpha")
    session = opened(pair)
    give(session, TreeRequest(swarm=author.swarm, term=1, seq=1, prefixes=(b"\x10",), paths=()))
    with pytest.raises(ProtocolViolation):
        session.generate_message()


def lying(pair: Pair, kind: type[Tree | Entries], change: Callable[[Any], dict[str, Any]]) -> None:
    """Sync. In each message of this kind from the left replica, `change` overrides some fields."""
    code = MessageType.SYNC_TREE if kind is Tree else MessageType.SYNC_ENTRIES

    def tamper(side: int, message: bytes) -> bytes:
        found, payload = unpack_message(message)
        if side != 0 or found != code:
            return message
        true = cbor.decode_as(payload, kind)
        return pack(replace(true, **change(true)))

    pair.sync(tamper=tamper)


def laggard() -> Pair:
    """Return a pair in which the right replica lacks only the last batch of the left one's large log."""
    pair = Pair(left=NO_BATCHES)
    fill(pair, pair.left, "alpha", 20, width=20)
    pair.sync()
    pair.write(pair.left, "alpha", {f"k{number}-1": b"changed" for number in range(10)})
    return pair


def with_children(tree: Tree, count: int) -> dict[str, Any]:
    return {"nodes": tuple(replace(node, children=(b"x" * 32,) * count, entries=()) for node in tree.nodes)}


@pytest.mark.parametrize(
    ("kind", "change"),
    [
        pytest.param(Tree, lambda m: {"nodes": ()}, id="no nodes"),
        pytest.param(Tree, lambda m: with_children(m, 16), id="other children"),
        pytest.param(Tree, lambda m: with_children(m, 1), id="an impossible number of children"),
        pytest.param(Entries, lambda m: {"last": True, "entries": ()}, id="withheld entries"),
        pytest.param(Entries, lambda m: {"last": True, "entries": (*m.entries, m.entries[0])}, id="an entry twice"),
    ],
)
def test_forged_repair_is_detected(kind: type[Tree | Entries], change: Callable[[Any], dict[str, Any]]) -> None:
    pair = laggard()
    before = pair.right.root()
    with pytest.raises(RemoteError):
        lying(pair, kind, change)
    assert pair.right.root() == before


def test_streamed_state_with_the_wrong_root_is_refused() -> None:
    pair = Pair(left=NO_BATCHES)
    fill(pair, pair.left, "alpha", 2)
    with pytest.raises(BadSignature):
        lying(pair, Entries, lambda m: {"entries": m.entries[1:]})
    assert not pair.right.logs


def test_streamed_entries_must_ascend() -> None:
    pair = Pair(left=NO_BATCHES)
    fill(pair, pair.left, "alpha", 2)
    with pytest.raises(ProtocolViolation):
        lying(pair, Entries, lambda m: {"entries": m.entries[::-1]})


def test_a_streamed_state_over_quota_is_refused() -> None:
    pair = Pair(left=NO_BATCHES, right=Limits(entries_per_owner=10))
    fill(pair, pair.left, "alpha", 2)
    with charged(Offence.QUOTA, ProtocolViolation):
        pair.sync()


def test_a_tree_over_quota_is_refused() -> None:
    pair = Pair(left=NO_BATCHES)
    fill(pair, pair.left, "alpha", 5, width=20)
    pair.sync()
    pair.write(pair.left, "alpha", {f"new{n}": b"x" for n in range(200)})
    pair.right.limits = Limits(entries_per_owner=20)
    with charged(Offence.QUOTA, ProtocolViolation):
        pair.sync()


def test_number_of_staged_logs_is_limited() -> None:
    pair = Pair(left=NO_BATCHES)
    fill(pair, pair.left, "alpha", 1)
    author = pair.ring.author("alpha")
    entries = pair.left.logs[author].entries
    staging = pair.staging[0]
    for number in range(MAX_STAGED + 3):
        staging.add(pair.ring.author(f"other{number}"), entries, Limits(), "a stream")
    kept = [n for n in range(MAX_STAGED + 3) if staging.last_path(pair.ring.author(f"other{n}")) is not None]
    assert kept == list(range(3, MAX_STAGED + 3))
