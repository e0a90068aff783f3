"""Generates the tables of the protocol's documents from the code."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from lending.protocol.messages.senders import SENDERS
from mesh.protocol import config as node_config
from mesh.protocol.peers import relaying, scores
from mesh.runtime import lanes, relay
from mesh.runtime import network as links
from mesh.runtime import reader as readers
from mesh.runtime.hardening import guard, pubsub, yamux
from wire import frame
from wire.time import SECOND
from wire.types import KIB, MIB, REGISTRY, ContentType, MessageType


def aligned(header: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    widths = [max(map(len, column)) for column in zip(header, *rows, strict=True)]
    lines = [
        "  ".join(f"{cell:{width}}" for cell, width in zip(line, widths, strict=True)) for line in (header, *rows)
    ]
    return "\n".join(["```text", *(line.rstrip() for line in lines), "```", ""])


_LAYOUTS: dict[str, dict[MessageType, str]] = {  # grouped by the page that describes the layouts
    "On this page": {
        MessageType.HELLO: "Hello",
        MessageType.HEARTBEAT: "envelope of Heartbeat",
        MessageType.DISCOVERY: "envelope of Discovery",
        MessageType.PING: "Ping",
        MessageType.PONG: "Ping",
        MessageType.CHAIN_REQUEST: "ChainRequest",
        MessageType.CHAIN_BLOCKS: "ChainBlocks",
        MessageType.JOIN_FORWARD: "JoinForward",
        MessageType.JOIN_OUTCOME: "JoinOutcome",
        MessageType.HELD: "Held",
        MessageType.REFUSAL: "Refusal",
        MessageType.SEEK: "Seek",
        MessageType.RELAYS: "RelayList",
        MessageType.REPORT_REQUEST: "ReportParts",
        MessageType.REPORT: "Report",
        MessageType.REPORT_CHANGED: "ReportParts",
        MessageType.CLONED: "Cloned",
    },
    "[Logs](logs.md)": {
        MessageType.BATCH: "a batch",
        MessageType.FORK: "a fork proof",
    },
    "[Chain](chain.md)": {
        MessageType.TX_SUBMIT: "a transaction",
        MessageType.JOIN_REQUEST: "JoinRequest",
        MessageType.JOIN_RESPONSE: "JoinResponse",
        MessageType.PAIR_REQUEST: "PairRequest",
        MessageType.PAIR_RESPONSE: "PairResponse",
    },
    "[Fleets](fleets.md)": {
        MessageType.FLEET_REQUEST: "FleetRequest",
        MessageType.FLEET_ANSWER: "FleetAnswer",
    },
    "[The shared log](shared-log.md)": {
        MessageType.LOG_WANTED: "LogWanted",
        MessageType.LOG_PREPARE: "LogPrepare",
        MessageType.LOG_PROMISE: "LogPromise",
        MessageType.LOG_FETCH: "LogFetch",
        MessageType.LOG_ENTRIES: "LogEntries",
        MessageType.LOG_APPEND: "LogAppend",
        MessageType.LOG_ACK: "LogAck",
        MessageType.LOG_SURVEY: "LogSurvey",
        MessageType.LOG_REPORT: "LogReport",
    },
    "[Calls on shared tasks](shared-calls.md)": {
        MessageType.SHARED_CALL: "SharedCall",
        MessageType.SHARED_REPLY: "SharedReply",
        MessageType.FLEET_BUNDLE: "FleetBundle",
    },
    "[Consensus](consensus.md)": {
        MessageType.SUPPORT: "envelope of SupportStatement",
        MessageType.PRE_PREPARE: "PrePrepare",
        MessageType.PREPARE: "Vote",
        MessageType.COMMIT: "Vote",
        MessageType.CERTIFICATE: "CertificateNews",
        MessageType.VIEW_CHANGE: "ViewChange",
        MessageType.NEW_VIEW: "NewView",
        MessageType.HEARD: "Heard",
        MessageType.ACCUSE: "envelope of Accusation",
        MessageType.PROBE_REQUEST: "ProbeRequest",
        MessageType.PROBE_REPORT: "ProbeReport",
        MessageType.PROBE_ALARM: "ProbeRequest",
    },
    "[Synchronization](sync.md)": {
        MessageType.SYNC_HELLO: "SyncHello",
        MessageType.SYNC_WANT: "Wants",
        MessageType.SYNC_BATCHES: "Batches",
        MessageType.SYNC_SNAPSHOT: "Snapshot",
        MessageType.SYNC_ENTRIES: "Entries",
        MessageType.SYNC_TREE_REQUEST: "TreeRequest",
        MessageType.SYNC_TREE: "Tree",
        MessageType.SYNC_CREDIT: "Credit",
        MessageType.SYNC_BYE: "Bye",
        MessageType.SYNC_HEADER_REQUEST: "HeaderRequest",
        MessageType.SYNC_HEADER: "HeaderReply",
    },
    "[Agents](agents.md)": {
        MessageType.AGENT_OFFERS: "AgentOffers",
        MessageType.LEASE_REQUEST: "LeaseRequest",
        MessageType.LEASE_GRANT: "LeaseGrant",
        MessageType.LEASE_REFUSAL: "LeaseRefusal",
        MessageType.LEASE_RENEW: "LeaseRenew",
        MessageType.LEASE_STATE: "LeaseState",
        MessageType.LEASE_RELEASE: "LeaseRelease",
        MessageType.STANDBY_REQUEST: "StandbyRequest",
        MessageType.SCHEMA_REQUEST: "SchemaRequest",
        MessageType.SCHEMA: "SchemaAnswer",
        MessageType.BOOKING_REQUEST: "BookingRequest",
        MessageType.BOOKING_ANSWER: "BookingAnswer",
        MessageType.BOOKINGS: "Bookings",
        MessageType.BOOKING_RELEASE: "BookingRelease",
        MessageType.TASK: "TaskOrder",
        MessageType.TASK_PROGRESS: "TaskProgress",
        MessageType.TASK_RESULT: "TaskResult",
        MessageType.TASK_ACK: "TaskAck",
        MessageType.TASK_CANCEL: "TaskCancel",
        MessageType.EFFECT: "EffectRequest",
        MessageType.EFFECT_ANSWER: "EffectAnswer",
        MessageType.MOVE_REQUEST: "MoveRequest",
        MessageType.MOVE_ANSWER: "MoveAnswer",
        MessageType.MOVE_COPY: "MoveCopy",
        MessageType.MOVE_COPIED: "MoveCopied",
        MessageType.MOVE_HANDOFF: "MoveHandoff",
        MessageType.MOVE_ACTIVE: "MoveActive",
        MessageType.MOVE_ABORT: "MoveAbort",
        MessageType.TASK_OUTPUT: "TaskOutput",
        MessageType.OUTPUT_ACK: "OutputAck",
        MessageType.STREAM_PARTS: "StreamParts",
        MessageType.STREAM_ACKS: "StreamAcks",
        MessageType.STEP: "StepRequest",
        MessageType.STEP_ANSWER: "StepAnswer",
        MessageType.STEP_PART: "StepPart",
        MessageType.HOSTED_REQUEST: "HostedRequest",
        MessageType.HOSTED_REPORT: "HostedReport",
        MessageType.TASK_CALL: "TaskCall",
        MessageType.CALL_ANSWER: "CallAnswer",
        MessageType.TASK_MOVED: "TaskMoved",
        MessageType.MOVE_OFFERS: "MoveOffers",
        MessageType.TASK_STEER: "TaskSteer",
        MessageType.REVIEW_DECISION: "ReviewDecision",
        MessageType.REVIEW_ACK: "ReviewAck",
        MessageType.REQUEST_REPORT: "RequestReport",
        MessageType.REQUEST_ACK: "RequestAck",
        MessageType.REQUEST_CANCEL: "RequestCancel",
        MessageType.DELETE_COPIES: "DeleteCopies",
        MessageType.COPIES_DELETED: "CopiesDeleted",
        MessageType.WORK_COPY: "WorkCopy",
        MessageType.WORK_COPIED: "WorkCopied",
        MessageType.BACKUP_LAG: "BackupLag",
        MessageType.BACKUP_LAG_ACK: "BackupLag",
    },
    "[The fleet as a borrower](fleet-borrower.md)": {
        MessageType.FLEET_HOST: "FleetHosting",
        MessageType.FROM_FLEET: "FleetEnvelope",
        MessageType.TO_FLEET: "FleetEnvelope",
        MessageType.PROGRESS_COPIED: "ProgressCopied",
        MessageType.ARCHIVE_REQUEST: "ArchiveRequest",
        MessageType.ARCHIVE_PAGE: "ArchivePage",
    },
    "[Transfers](transfers.md)": {
        MessageType.CHUNK_REQUEST: "ChunkRequest",
        MessageType.CHUNK: "Chunk",
        MessageType.DELTA: "Delta",
    },
}


def _unless_named(kind: MessageType, layout: str) -> str:
    return "" if layout.lower() == kind.name.replace("_", "").lower() else layout


def _registry() -> str:
    allowed = ", ".join(kind.name for kind, spec in REGISTRY.items() if spec.stranger)
    parts = [
        f"Non-members may send only {allowed}.\n\n"
        "Unless the table names another layout, a payload's layout is named after its message: HELLO uses `Hello`.\n"
    ]
    for page, layouts in _LAYOUTS.items():
        channels = {kind: ", ".join(channel.name for channel in REGISTRY[kind].channels) for kind in layouts}
        same = f", all on {channels[next(iter(channels))]}" if len(set(channels.values())) == 1 else ""
        header = ["code", "name", *(["channels"] * (not same)), "payload ≤", "layout"]
        rows = [
            [
                str(int(kind)),
                kind.name,
                *([channels[kind]] * (not same)),
                size_text(REGISTRY[kind].limit),
                _unless_named(kind, layout),
            ]
            for kind, layout in layouts.items()
        ]
        parts.append(f"{page}{same}:\n\n" + aligned(header, rows))
    return "\n".join(parts)


def _channels() -> str:
    return aligned(["channel", "protocol ID"], [[channel.name, channel.value] for channel in lanes.POLICIES])


_NAMES = {kind: kind.value.removeprefix("application/zenmesh.").partition("+")[0] for kind in ContentType}


def _content_types() -> str:
    signers = {
        ContentType.GENESIS: ("the creator's root key", "Genesis"),
        ContentType.MEMBER_CERT: ("the swarm's root key", "CertBody"),
        ContentType.TICKET: ("the inviter's queen key", "Grant"),
        ContentType.JOIN: ("ticket key", "SHA-256 of the certificate, 32 bytes"),
        ContentType.PROMOTE: ("the member's queen key", "PromoteStatement"),
        ContentType.TERM_BUMP: ("the new term's queen key", "TermBumpStatement"),
        ContentType.LEAVE: ("the member's queen key", "LeaveStatement"),
        ContentType.RESIGN: ("the member's queen key", "ResignStatement"),
        ContentType.FAILOVER: ("the backup's key", "FailoverStatement"),
        ContentType.ELIGIBLE: ("the member's queen key", "EligibleStatement"),
        ContentType.SUPPORT: ("the member's queen key", "SupportStatement"),
        ContentType.TAKEOVER: ("a member's root key (or queen key, for RESTORE)", "Core"),
        ContentType.PROPOSAL: ("the proposer's queen key", "ProposalBody"),
        ContentType.BALLOT: ("the voter's queen key", "BallotBody"),
        ContentType.PRE_PREPARE: ("leader", "Core"),
        ContentType.PREPARE: ("validator", "Core"),
        ContentType.COMMIT: ("validator", "Core"),
        ContentType.VIEW_CHANGE: ("validator", "ViewChangeHeader"),
        ContentType.NEW_VIEW: ("leader", "NewViewHeader"),
        ContentType.ACCUSE: ("the accuser's queen key", "Accusation"),
        ContentType.BATCH: ("the author's queen key for that term", "BatchHeader"),
        ContentType.HEARTBEAT: ("the current term's queen key", "Heartbeat"),
        ContentType.DISCOVERY: ("the current term's queen key", "Discovery"),
        ContentType.PERMIT: ("the borrower's queen key", "Permit"),
    }
    assert all(kind.value == f"application/zenmesh.{name}+cbor;v=1" for kind, name in _NAMES.items())
    return aligned(["name", "signed by", "payload"], [[_NAMES[kind], *signers[kind]] for kind in ContentType])


def _senders() -> str:
    senders = dict.fromkeys(SENDERS.values())
    names = {sender: ", ".join(kind.name for kind in SENDERS if SENDERS[kind] is sender) for sender in senders}
    return "| sender | messages |\n|---|---|\n" + "".join(f"| {one.value} | {names[one]} |\n" for one in senders)


def _offences() -> str:
    costs = sorted(set(scores.PENALTY.values()), reverse=True)
    named = {cost: [offence.value for offence, points in scores.PENALTY.items() if points == cost] for cost in costs}
    return aligned(["offences", "points"], [[", ".join(offences), f"{cost:g}"] for cost, offences in named.items()])


def _bounds() -> str:
    rows = {
        "frame body, from a member": size_text(frame.MAX_BODY),
        "frame body, from a non-member": size_text(readers.NON_MEMBER_FRAME),
        "frame body, on JOIN": size_text(readers.JOIN_FRAME),
        "messages in a received frame": f"{frame.MAX_MESSAGES}",
        "time to receive a frame, from its first byte": f"{readers.FRAME_S:g} s",
        "time to receive a frame on BULK": f"{readers.BULK_FRAME_S:g} s",
        "lifetime of a stream on JOIN": f"{readers.JOIN_S:g} s",
        "concurrent JOIN streams, from all peers": f"{links.MAX_JOINS}",
        "concurrent inbound streams per link": "; ".join(
            f"{channel.name} {count}" for channel, count in links.STREAMS_PER_LANE.items()
        ),
        "concurrent streams per peer, across all protocols": f"{guard.MAX_STREAMS_PER_PEER}",
        "decompressed bytes from a non-member: burst, per second": f"{size_text(readers.NON_MEMBER_BURST)}, "
        f"{size_text(readers.NON_MEMBER_BYTES_S)}",
        "messages from a non-member: burst, per second": f"{readers.NON_MEMBER_MESSAGES}, "
        f"{readers.NON_MEMBER_MESSAGES_S}",
        "messages from a member, except SYNC and BULK: burst, per second": f"{readers.MEMBER_BURST}, "
        f"{readers.MEMBER_MESSAGES_S}",
        "agent messages from a member, per second": f"{readers.WORK_MESSAGES_S}",
        "SYNC messages from a member: burst, per second": f"{readers.SYNC_BURST}, {readers.SYNC_MESSAGES_S}",
        "relayed connections: total, per requester, per target": f"{relaying.MAX_PIPES}, "
        f"{relaying.PIPES_OF_ONE}, {relaying.PIPES_OF_ONE}",
        "relayed bytes: burst, per second": f"{size_text(relay.CARRIED_BURST)}, {size_text(relay.CARRIED_S)}",
        "Yamux stream window": size_text(yamux.MAX_WINDOW),
        "unread bytes per connection": size_text(yamux.MAX_UNREAD),
        "gossip RPC size": size_text(pubsub.MAX_RPC),
        "subscriptions and control entries in a gossip RPC": str(pubsub.MAX_CONTROL),
        "gossip messages per forwarder: burst, per second": f"{pubsub.BURST}, {pubsub.MESSAGES_S}",
    }
    return aligned(["quantity", "limit"], list(map(list, rows.items())))


def _profiles() -> str:
    rows = {
        "PING interval (one period)": "probe",
        "unanswered periods before a member is suspected": "missed_probes",
        "HEARTBEAT interval": "heartbeat",
        "DISCOVERY interval": "announce",
        "silence before a member counts as unreachable": "contact_window",
        "maximum reconnection delay": "redial_cap",
        "interval between root comparisons with random members": "sync_round",
        "fence": "fence",
        "rank delay between backups": "rank_delay",
    }
    profiles = node_config.PROFILES.values()
    return aligned(
        ["setting", *(name.value for name in node_config.PROFILES)],
        [
            [
                what,
                *(
                    f"{value}" if field == "missed_probes" else f"{value / SECOND:g} s"
                    for value in (getattr(profile, field) for profile in profiles)
                ),
            ]
            for what, field in rows.items()
        ],
    )


PROTOCOL_TABLES: dict[str, Callable[[], str]] = {
    "registry": _registry,
    "lanes": _channels,
    "content-types": _content_types,
    "senders": _senders,
    "offences": _offences,
    "bounds": _bounds,
    "profiles": _profiles,
}


def size_text(size: int) -> str:
    """Format a number of bytes for the documents."""
    if size % MIB == 0:
        return f"{size // MIB} MiB"
    return f"{size // KIB} KiB" if size % KIB == 0 else f"{size} B"
