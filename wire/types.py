"""The registry of message types and signed statements, with their channels and size limits.

Docs and test vectors are generated from this table. Codes are never reused; an unknown code is counted and ignored.
The message catalogue shows users each type under its enum name.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum, StrEnum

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


class MessageType(IntEnum):
    """Type codes of messages in frames and in gossip."""

    HELLO = 1
    HEARTBEAT = 2
    DISCOVERY = 3
    BATCH = 4
    FORK = 5
    PING = 6
    PONG = 7
    CHAIN_REQUEST = 8
    CHAIN_BLOCKS = 9
    JOIN_FORWARD = 10
    JOIN_OUTCOME = 11
    TX_SUBMIT = 12
    HELD = 13
    REFUSAL = 14
    SEEK = 15
    SUPPORT = 16
    REPORT_REQUEST = 17
    REPORT = 18
    REPORT_CHANGED = 19
    RELAYS = 20
    CLONED = 21
    SYNC_HELLO = 32
    SYNC_WANT = 33
    SYNC_BATCHES = 34
    SYNC_SNAPSHOT = 35
    SYNC_ENTRIES = 36
    SYNC_TREE_REQUEST = 37
    SYNC_TREE = 38
    SYNC_CREDIT = 39
    SYNC_BYE = 40
    SYNC_HEADER_REQUEST = 41
    SYNC_HEADER = 42
    JOIN_REQUEST = 48
    JOIN_RESPONSE = 49
    PAIR_REQUEST = 50
    PAIR_RESPONSE = 51
    FLEET_REQUEST = 52
    FLEET_ANSWER = 53
    PRE_PREPARE = 64
    PREPARE = 65
    COMMIT = 66
    CERTIFICATE = 67
    VIEW_CHANGE = 68
    NEW_VIEW = 69
    HEARD = 70
    ACCUSE = 80
    PROBE_REQUEST = 81
    PROBE_REPORT = 82
    PROBE_ALARM = 83
    AGENT_OFFERS = 84
    LEASE_REQUEST = 85
    LEASE_GRANT = 86
    LEASE_REFUSAL = 87
    LEASE_RENEW = 88
    LEASE_STATE = 89
    LEASE_RELEASE = 90
    BOOKING_REQUEST = 91
    BOOKING_ANSWER = 92
    BOOKINGS = 93
    BOOKING_RELEASE = 94
    STANDBY_REQUEST = 95
    CHUNK_REQUEST = 96
    CHUNK = 97
    DELTA = 98
    SCHEMA_REQUEST = 99
    SCHEMA = 100
    TASK = 112
    TASK_PROGRESS = 113
    TASK_RESULT = 114
    TASK_ACK = 115
    TASK_CANCEL = 116
    EFFECT = 117
    EFFECT_ANSWER = 118
    MOVE_REQUEST = 120
    MOVE_ANSWER = 121
    MOVE_COPY = 122
    MOVE_COPIED = 123
    MOVE_HANDOFF = 124
    MOVE_ACTIVE = 125
    MOVE_ABORT = 126
    TASK_OUTPUT = 128
    OUTPUT_ACK = 129
    TASK_CALL = 130
    CALL_ANSWER = 131
    TASK_MOVED = 132
    MOVE_OFFERS = 133
    TASK_STEER = 134
    REVIEW_DECISION = 135
    REVIEW_ACK = 136
    DELETE_COPIES = 137
    COPIES_DELETED = 138
    WORK_COPY = 140
    WORK_COPIED = 141
    BACKUP_LAG = 142
    BACKUP_LAG_ACK = 143
    STREAM_PARTS = 145
    STREAM_ACKS = 146
    REQUEST_REPORT = 150
    REQUEST_ACK = 151
    REQUEST_CANCEL = 152
    STEP = 160
    STEP_ANSWER = 161
    STEP_PART = 162
    HOSTED_REQUEST = 165
    HOSTED_REPORT = 166
    LOG_WANTED = 170
    LOG_PREPARE = 171
    LOG_PROMISE = 172
    LOG_FETCH = 173
    LOG_ENTRIES = 174
    LOG_APPEND = 175
    LOG_ACK = 176
    LOG_SURVEY = 178
    LOG_REPORT = 179
    FLEET_HOST = 180
    FROM_FLEET = 181
    TO_FLEET = 182
    PROGRESS_COPIED = 183
    ARCHIVE_REQUEST = 184
    ARCHIVE_PAGE = 185
    SHARED_CALL = 190
    SHARED_REPLY = 191
    FLEET_BUNDLE = 192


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

REGISTRY: dict[MessageType, Spec] = {
    MessageType.HELLO: Spec((Channel.PRIORITY,), 4 * KIB, _LINK, stranger=True),
    MessageType.HEARTBEAT: Spec((Channel.GOSSIP, Channel.MESH), 4 * KIB, "queen key"),
    MessageType.DISCOVERY: Spec((Channel.GOSSIP, Channel.MESH), 16 * KIB, "queen key"),
    MessageType.BATCH: Spec((Channel.GOSSIP, Channel.MESH), BATCH_LIMIT, "the author's queen key for that term"),
    MessageType.FORK: Spec((Channel.GOSSIP, Channel.MESH, Channel.SYNC), 4 * KIB, "queen key, twice"),
    MessageType.PING: Spec((Channel.PRIORITY,), 128, _LINK),
    MessageType.PONG: Spec((Channel.PRIORITY,), 128, _LINK),
    MessageType.CHAIN_REQUEST: Spec((Channel.MESH,), 128, _LINK, stranger=True),
    MessageType.CHAIN_BLOCKS: Spec((Channel.MESH,), 3 * MIB + 128 * KIB, "validators", stranger=True),
    MessageType.JOIN_FORWARD: Spec((Channel.MESH,), 64 * KIB, "ticket key and root key"),
    MessageType.JOIN_OUTCOME: Spec((Channel.MESH,), 64 * KIB, "the creator's authenticated connection"),
    MessageType.TX_SUBMIT: Spec((Channel.MESH,), 64 * KIB, "as the transaction says", stranger=True),
    MessageType.HELD: Spec((Channel.MESH,), 64 * KIB, _LINK),
    MessageType.REFUSAL: Spec((Channel.PRIORITY,), 4 * KIB, _LINK, stranger=True),
    MessageType.SEEK: Spec((Channel.MESH,), 4 * KIB, _LINK),
    MessageType.SUPPORT: Spec((Channel.MESH,), 1 * KIB, "queen key"),
    MessageType.REPORT_REQUEST: Spec((Channel.MESH,), 128, _LINK),
    MessageType.REPORT: Spec((Channel.MESH,), 128 * KIB, _LINK),
    MessageType.REPORT_CHANGED: Spec((Channel.MESH,), 128, _LINK),
    MessageType.RELAYS: Spec((Channel.MESH,), 16 * KIB, _LINK),
    MessageType.CLONED: Spec((Channel.MESH,), 4 * KIB, _LINK),
    MessageType.SYNC_HELLO: Spec((Channel.SYNC,), 1 * MIB, _LINK),
    MessageType.SYNC_WANT: Spec((Channel.SYNC,), 1 * MIB, _LINK),
    MessageType.SYNC_BATCHES: Spec((Channel.SYNC,), 640 * KIB, "each author's queen key for that term"),
    MessageType.SYNC_SNAPSHOT: Spec((Channel.SYNC,), 4 * KIB, "the author's queen key for that term"),
    MessageType.SYNC_ENTRIES: Spec((Channel.SYNC,), 640 * KIB, "the state root in the signed log head"),
    MessageType.SYNC_TREE_REQUEST: Spec((Channel.SYNC,), 64 * KIB, _LINK),
    MessageType.SYNC_TREE: Spec((Channel.SYNC,), 640 * KIB, "the state root in the signed log head"),
    MessageType.SYNC_CREDIT: Spec((Channel.SYNC,), 128, _LINK),
    MessageType.SYNC_BYE: Spec((Channel.SYNC,), 1 * KIB, _LINK),
    MessageType.SYNC_HEADER_REQUEST: Spec((Channel.SYNC,), 1 * KIB, _LINK),
    MessageType.SYNC_HEADER: Spec((Channel.SYNC,), 4 * KIB, "the author's queen key for that term"),
    MessageType.JOIN_REQUEST: Spec((Channel.JOIN,), 60 * KIB, "ticket key and root key", stranger=True),
    MessageType.JOIN_RESPONSE: Spec((Channel.JOIN,), 60 * KIB, _LINK, stranger=True),
    MessageType.PAIR_REQUEST: Spec((Channel.JOIN,), 1 * KIB, _LINK, stranger=True),
    MessageType.PAIR_RESPONSE: Spec((Channel.JOIN,), 32 * KIB, _LINK, stranger=True),
    MessageType.FLEET_REQUEST: Spec((Channel.PRIORITY,), 96 * KIB, _SECRET, stranger=True),
    MessageType.FLEET_ANSWER: Spec((Channel.PRIORITY,), 128 * KIB, _SECRET, stranger=True),
    MessageType.PRE_PREPARE: Spec((Channel.PRIORITY,), 1 * MIB + 4 * KIB, "the leader's queen key"),
    MessageType.PREPARE: Spec((Channel.PRIORITY,), 1 * KIB, "the voter's queen key"),
    MessageType.COMMIT: Spec((Channel.PRIORITY,), 1 * KIB, "the voter's queen key"),
    MessageType.CERTIFICATE: Spec((Channel.PRIORITY,), 80 * KIB, "queen keys of a quorum"),
    MessageType.VIEW_CHANGE: Spec((Channel.PRIORITY,), 1 * MIB + 80 * KIB, "the voter's queen key"),
    MessageType.NEW_VIEW: Spec((Channel.PRIORITY,), 3 * MIB, "the leader's queen key"),
    MessageType.HEARD: Spec((Channel.PRIORITY,), 40 * KIB, "the receiver's queen key, which signed each statement"),
    MessageType.ACCUSE: Spec((Channel.GOSSIP, Channel.MESH, Channel.PRIORITY), 1 * KIB, "the accuser's queen key"),
    MessageType.PROBE_REQUEST: Spec((Channel.PRIORITY,), 128, _LINK),
    MessageType.PROBE_REPORT: Spec((Channel.PRIORITY,), 128, _LINK),
    MessageType.PROBE_ALARM: Spec((Channel.PRIORITY,), 128, _LINK),
    MessageType.AGENT_OFFERS: Spec((Channel.MESH,), 64 * KIB, _LINK, work=True),
    MessageType.LEASE_REQUEST: Spec((Channel.MESH,), 1 * KIB, _LINK, work=True),
    MessageType.LEASE_GRANT: Spec((Channel.MESH,), 64 * KIB, _LINK, work=True),
    MessageType.LEASE_REFUSAL: Spec((Channel.MESH,), 1 * KIB, _LINK, work=True),
    MessageType.LEASE_RENEW: Spec((Channel.MESH,), 1 * KIB, _LINK, work=True),
    MessageType.LEASE_STATE: Spec((Channel.MESH,), 1 * KIB, _LINK, work=True),
    MessageType.LEASE_RELEASE: Spec((Channel.MESH,), 1 * KIB, _LINK, work=True),
    MessageType.BOOKING_REQUEST: Spec((Channel.MESH,), 1 * KIB, _LINK, work=True),
    MessageType.BOOKING_ANSWER: Spec((Channel.MESH,), 4 * KIB, _LINK, work=True),
    MessageType.BOOKINGS: Spec((Channel.MESH,), 36 * KIB, _LINK, work=True),
    MessageType.BOOKING_RELEASE: Spec((Channel.MESH,), 1 * KIB, _LINK, work=True),
    MessageType.STANDBY_REQUEST: Spec((Channel.MESH,), 1 * KIB, _LINK, work=True),
    MessageType.CHUNK_REQUEST: Spec((Channel.MESH,), 4 * KIB, _LINK),
    MessageType.CHUNK: Spec((Channel.BULK,), 1 * MIB + 128, "its hash"),
    MessageType.DELTA: Spec((Channel.BULK,), 1 * MIB + 64 * KIB, "the hash of each chunk"),
    MessageType.SCHEMA_REQUEST: Spec((Channel.MESH,), 1 * KIB, _LINK, work=True),
    MessageType.SCHEMA: Spec((Channel.MESH,), 65 * KIB, _LINK, work=True),
    MessageType.TASK: Spec((Channel.MESH,), 1 * MIB + 4 * KIB, _LINK, work=True),
    MessageType.TASK_PROGRESS: Spec((Channel.MESH,), 4 * KIB, _LINK, work=True),
    MessageType.TASK_RESULT: Spec((Channel.MESH,), 2 * MIB + 128 * KIB, _LINK, work=True),
    MessageType.TASK_ACK: Spec((Channel.MESH,), 1 * KIB, _LINK, work=True),
    MessageType.TASK_CANCEL: Spec((Channel.MESH,), 1 * KIB, _LINK, work=True),
    MessageType.EFFECT: Spec((Channel.MESH,), 1 * KIB, _LINK, work=True),
    MessageType.EFFECT_ANSWER: Spec((Channel.MESH,), 1 * KIB, _LINK, work=True),
    MessageType.MOVE_REQUEST: Spec((Channel.MESH,), 1 * MIB + 8 * KIB, _LINK),
    MessageType.MOVE_ANSWER: Spec((Channel.MESH,), 1 * KIB, _LINK, work=True),
    MessageType.MOVE_COPY: Spec((Channel.MESH,), 1 * KIB, _LINK, work=True),
    MessageType.MOVE_COPIED: Spec((Channel.MESH,), 1 * KIB, _LINK, work=True),
    MessageType.MOVE_HANDOFF: Spec((Channel.MESH,), 1 * KIB, _LINK, work=True),
    MessageType.MOVE_ACTIVE: Spec((Channel.MESH,), 1 * KIB, _LINK, work=True),
    MessageType.MOVE_ABORT: Spec((Channel.MESH,), 1 * KIB, _LINK, work=True),
    MessageType.TASK_OUTPUT: Spec((Channel.MESH,), 1 * MIB, _LINK, work=True),
    MessageType.OUTPUT_ACK: Spec((Channel.MESH,), 1 * KIB, _LINK, work=True),
    MessageType.STREAM_PARTS: Spec((Channel.MESH,), 1 * MIB, _LINK, work=True),
    MessageType.STREAM_ACKS: Spec((Channel.MESH,), 128 * KIB, _LINK, work=True),
    MessageType.TASK_CALL: Spec((Channel.MESH,), 1 * MIB + 4 * KIB, _LINK, work=True),
    MessageType.CALL_ANSWER: Spec((Channel.MESH,), 1 * MIB + 4 * KIB, _LINK, work=True),
    MessageType.STEP: Spec((Channel.MESH,), 2 * MIB + 464 * KIB, _LINK, work=True),
    MessageType.STEP_ANSWER: Spec((Channel.MESH,), 1 * MIB + 136 * KIB, _LINK, work=True),
    MessageType.STEP_PART: Spec((Channel.MESH,), 260 * KIB, _LINK, work=True),
    MessageType.HOSTED_REQUEST: Spec((Channel.MESH,), 1 * MIB + 7 * KIB, _LINK, work=True),
    MessageType.HOSTED_REPORT: Spec((Channel.MESH,), 2 * MIB + 192 * KIB, _LINK, work=True),
    MessageType.LOG_WANTED: Spec((Channel.MESH,), 128, _SECRET, work=True),
    MessageType.LOG_PREPARE: Spec((Channel.MESH,), 128, _SECRET, work=True),
    MessageType.LOG_PROMISE: Spec((Channel.MESH,), 36 * KIB, _SECRET, work=True),
    MessageType.LOG_FETCH: Spec((Channel.MESH,), 128, _SECRET, work=True),
    MessageType.LOG_ENTRIES: Spec((Channel.MESH,), 3 * MIB + 64 * KIB, _SECRET, work=True),
    MessageType.LOG_APPEND: Spec((Channel.MESH,), 3 * MIB + 64 * KIB, _SECRET, work=True),
    MessageType.LOG_ACK: Spec((Channel.MESH,), 20 * KIB, _SECRET, work=True),
    MessageType.LOG_SURVEY: Spec((Channel.MESH,), 128, _SECRET, work=True),
    MessageType.LOG_REPORT: Spec((Channel.MESH,), 3 * MIB + 128 * KIB, _SECRET, work=True),
    MessageType.FLEET_HOST: Spec((Channel.MESH,), 129 * KIB, _LINK, work=True),
    MessageType.FROM_FLEET: Spec((Channel.MESH,), 1 * MIB + 140 * KIB, _LINK, work=True),
    MessageType.TO_FLEET: Spec((Channel.MESH,), 2 * MIB + 468 * KIB, _LINK, work=True),
    MessageType.PROGRESS_COPIED: Spec((Channel.MESH,), 1 * KIB, _LINK, work=True),
    MessageType.ARCHIVE_REQUEST: Spec((Channel.MESH,), 1 * KIB, _LINK, work=True),
    MessageType.ARCHIVE_PAGE: Spec((Channel.MESH,), 513 * KIB, _LINK, work=True),
    MessageType.SHARED_CALL: Spec((Channel.MESH,), 2 * MIB, _SECRET, work=True),
    MessageType.SHARED_REPLY: Spec((Channel.MESH,), 268 * KIB, _LINK, work=True),
    MessageType.FLEET_BUNDLE: Spec((Channel.MESH,), 264 * KIB, _LINK, work=True),
    MessageType.TASK_MOVED: Spec((Channel.MESH,), 4 * KIB, _LINK),
    MessageType.MOVE_OFFERS: Spec((Channel.MESH,), 300 * KIB, _LINK, work=True),
    MessageType.TASK_STEER: Spec((Channel.MESH,), 260 * KIB, _LINK, work=True),
    MessageType.REVIEW_DECISION: Spec((Channel.MESH,), 72 * KIB, _LINK, work=True),
    MessageType.REVIEW_ACK: Spec((Channel.MESH,), 4 * KIB, _LINK, work=True),
    MessageType.REQUEST_REPORT: Spec((Channel.MESH,), 1 * MIB, _LINK, work=True),
    MessageType.REQUEST_ACK: Spec((Channel.MESH,), 4 * KIB, _LINK, work=True),
    MessageType.REQUEST_CANCEL: Spec((Channel.MESH,), 4 * KIB, _LINK, work=True),
    MessageType.DELETE_COPIES: Spec((Channel.MESH,), 260 * KIB, _LINK, work=True),
    MessageType.COPIES_DELETED: Spec((Channel.MESH,), 36 * KIB, _LINK, work=True),
    MessageType.WORK_COPY: Spec((Channel.MESH,), 513 * KIB, _LINK, work=True),
    MessageType.WORK_COPIED: Spec((Channel.MESH,), 68 * KIB, _LINK, work=True),
    MessageType.BACKUP_LAG: Spec((Channel.MESH,), 48 * KIB, _LINK, work=True),
    MessageType.BACKUP_LAG_ACK: Spec((Channel.MESH,), 48 * KIB, _LINK, work=True),
}
