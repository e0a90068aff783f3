"""Typed bodies of the messages that nodes exchange outside the state, sync and chain layers.

They are positional CBOR arrays on the wire (`wire.cbor`). Later versions may append fields. A receiver ignores
unknown trailing fields, so that a federation can be upgraded one node at a time.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Annotated

from msgspec import Meta, Struct

from wire import cbor
from zenmesh.common.manifest import CHUNK, HASH_SIZE

Bytes16 = Annotated[bytes, Meta(min_length=16, max_length=16)]
Bytes32 = Annotated[bytes, Meta(min_length=32, max_length=32)]
Natural = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]
Name = Annotated[str, Meta(min_length=1, max_length=64)]
Address = Annotated[str, Meta(min_length=1, max_length=255)]
Addresses = Annotated[tuple[Address, ...], Meta(max_length=16)]

PROTOCOL_VERSION = 1
MAX_SOUGHT = 64
MAX_REPORTED = 128  # maximum rows per list in a report
MAX_REPORTED_AGENTS = 256
MAX_REPORTED_BOOKINGS = 64
MAX_CHUNKS = 8  # chunks that one node may request from another before it receives any


class HeldRow(Struct, frozen=True, array_like=True):
    """The sender's position in one owner log: [swarm, term, seq, head hash]."""

    swarm: Bytes16
    term: Natural
    seq: Natural
    head: Bytes32


class Hello(Struct, frozen=True, array_like=True):
    """The first message in each direction on a link. `yours` is how much of the receiver's log the sender has."""

    protocol_version: Natural
    federation: Bytes32
    swarm: Bytes16
    term: Natural
    boot_nonce: Bytes16
    epoch: Natural
    height: Natural
    state_root: Bytes32
    wall_ms: Natural
    yours: HeldRow | None
    name: Name
    software: Annotated[str, Meta(max_length=64)]
    features: Annotated[str, Meta(max_length=768)] = ""  # read only by 0.11


OTHER_SECRET_CODE = "other-secret"  # of a REFUSAL that declines a FLEET_REQUEST


class Refusal(Struct, frozen=True, array_like=True):
    """Explains why the sender is about to close the link. It is sent once, as [code, reason]."""

    code: Annotated[str, Meta(max_length=32)]
    reason: Annotated[str, Meta(max_length=512)]


class Cloned(Struct, frozen=True, array_like=True):
    """Warns the receiver that a second node is using its peer ID, and lists the addresses of both nodes."""

    addresses: Annotated[tuple[Annotated[str, Meta(max_length=255)], ...], Meta(max_length=2)]


class Ping(Struct, frozen=True, array_like=True):
    """A liveness probe. PONG has the same layout and echoes the nonce.

    `height` and `state_root` let the receiver detect that it is behind.
    """

    nonce: Natural
    wall_ms: Natural
    height: Natural
    state_root: Bytes32
    quorate: bool | None = None  # whether the sender can reach a quorum
    # The checksum of the declarations that the sender has received on this link; None if it keeps none.
    declarations: Natural | None = None


class Heartbeat(Struct, frozen=True, array_like=True):
    """The signed digest of a swarm's state (COSE payload, content type `heartbeat`)."""

    federation: Bytes32
    epoch: Natural
    swarm: Bytes16
    term: Natural
    incarnation: Natural
    seq: Natural
    hlc: Natural
    height: Natural
    view: Natural
    head: Bytes32
    state_root: Bytes32
    load_permille: Annotated[int, Meta(ge=0, le=1000)]
    chain_head: Bytes32 | None = None  # hash of the block at `height`


class Capabilities(Struct, frozen=True, array_like=True):
    """A swarm's capabilities: worker types, maximum workers, load in thousandths, free memory in bytes."""

    worker_types: Annotated[tuple[Name, ...], Meta(max_length=64)] = ()
    max_workers: Natural = 0
    current_load_permille: Annotated[int, Meta(ge=0, le=1000)] = 0
    memory_available: Natural = 0


class Discovery(Struct, frozen=True, array_like=True):
    """DISCOVERY: a swarm announces itself (COSE payload). `addresses` are multiaddrs with their `/p2p/` part."""

    swarm: Bytes16
    term: Natural
    project_id: Annotated[str, Meta(max_length=128)]
    addresses: Addresses
    capabilities: Capabilities
    timestamp_ms: Natural


class Sought(Struct, frozen=True, array_like=True):
    """A member that the sender cannot reach.

    It includes the timestamp of the latest DISCOVERY that the sender has from that member, or 0 if it has none.
    """

    swarm: Bytes16
    timestamp_ms: Natural


class Seek(Struct, frozen=True, array_like=True):
    """Requests the addresses of `members`.

    For each member, the receiver responds with that member's DISCOVERY message if it has a newer one than the sender.
    """

    members: Annotated[tuple[Sought, ...], Meta(max_length=MAX_SOUGHT)]


class RelayList(Struct, frozen=True, array_like=True):
    """The relays that currently accept the sender, with each relay's access token."""

    addresses: Annotated[tuple[Annotated[str, Meta(max_length=255)], ...], Meta(max_length=8)]


class ProbeRequest(Struct, frozen=True, array_like=True):
    """Asks the receiver to ping a member that the sender cannot reach, and to report back if the member responds."""

    swarm: Bytes16


class ProbeReport(Struct, frozen=True, array_like=True):
    """Reports that the member specified in a PROBE_REQUEST responded to the sender's ping."""

    swarm: Bytes16


