"""The registry of message types and signed statements, with their channels and size limits.

Docs and test vectors are generated from this table. Codes are never reused; an unknown code is counted and ignored.
The message catalogue shows users each type under its enum name.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum, StrEnum, unique
from typing import Self

KIB = 1024
MIB = 1024 * KIB
GIB = 1024 * MIB

# Swarm state is anti-entropy traffic: batches of up to 256 KiB of ops plus their signed header.
BATCH_LIMIT = 300 * KIB


class Channel(StrEnum):
    """A channel between two nodes. The value is the libp2p protocol ID, which includes the version."""

    MESH = "/zenmesh/mesh/1"
    PRIORITY = "/zenmesh/priority/1"
    SYNC = "/zenmesh/sync/1"
    JOIN = "/zenmesh/join/1"
    BULK = "/zenmesh/bulk/1"  # used only with peers that ask for it
    GOSSIP = "gossip"


@dataclass(frozen=True, slots=True)
class Spec:
    """One row of the registry: a message type's allowed channels, payload size limit in bytes, and signer."""

    channels: tuple[Channel, ...]
    limit: int
    signer: str
    stranger: bool = False  # also accepted from non-members
    work: bool = False  # counted against the higher rate limit for leases and tasks, so it has no signature to check


MAX_BUNDLED = 16  # messages in one FLEET_BUNDLE, which a node handles without interruption

_LINK = "nobody: the authenticated link"
_SECRET = "the fleet's shared secret, bound to this connection"


