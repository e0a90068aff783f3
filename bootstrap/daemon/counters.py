"""Lists all counters that a node exports, so that each is exported as 0 from the start.

If a failure counter only appeared at the first failure, an alert on its rate of increase would miss that failure.
"""

from __future__ import annotations

from crdt.replica import ReceiptStatus
from lending.protocol.borrower.records.task import ENDED
from wire.errors import Offence
from wire.types import Channel, MessageType

_NODE = [
    "accusations_absurd",
    "accusations_overtaken",
    "accusations_refuted",
    "ballots_refused",
    "bans",
    "batches_applied",
    "batches_early",
    "chunk_bytes_received",
    "chunk_bytes_sent",
    "compactions",
    "damage_found",
    "disk_records_skipped",
    "equivocations",
    "evidence_unused",
    "fleet_wrong_secrets",
    "foreign_peers_ignored",
    "forks_found",
    "gossip_of_banned",
    "late_chunks",
    "late_pongs",
    "leaps",
    "leaps_overtaken",
    "leaps_refused",
    "leases_granted",
    "messages_of_banned",
    "messages_of_strangers",
    "moves_aborted",
    "moves_done",
    "moves_started",
    "moves_taken",
    "results_evicted",
    "runs_ended",
    "runs_started",
    "seeks_too_often",
    "work_messages_refused",
    "strangers_timed_out",
    "sync_sessions",
    "sync_strays",
    "tasks_submitted",
    "transactions_overtaken",
    "transactions_refused",
    "transfers_done",
    "transfers_failed",
    "unexpected_messages",
    "unknown_messages",
]
_NETWORK = [
    "bytes_carried",
    "bytes_received",
    "bytes_sent",
    "connections_refused",
    "dials_back",
    "dropped_gossip",
    "dropped_unlinked",
    "frames_cut_short",
    "frames_received",
    "frames_sent",
    "gossip_failed",
    "gossip_malformed",
    "gossip_published",
    "gossip_received",
    "links_replaced",
    "links_stranded",
    "pipes_carried",
    "pipes_refused",
    "strangers_refused",
    "streams_refused",
]
_NOT_COUNTED = (ReceiptStatus.GAP, ReceiptStatus.HELD, ReceiptStatus.FORKED, ReceiptStatus.APPLIED)

OFFENCES = tuple(f"offences_{offence}" for offence in Offence)
NODE = (
    *(f"node_{name}" for name in _NODE),
    *(f"node_offence_{offence}" for offence in Offence),
    *(f"node_received_{kind.name.lower()}" for kind in MessageType),
    *(f"node_batches_{status}" for status in ReceiptStatus if status not in _NOT_COUNTED),
    *(f"node_tasks_{state.lower()}" for state in ENDED),
)
NETWORK = (
    *(f"network_{name}" for name in _NETWORK),
    *(f"network_offence_{offence}" for offence in Offence),
    *(f"network_dropped_{channel.name.lower()}" for channel in Channel),
)
HOOK = tuple(f"hook_{name}" for name in ("failures", "left", "overtaken", "questions", "votes"))
