"""A sync session: one node's side of synchronizing owner logs with one peer.

    session = SyncSession(replica, staging, epoch=…, height=…, nonce=…)
    while (message := session.generate_message()) is not None: send(message)
    for event in session.receive_message(code, payload): persist(event)      # then generate again
    session.finished                                                                  # both sides have what they want

Both sides run the same state machine. HELLO carries the version vector. Each side then pulls what it lacks (`Puller`)
and serves the other's requests (`Server`). BYE indicates that the sender has received everything it requested. A
session does not have to end cleanly: a HELLO with a new nonce restarts it on both sides. All data is verified against
its owner's signatures, so a Byzantine peer causes a `RemoteError` and no other harm.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import assert_never

from crdt.ops import Author
from crdt.owner_log import Flag
from crdt.replica import Replica
from crdt.sync.messages import (
    CREDIT,
    STRUCTS,
    Batches,
    Bye,
    Credit,
    Data,
    Entries,
    HeaderReply,
    HeaderRequest,
    Hello,
    Snapshot,
    Tree,
    TreeRequest,
    Wants,
    pack,
    pack_hello,
)
from crdt.sync.puller import BatchAccepted, ForkFound, Puller, SnapshotInstalled, SyncEvent
from crdt.sync.server import Server
from crdt.sync.shares import Shares
from crdt.sync.staging import Staging
from wire import cbor
from wire.errors import Offence, ProtocolViolation, RemoteError
from wire.types import REGISTRY, MessageType

MAX_RESTARTS = 16
CREDIT_STEP = CREDIT // 2  # data messages processed before credit is returned

__all__ = ["BatchAccepted", "ForkFound", "SnapshotInstalled", "SyncEvent", "SyncSession"]

_Heard = Bye | Credit | Wants | TreeRequest | HeaderRequest | Data  # all but HELLO


class SyncSession:
    """One side of anti-entropy with one peer."""

    def __init__(
        self,
        replica: Replica,
        staging: Staging,
        *,
        epoch: int,
        height: int,
        nonce: int,
        shares: Shares | None = None,
    ) -> None:
        self._replica = replica
        self._staging = staging
        self._shares = shares or Shares()
        self._epoch = epoch
        self._height = height
        self._nonce = nonce
        self._peer_nonce = 0
        self._restarts = 0
        self._hello_due = True
        self._peer_rows: dict[tuple[bytes, int, int, bytes, bytes], None] = {}  # live rows of the peer's HELLO
        self._reset()

    def _reset(self) -> None:
        self._server = Server(self._replica)
        self._puller = Puller(self._replica, self._staging, self._shares)
        self._granted = CREDIT
        self._processed = 0
        self._asked = False
        self._bye_sent = False
        self._bye_received = False

    @property
    def finished(self) -> bool:
        """Whether both sides have received everything that they requested."""
        return self._bye_sent and self._bye_received

    @property
    def met(self) -> bool:
        """Whether the peer's HELLO for this session has arrived."""
        return self._peer_nonce != 0

    @property
    def futile(self) -> bool:
        """Whether the session was unnecessary, because neither side needed any data from the other."""
        return not (self._asked or self._puller.asked)

    @property
    def failure(self) -> RemoteError | None:
        """The error that ended this session, if it was stored rather than raised.

        An error is stored if the offending message also contained valid data, which the caller must still persist.
        """
        return self._puller.failure

    @property
    def left(self) -> Mapping[Author, int]:
        """The logs that this session skipped because other sessions are fetching them.

        The result maps each log's author to the latest sequence number in the peer's copy of that log.
        """
        return self._puller.left

    def end(self) -> None:
        """End the session, finished or not, so that other sessions can fetch what is still missing."""
        self._puller.end()

    def generate_message(self) -> bytes | None:
        """Return the next message for the peer; None if there is nothing to send now."""
        if self._hello_due:
            self._hello_due = False
            return self._hello()
        if self._processed >= CREDIT_STEP:
            self._granted += self._processed
            credit, self._processed = self._processed, 0
            return pack(Credit(messages=credit))
        message = self._puller.next_message() or self._server.next_message()
        if message is None and self._peer_nonce and self._puller.done and not self._bye_sent:
            self._bye_sent = True
            return pack(Bye(nonce=self._nonce))
        return message

    def receive_message(self, code: int, payload: bytes) -> list[SyncEvent]:
        """Handle a peer's message, and return the events to persist.

        Raises:
            RemoteError: the peer lied or broke the protocol. The replica holds nothing unverified; drop the session.
        """
        kind = MessageType(code)
        message = cbor.decode_as(payload, STRUCTS[kind], REGISTRY[kind].limit)
        if isinstance(message, Hello):
            self._on_hello(message)
        elif self._peer_nonce:  # without the peer's HELLO, the message belongs to a session that was restarted
            return self._on_message(message)
        return []

    def _hello(self) -> bytes:
        """Build this node's HELLO message, which contains its version vector.

        A reply to the peer's HELLO omits the rows that are identical on both sides, except for forked or closed logs.
        """
        rows = self._replica.rows()
        if self._peer_rows:
            rows = [row for row in rows if row.flag is not Flag.LIVE or row[:5] not in self._peer_rows]
        beginning = Hello(
            nonce=self._nonce,
            answers=self._peer_nonce,
            epoch=self._epoch,
            height=self._height,
            root=self._replica.root(),
            rows=(),
        )
        return pack_hello(beginning, rows)

    def _on_hello(self, hello: Hello) -> None:
        if hello.nonce == self._peer_nonce or hello.answers not in (0, self._nonce):
            return  # a duplicate, or the answer to a session that we have restarted
        if self._peer_nonce:
            self._restarts += 1
            if self._restarts > MAX_RESTARTS:
                raise ProtocolViolation("sync session was restarted too many times", Offence.FLOOD)
            self.end()
            self._reset()
        self._peer_nonce = hello.nonce
        self._hello_due = hello.answers != self._nonce
        if self._hello_due:
            rows = (row for row in hello.rows if row.flag == Flag.LIVE)
            self._peer_rows = {(row.swarm, row.term, row.seq, row.hash, row.root): None for row in rows}
        self._puller.compare(hello.rows)

    def _on_message(self, message: _Heard) -> list[SyncEvent]:
        match message:
            case Bye():
                self._bye_received = self._bye_received or message.nonce == self._peer_nonce
            case Credit():
                self._server.credit(message)
            case Wants():
                self._asked = True
                self._server.want(message.wants)
            case TreeRequest() | HeaderRequest():
                self._server.request(message)
            case _:
                return self._on_data(message)
        return []

    def _on_data(self, message: Data) -> list[SyncEvent]:
        self._granted -= 1
        if self._granted < 0:
            raise ProtocolViolation("the peer sent more data than its flow-control credit allows", Offence.FLOOD)
        self._processed += 1
        match message:
            case Batches():
                return self._puller.on_batches(message)
            case Entries():
                return self._puller.on_entries(message)
            case HeaderReply():
                return self._puller.on_header(message)
            case Snapshot():
                return self._puller.on_snapshot(message)
            case Tree():
                return self._puller.on_tree(message)
            case _:
                assert_never(message)