@unique
class MessageType(IntEnum):
    """The types of messages in frames and in gossip. A type's value is its code."""

    _value_: int
    spec: Spec

    def __new__(cls, code: int, *spec: Spec) -> Self:  # a lookup, `MessageType(code)`, has no spec
        kind = int.__new__(cls, code)
        kind._value_, (kind.spec,) = code, spec
        return kind

    HELLO = 1, Spec((Channel.PRIORITY,), 4 * KIB, _LINK, stranger=True)
    HEARTBEAT = 2, Spec((Channel.GOSSIP, Channel.MESH), 4 * KIB, "queen key")
    DISCOVERY = 3, Spec((Channel.GOSSIP, Channel.MESH), 16 * KIB, "queen key")
    BATCH = 4, Spec((Channel.GOSSIP, Channel.MESH), BATCH_LIMIT, "the author's queen key for that term")
    FORK = 5, Spec((Channel.GOSSIP, Channel.MESH, Channel.SYNC), 4 * KIB, "queen key, twice")
    PING = 6, Spec((Channel.PRIORITY,), 128, _LINK)
    PONG = 7, Spec((Channel.PRIORITY,), 128, _LINK)
    CHAIN_REQUEST = 8, Spec((Channel.MESH,), 128, _LINK, stranger=True)
    CHAIN_BLOCKS = 9, Spec((Channel.MESH,), 3 * MIB + 128 * KIB, "validators", stranger=True)
    JOIN_FORWARD = 10, Spec((Channel.MESH,), 64 * KIB, "ticket key and root key")
    JOIN_OUTCOME = 11, Spec((Channel.MESH,), 64 * KIB, "the creator's authenticated connection")
    TX_SUBMIT = 12, Spec((Channel.MESH,), 64 * KIB, "as the transaction says", stranger=True)
    HELD = 13, Spec((Channel.MESH,), 64 * KIB, _LINK)
    REFUSAL = 14, Spec((Channel.PRIORITY,), 4 * KIB, _LINK, stranger=True)
    SEEK = 15, Spec((Channel.MESH,), 4 * KIB, _LINK)
    SUPPORT = 16, Spec((Channel.MESH,), 1 * KIB, "queen key")
    REPORT_REQUEST = 17, Spec((Channel.MESH,), 128, _LINK)
    REPORT = 18, Spec((Channel.MESH,), 128 * KIB, _LINK)
    REPORT_CHANGED = 19, Spec((Channel.MESH,), 128, _LINK)
    RELAYS = 20, Spec((Channel.MESH,), 16 * KIB, _LINK)
    CLONED = 21, Spec((Channel.MESH,), 4 * KIB, _LINK)
    SYNC_HELLO = 32, Spec((Channel.SYNC,), 1 * MIB, _LINK)
    SYNC_WANT = 33, Spec((Channel.SYNC,), 1 * MIB, _LINK)
    SYNC_BATCHES = 34, Spec((Channel.SYNC,), 640 * KIB, "each author's queen key for that term")
    SYNC_SNAPSHOT = 35, Spec((Channel.SYNC,), 4 * KIB, "the author's queen key for that term")
    SYNC_ENTRIES = 36, Spec((Channel.SYNC,), 640 * KIB, "the state root in the signed log head")
    SYNC_TREE_REQUEST = 37, Spec((Channel.SYNC,), 64 * KIB, _LINK)
    SYNC_TREE = 38, Spec((Channel.SYNC,), 640 * KIB, "the state root in the signed log head")
    SYNC_CREDIT = 39, Spec((Channel.SYNC,), 128, _LINK)
    SYNC_BYE = 40, Spec((Channel.SYNC,), 1 * KIB, _LINK)
    SYNC_HEADER_REQUEST = 41, Spec((Channel.SYNC,), 1 * KIB, _LINK)
    SYNC_HEADER = 42, Spec((Channel.SYNC,), 4 * KIB, "the author's queen key for that term")
    JOIN_REQUEST = 48, Spec((Channel.JOIN,), 60 * KIB, "ticket key and root key", stranger=True)
    JOIN_RESPONSE = 49, Spec((Channel.JOIN,), 60 * KIB, _LINK, stranger=True)
    PAIR_REQUEST = 50, Spec((Channel.JOIN,), 1 * KIB, _LINK, stranger=True)
    PAIR_RESPONSE = 51, Spec((Channel.JOIN,), 32 * KIB, _LINK, stranger=True)
    FLEET_REQUEST = 52, Spec((Channel.PRIORITY,), 96 * KIB, _SECRET, stranger=True)
    FLEET_ANSWER = 53, Spec((Channel.PRIORITY,), 128 * KIB, _SECRET, stranger=True)
    PRE_PREPARE = 64, Spec((Channel.PRIORITY,), 1 * MIB + 4 * KIB, "the leader's queen key")
    PREPARE = 65, Spec((Channel.PRIORITY,), 1 * KIB, "the voter's queen key")
    COMMIT = 66, Spec((Channel.PRIORITY,), 1 * KIB, "the voter's queen key")
    CERTIFICATE = 67, Spec((Channel.PRIORITY,), 80 * KIB, "queen keys of a quorum")
    VIEW_CHANGE = 68, Spec((Channel.PRIORITY,), 1 * MIB + 80 * KIB, "the voter's queen key")
    NEW_VIEW = 69, Spec((Channel.PRIORITY,), 3 * MIB, "the leader's queen key")
    HEARD = 70, Spec((Channel.PRIORITY,), 40 * KIB, "the receiver's queen key, which signed each statement")
    ACCUSE = 80, Spec((Channel.GOSSIP, Channel.MESH, Channel.PRIORITY), 1 * KIB, "the accuser's queen key")
    PROBE_REQUEST = 81, Spec((Channel.PRIORITY,), 128, _LINK)
    PROBE_REPORT = 82, Spec((Channel.PRIORITY,), 128, _LINK)
    PROBE_ALARM = 83, Spec((Channel.PRIORITY,), 128, _LINK)
    AGENT_OFFERS = 84, Spec((Channel.MESH,), 64 * KIB, _LINK, work=True)
    LEASE_REQUEST = 85, Spec((Channel.MESH,), 1 * KIB, _LINK, work=True)
    LEASE_GRANT = 86, Spec((Channel.MESH,), 64 * KIB, _LINK, work=True)
    LEASE_REFUSAL = 87, Spec((Channel.MESH,), 1 * KIB, _LINK, work=True)
    LEASE_RENEW = 88, Spec((Channel.MESH,), 1 * KIB, _LINK, work=True)
    LEASE_STATE = 89, Spec((Channel.MESH,), 1 * KIB, _LINK, work=True)
    LEASE_RELEASE = 90, Spec((Channel.MESH,), 1 * KIB, _LINK, work=True)
    BOOKING_REQUEST = 91, Spec((Channel.MESH,), 1 * KIB, _LINK, work=True)
    BOOKING_ANSWER = 92, Spec((Channel.MESH,), 4 * KIB, _LINK, work=True)
    BOOKINGS = 93, Spec((Channel.MESH,), 36 * KIB, _LINK, work=True)
    BOOKING_RELEASE = 94, Spec((Channel.MESH,), 1 * KIB, _LINK, work=True)
    STANDBY_REQUEST = 95, Spec((Channel.MESH,), 1 * KIB, _LINK, work=True)
    CHUNK_REQUEST = 96, Spec((Channel.MESH,), 4 * KIB, _LINK)
    CHUNK = 97, Spec((Channel.BULK,), 1 * MIB + 128, "its hash")
    DELTA = 98, Spec((Channel.BULK,), 1 * MIB + 64 * KIB, "the hash of each chunk")
    SCHEMA_REQUEST = 99, Spec((Channel.MESH,), 1 * KIB, _LINK, work=True)
    SCHEMA = 100, Spec((Channel.MESH,), 65 * KIB, _LINK, work=True)
    TASK = 112, Spec((Channel.MESH,), 1 * MIB + 4 * KIB, _LINK, work=True)
    TASK_PROGRESS = 113, Spec((Channel.MESH,), 4 * KIB, _LINK, work=True)
    TASK_RESULT = 114, Spec((Channel.MESH,), 2 * MIB + 128 * KIB, _LINK, work=True)
    TASK_ACK = 115, Spec((Channel.MESH,), 1 * KIB, _LINK, work=True)
    TASK_CANCEL = 116, Spec((Channel.MESH,), 1 * KIB, _LINK, work=True)
    EFFECT = 117, Spec((Channel.MESH,), 1 * KIB, _LINK, work=True)
    EFFECT_ANSWER = 118, Spec((Channel.MESH,), 1 * KIB, _LINK, work=True)
    MOVE_REQUEST = 120, Spec((Channel.MESH,), 1 * MIB + 8 * KIB, _LINK)
    MOVE_ANSWER = 121, Spec((Channel.MESH,), 1 * KIB, _LINK, work=True)
    MOVE_COPY = 122, Spec((Channel.MESH,), 1 * KIB, _LINK, work=True)
    MOVE_COPIED = 123, Spec((Channel.MESH,), 1 * KIB, _LINK, work=True)
    MOVE_HANDOFF = 124, Spec((Channel.MESH,), 1 * KIB, _LINK, work=True)
    MOVE_ACTIVE = 125, Spec((Channel.MESH,), 1 * KIB, _LINK, work=True)
    MOVE_ABORT = 126, Spec((Channel.MESH,), 1 * KIB, _LINK, work=True)
    TASK_OUTPUT = 128, Spec((Channel.MESH,), 1 * MIB, _LINK, work=True)
    OUTPUT_ACK = 129, Spec((Channel.MESH,), 1 * KIB, _LINK, work=True)
    STREAM_PARTS = 145, Spec((Channel.MESH,), 1 * MIB, _LINK, work=True)
    STREAM_ACKS = 146, Spec((Channel.MESH,), 128 * KIB, _LINK, work=True)
    TASK_CALL = 130, Spec((Channel.MESH,), 1 * MIB + 4 * KIB, _LINK, work=True)
    CALL_ANSWER = 131, Spec((Channel.MESH,), 1 * MIB + 4 * KIB, _LINK, work=True)
    STEP = 160, Spec((Channel.MESH,), 2 * MIB + 464 * KIB, _LINK, work=True)
    STEP_ANSWER = 161, Spec((Channel.MESH,), 1 * MIB + 136 * KIB, _LINK, work=True)
    STEP_PART = 162, Spec((Channel.MESH,), 260 * KIB, _LINK, work=True)
    HOSTED_REQUEST = 165, Spec((Channel.MESH,), 1 * MIB + 7 * KIB, _LINK, work=True)
    HOSTED_REPORT = 166, Spec((Channel.MESH,), 2 * MIB + 192 * KIB, _LINK, work=True)
    LOG_WANTED = 170, Spec((Channel.MESH,), 128, _SECRET, work=True)
    LOG_PREPARE = 171, Spec((Channel.MESH,), 128, _SECRET, work=True)
    LOG_PROMISE = 172, Spec((Channel.MESH,), 36 * KIB, _SECRET, work=True)
    LOG_FETCH = 173, Spec((Channel.MESH,), 128, _SECRET, work=True)
    LOG_ENTRIES = 174, Spec((Channel.MESH,), 3 * MIB + 64 * KIB, _SECRET, work=True)
    LOG_APPEND = 175, Spec((Channel.MESH,), 3 * MIB + 64 * KIB, _SECRET, work=True)
    LOG_ACK = 176, Spec((Channel.MESH,), 20 * KIB, _SECRET, work=True)
    LOG_SURVEY = 178, Spec((Channel.MESH,), 128, _SECRET, work=True)
    LOG_REPORT = 179, Spec((Channel.MESH,), 3 * MIB + 128 * KIB, _SECRET, work=True)
    FLEET_HOST = 180, Spec((Channel.MESH,), 129 * KIB, _LINK, work=True)
    FROM_FLEET = 181, Spec((Channel.MESH,), 1 * MIB + 140 * KIB, _LINK, work=True)
    TO_FLEET = 182, Spec((Channel.MESH,), 2 * MIB + 468 * KIB, _LINK, work=True)
    PROGRESS_COPIED = 183, Spec((Channel.MESH,), 1 * KIB, _LINK, work=True)
    ARCHIVE_REQUEST = 184, Spec((Channel.MESH,), 1 * KIB, _LINK, work=True)
    ARCHIVE_PAGE = 185, Spec((Channel.MESH,), 513 * KIB, _LINK, work=True)
    SHARED_CALL = 190, Spec((Channel.MESH,), 2 * MIB, _SECRET, work=True)
    SHARED_REPLY = 191, Spec((Channel.MESH,), 268 * KIB, _LINK, work=True)
    FLEET_BUNDLE = 192, Spec((Channel.MESH,), 264 * KIB, _LINK, work=True)
    TASK_MOVED = 132, Spec((Channel.MESH,), 4 * KIB, _LINK)
    MOVE_OFFERS = 133, Spec((Channel.MESH,), 300 * KIB, _LINK, work=True)
    TASK_STEER = 134, Spec((Channel.MESH,), 260 * KIB, _LINK, work=True)
    REVIEW_DECISION = 135, Spec((Channel.MESH,), 72 * KIB, _LINK, work=True)
    REVIEW_ACK = 136, Spec((Channel.MESH,), 4 * KIB, _LINK, work=True)
    REQUEST_REPORT = 150, Spec((Channel.MESH,), 1 * MIB, _LINK, work=True)
    REQUEST_ACK = 151, Spec((Channel.MESH,), 4 * KIB, _LINK, work=True)
    REQUEST_CANCEL = 152, Spec((Channel.MESH,), 4 * KIB, _LINK, work=True)
    DELETE_COPIES = 137, Spec((Channel.MESH,), 260 * KIB, _LINK, work=True)
    COPIES_DELETED = 138, Spec((Channel.MESH,), 36 * KIB, _LINK, work=True)
    WORK_COPY = 140, Spec((Channel.MESH,), 513 * KIB, _LINK, work=True)
    WORK_COPIED = 141, Spec((Channel.MESH,), 68 * KIB, _LINK, work=True)
    BACKUP_LAG = 142, Spec((Channel.MESH,), 48 * KIB, _LINK, work=True)
    BACKUP_LAG_ACK = 143, Spec((Channel.MESH,), 48 * KIB, _LINK, work=True)