class StateSyncMode(IntEnum):
    """Whether the requester accepts state sync, which replaces earlier blocks with a snapshot."""

    NONE = 0
    FAR = 1  # only if it lacks many blocks
    WANTED = 2  # it is in the middle of a state sync, and has only a light snapshot


class ChainRequest(Struct, frozen=True, array_like=True):
    """Requests the blocks from `from_height` on.

    `leaps` specifies whether state sync is acceptable instead. State sync must not skip past the height `pass_not`.
    """

    from_height: Natural
    leaps: StateSyncMode = StateSyncMode.NONE
    pass_not: Natural | None = None


class BlockRecord(Struct, frozen=True, array_like=True):
    """A block and its COMMIT_CERT. This is also the body of a BLOCK record on disk.

    If earlier blocks were skipped, `state` is a snapshot of the state before this block.
    """

    block: bytes
    certificate: bytes
    state: bytes | None = None


class ChainBlocks(Struct, frozen=True, array_like=True):
    """Blocks in ascending order, and the sender's chain `height`.

    A block that follows a gap includes a snapshot of the state before it.
    """

    height: Natural
    blocks: Annotated[tuple[BlockRecord, ...], Meta(max_length=256)]


class JoinForward(Struct, frozen=True, array_like=True):
    """A non-member's JOIN_REQUEST, which a member forwards to the creator."""

    correlation: Bytes16
    request: bytes


class JoinOutcome(Struct, frozen=True, array_like=True):
    """The response to JOIN_FORWARD. It contains a complete JOIN_RESPONSE for the member to pass to the joiner."""

    correlation: Bytes16
    response: bytes


class Held(Struct, frozen=True, array_like=True):
    """Acknowledges that the sender has durably stored each listed owner log up to the given sequence number."""

    rows: Annotated[tuple[HeldRow, ...], Meta(max_length=512)]


class ChunkRequest(Struct, frozen=True, array_like=True):
    """Requests the chunks `names` of the offered directory `root`. Each is answered with one CHUNK message."""

    root: Bytes32
    names: Annotated[tuple[Bytes32, ...], Meta(min_length=1, max_length=MAX_CHUNKS)]
    takes_delta: bool = False  # a DELTA may answer for the root


class Chunk(Struct, frozen=True, array_like=True):
    """A chunk of a directory, identified by its SHA-256.

    `data` is None if the sender does not have the chunk, or does not offer it.
    """

    root: Bytes32
    name: Bytes32
    data: Annotated[bytes, Meta(max_length=CHUNK)] | None

    def encoded(self) -> bytes:
        """Encode like `cbor.encode_struct`, but twenty times as fast for a large chunk."""
        data = b"\xf6" if self.data is None else cbor.head(2, len(self.data)) + self.data
        name_size = cbor.head(2, HASH_SIZE)
        return b"".join((cbor.head(4, 3), name_size, self.root, name_size, self.name, data))


class ReportParts(Struct, frozen=True, array_like=True):
    """The body of REPORT_REQUEST and REPORT_CHANGED: a list of `Report` field names. Unknown names are ignored."""

    parts: Annotated[tuple[Annotated[str, Meta(max_length=16)], ...], Meta(max_length=6)]


class ReportedStatus(Struct, frozen=True, array_like=True):
    """A node's current activity. Swarms are identified by name."""

    lifecycle: Name
    started_ms: Natural
    agents: Natural
    agents_busy: Natural
    draining: bool
    tasks_queued: Natural
    tasks_running: Natural
    lent: Annotated[tuple[tuple[Name, Natural], ...], Meta(max_length=MAX_REPORTED)]  # borrower, agents
    links: Natural
    carried: Annotated[tuple[tuple[Name, Name], ...], Meta(max_length=MAX_REPORTED)]  # swarm, relaying member
    unlinked: Annotated[tuple[Name, ...], Meta(max_length=MAX_REPORTED)]


class ReportedAvailability(Struct, frozen=True, array_like=True):
    """The pools that the requester may borrow from, as (type, total agents, free agents)."""

    pools: Annotated[tuple[tuple[Name, Natural, Natural], ...], Meta(max_length=MAX_REPORTED)]


class ReportedMetrics(Struct, frozen=True, array_like=True):
    """A node's totals for submitted tasks and for tokens borrowed and lent."""

    tasks_done: Natural
    tasks_failed: Natural
    tokens_borrowed: Natural
    tokens_lent: Natural


class ReportedAgent(Struct, frozen=True, array_like=True):
    """An agent in a report. `holder` is the swarm that has leased or booked it until `ends_ms`."""

    name: Name
    type: Name
    state: Name
    holder: Annotated[str, Meta(max_length=64)] = ""
    ends_ms: Natural = 0


class ReportedBooking(Struct, frozen=True, array_like=True):
    """A period for which a swarm has booked `count` agents."""

    type: Name
    holder: Annotated[str, Meta(max_length=64)]
    count: Natural
    starts_ms: Natural
    ends_ms: Natural


class ReportedAgents(Struct, frozen=True, array_like=True):
    """The agents and bookings of the pools that are lent to the requester."""

    agents: Annotated[tuple[ReportedAgent, ...], Meta(max_length=MAX_REPORTED_AGENTS)]
    bookings: Annotated[tuple[ReportedBooking, ...], Meta(max_length=MAX_REPORTED_BOOKINGS)] = ()


class Report(Struct, frozen=True, array_like=True):
    """The response to REPORT_REQUEST.

    It contains the requested parts of the report. If a policy forbids reading the report, `refused` is set instead.
    """

    refused: bool
    status: ReportedStatus | None = None
    availability: ReportedAvailability | None = None
    metrics: ReportedMetrics | None = None
    agents: ReportedAgents | None = None
