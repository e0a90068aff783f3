"""The effects that a node can return. An interpreter executes them strictly in list order.

`Persist`, `SaveFile(durable=True)` and `Compact` are durable before any later effect in the same list runs, so a node
never sends anything that it could forget in a crash.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum, IntEnum

import msgspec

from consensus.tickets import Anchor
from mesh.protocol.commands import Failure, FailureKind, Outcome
from mesh.protocol.trace import TraceRecord
from wire.errors import Offence
from wire.ids import PeerId
from wire.time import Instant
from wire.types import Channel


class RecordKind(IntEnum):
    """The kinds of journal records. The numbers are stored on disk and never reused."""

    BATCH = 1
    BLOCK = 2
    FORK = 3
    SIGNED_HEAD = 4
    VOTE = 5
    BALLOT = 6
    INCARNATION = 7
    TASK = 8
    EFFECT = 9
    LEASE = 10
    RUN_RESULT = 11
    MOVE = 12
    ARRIVAL = 13
    ARCHIVED = 14
    OUTPUT = 15
    USAGE = 18
    CONVERSATION = 19
    DRAIN = 20
    KEYS = 21
    LENT_RUN = 22
    TURN = 23
    PLAN = 24
    DRAFT = 25
    REVIEW = 26
    COPY = 27
    DELETION = 28
    REMOVAL = 29
    RELAYS = 30
    DEPARTED = 35
    BOOKING = 38
    LENT_BOOKING = 39
    OFFERED = 40
    COPIED = 41
    BACKUP_LAG = 42
    GAP = 43
    ABSENCE = 45
    EARLIER_MEMBER = 46
    CARRIED_ENTRY = 47
    MONTH_USAGE = 50
    LENT_ACTIVITY = 51
    BLOCKED = 55
    RESTORED = 56
    TRUSTED = 57
    SCHEMA = 58
    BASES = 60
    TICKET = 70
    FOUNDER = 61
    MOST_VOTERS = 62
    SENT_REQUEST = 80
    RECEIVED_REQUEST = 81
    # 82 is reserved: a journal may contain obsolete records of that kind, which are skipped.
    QUESTION = 95
    HOSTED_COST = 98
    HOSTED_CANCEL = 99
    SHARED_LOG = 100
    FLEET_NAMESPACE = 110
    FLEET_RESTORED = 111
    FLEET_RECEIPTS = 112
    FLEET_SIGNERS = 113
    FLEET_WRITES = 118
    FLEET_LAST_RESTORED = 127
    IMPORTED_LOG = 128
    FLEET_UPGRADED = 141
    # These are never in the journal (`Service.is_journaled`).
    FLEET_MACHINE = 142
    TRUSTED_LENDERS = 143
    HAD_KEYS = 157  # never in the journal
    PROPOSED_BACKUPS = 160
    ASKED_FAILOVER = 161
    OUTCOME = 162


class Persist(msgspec.Struct, frozen=True, kw_only=True):
    """Append a record to the journal and fsync it."""

    kind: RecordKind
    body: bytes


class SaveFile(msgspec.Struct, frozen=True, kw_only=True):
    """Atomically replace the file `name` in the node's home. If `durable` is true, also fsync it."""

    name: str
    data: bytes
    durable: bool = True


class Compact(msgspec.Struct, frozen=True, kw_only=True):
    """Durably save `snapshots` (a mapping from name to bytes), then discard the journal that they replace."""

    snapshots: Mapping[str, bytes]


class Send(msgspec.Struct, frozen=True, kw_only=True):
    """Queue `message` for `peer` on `channel`. Delivery is best-effort."""

    peer: PeerId
    channel: Channel
    message: bytes
    can_wait: bool = False  # the interpreter may delay it by a few milliseconds, to save an fsync


class Publish(msgspec.Struct, frozen=True, kw_only=True):
    """Publish `message` on a gossip topic. Delivery is best-effort, and messages may be lost."""

    topic: str
    message: bytes


class Subscribe(msgspec.Struct, frozen=True, kw_only=True):
    """Join a gossip topic for the life of the process."""

    topic: str


class Dial(msgspec.Struct, frozen=True, kw_only=True):
    """Try to connect to `peer`, using each address in turn."""

    peer: PeerId
    addresses: tuple[str, ...]


class Excuse(Enum):
    """The legitimate reasons for closing a link to an honest member."""

    NO_ROOM = "no_room"
    SILENCE = "silence"


class Disconnect(msgspec.Struct, frozen=True, kw_only=True):
    """Close every connection to `peer`."""

    peer: PeerId
    reason: str
    excuse: Excuse | None = None  # set if the peer has done nothing wrong


class Trust(msgspec.Struct, frozen=True, kw_only=True):
    """Exempt `peer` from the strict limits on non-member links, or reapply the limits if `trusted` is false."""

    peer: PeerId
    trusted: bool


class Reply(msgspec.Struct, frozen=True, kw_only=True):
    """The response to the command `request_id`.

    If `until` is set, the outcome must not be delivered after that time on the node's clock. A node that has stalled
    for that long may have been replaced by a backup (`mesh.protocol.replication.quorum_contact`).
    """

    request_id: int
    outcome: Outcome
    until: Instant | None = None

    def at(self, now: Instant) -> Outcome:
        """Return the outcome to deliver at `now`: the stored outcome, or a failure if `until` has passed."""
        if self.until is None or now <= self.until:
            return self.outcome
        message = (
            "this node stalled before it could respond, and a backup may have taken over: check the result on the"
            " backup"
        )
        return Failure(kind=FailureKind.NO_QUORUM, message=message, retry_after_s=1.0)


class Deliberate(msgspec.Struct, frozen=True, kw_only=True):
    """Ask the operator's hook how to vote on `proposal`, because the queen's voting policy does not decide it.

    `proposal` has the fields that `zenmesh proposals` shows. The hook may respond with a `Vote` command.
    """

    proposal: Mapping[str, object]


class Conclude(msgspec.Struct, frozen=True, kw_only=True):
    """Cancel the `Deliberate` effect for `proposal` (a hex ID), because the proposal was decided or has expired."""

    proposal: str


class Penalize(msgspec.Struct, frozen=True, kw_only=True):
    """Report a protocol violation by `peer`. The node itself tracks scores and bans."""

    peer: PeerId
    offence: Offence
    detail: str


class Trace(msgspec.Struct, frozen=True, kw_only=True):
    """A record of what happened, for logs, checkers and golden files."""

    record: TraceRecord


class Joined(msgspec.Struct, frozen=True, kw_only=True):
    """Reports that the join has succeeded.

    The interpreter must replace the joiner state machine with a full node for this federation.
    """

    genesis: bytes
    certificate: bytes
    anchor: Anchor | None  # the ticket's anchor block; None if no ticket was needed


class Instruct(msgspec.Struct, frozen=True, kw_only=True):
    """Pass `order` to the interpreter's worker for its type (agents, files). The result arrives as a `Notice`."""

    order: msgspec.Struct


class Settle(msgspec.Struct, frozen=True, kw_only=True):
    """Mark this node's store as trusted again.

    This is emitted once other members have confirmed that the store contains everything that this node signed.
    """


class Halt(msgspec.Struct, frozen=True, kw_only=True):
    """Stop the process because it cannot safely continue. `reason` is shown to the operator."""

    reason: str


Effect = (
    Persist
    | SaveFile
    | Compact
    | Send
    | Publish
    | Subscribe
    | Dial
    | Disconnect
    | Trust
    | Reply
    | Deliberate
    | Conclude
    | Instruct
    | Penalize
    | Trace
    | Joined
    | Settle
    | Halt
)