REGISTRY = {kind: kind.spec for kind in MessageType}


class ContentType(StrEnum):
    """Content types of signed statements (COSE_Sign1)."""

    GENESIS = "application/zenmesh.genesis+cbor;v=1"
    MEMBER_CERT = "application/zenmesh.member-cert+cbor;v=1"
    TICKET = "application/zenmesh.ticket+cbor;v=1"
    JOIN = "application/zenmesh.join+cbor;v=1"
    PROMOTE = "application/zenmesh.promote+cbor;v=1"
    TERM_BUMP = "application/zenmesh.term-bump+cbor;v=1"
    LEAVE = "application/zenmesh.leave+cbor;v=1"
    RESIGN = "application/zenmesh.resign+cbor;v=1"
    FAILOVER = "application/zenmesh.failover+cbor;v=1"
    ELIGIBLE = "application/zenmesh.eligible+cbor;v=1"
    SUPPORT = "application/zenmesh.support+cbor;v=1"
    TAKEOVER = "application/zenmesh.takeover+cbor;v=1"
    PROPOSAL = "application/zenmesh.proposal+cbor;v=1"
    BALLOT = "application/zenmesh.ballot+cbor;v=1"
    PRE_PREPARE = "application/zenmesh.pre-prepare+cbor;v=1"
    PREPARE = "application/zenmesh.prepare+cbor;v=1"
    COMMIT = "application/zenmesh.commit+cbor;v=1"
    VIEW_CHANGE = "application/zenmesh.view-change+cbor;v=1"
    NEW_VIEW = "application/zenmesh.new-view+cbor;v=1"
    ACCUSE = "application/zenmesh.accuse+cbor;v=1"
    BATCH = "application/zenmesh.batch+cbor;v=1"
    HEARTBEAT = "application/zenmesh.heartbeat+cbor;v=1"
    DISCOVERY = "application/zenmesh.discovery+cbor;v=1"
    PERMIT = "application/zenmesh.permit+cbor;v=1"
