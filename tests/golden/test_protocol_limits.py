"""The limits and times in the text of the protocol's pages match the code."""

from __future__ import annotations

import pytest

from consensus import blocks, certificates, genesis, tickets
from consensus.bft.replica_state import ReplicaConfig
from consensus.history import SPACING
from crdt import batch, fork, ops
from crdt.sync import messages as sync
from crdt.sync import server, session
from lending.protocol.borrower.leases.borrowing import LEASE_LOST
from lending.protocol.config import NodeConfig
from lending.protocol.lender.lending import OWNER_GRACE
from lending.protocol.messages.task_messages import LEASE_TTL
from mesh.protocol.core.context import FUTURE_MS
from mesh.protocol.discovery.announcing import FUTURE_TOLERANCE_MS
from tests.support.protocol_doc import CHAPTERS
from tests.support.protocol_tables import size_text
from wire import cbor
from wire.time import MILLISECOND, SECOND

REPLICA, NODE = ReplicaConfig(), NodeConfig()

SAID = {
    "encoding": [f"At most {cbor.MAX_DEPTH} levels"],
    "logs": [
        f"Op at most {size_text(ops.MAX_ENTRY)}",
        f"at most {ops.MAX_KEY} bytes of UTF-8",
        f"1 to {batch.MAX_OPS} byte strings, each an encoded op; at most {size_text(batch.MAX_OPS_BYTES)}",
        f"an envelope of at most {size_text(batch.MAX_HEADER)}",
        f"a < b bytewise; at most {size_text(fork.MAX_PROOF)}",
        f"is more than {FUTURE_MS // 1000} s ahead of your clock",
    ],
    "messages": [
        f"is more than {FUTURE_TOLERANCE_MS // 1000} s in the future",
        f"waits {NODE.stranger_deadline // SECOND} s for a HELLO or a join request",
        f"counting yourself. Stop waiting after {NODE.startup_patience // SECOND} s",
    ],
    "chain": [
        f"an envelope of at most {size_text(genesis.MAX_GENESIS)}",
        f"It is an envelope of at most {size_text(certificates.MAX_CERT)}",
        f"Block at most {size_text(blocks.MAX_BLOCK)}",
        f"Certificate at most {size_text(blocks.MAX_CERTIFICATE)}",
        f"CBOR [kind, body] at most {size_text(blocks.MAX_TX)}",
        f"Ticket the body, at most {size_text(tickets.MAX_TICKET)}",
        f"or after {NODE.forward_deadline // SECOND} s",
        f"the last height that is a multiple of {SPACING}",
    ],
    "sync": [
        f"about {size_text(sync.DATA_BYTES)}, or one batch",
        f"Both credits start at {sync.CREDIT}.",
        f"more than {server.MAX_WANTS} wants or {server.MAX_REQUESTS} requests waiting",
        f"Restarting more than {session.MAX_RESTARTS} times",
    ],
    "agents": [
        f"The borrower stops using the lease {LEASE_LOST / SECOND:g} s after sending",
        f"The lender ends the lease {(LEASE_TTL + OWNER_GRACE) / SECOND:g} s after receiving the last",
    ],
    "transport": [f"it tries again after {NODE.dial_base // MILLISECOND} ms"],
    "consensus": [
        f"({REPLICA.batch_delay // MILLISECOND} to {REPLICA.batch_patience // MILLISECOND} ms)",
        f"the slowest of the last 64 rounds, clamped to between {REPLICA.pace.floor // SECOND} s and "
        f"{REPLICA.pace.slow // SECOND} s",
        f"with each view that fails, up to {REPLICA.pace.cap // SECOND} s",
        f"is more than {REPLICA.clock_window_ms // 1000} s before your wall clock",
        f"With up to {REPLICA.all_to_all} validators",
        f"Repeat it every {NODE.accuse_again // SECOND} s, and whenever a new epoch begins",
    ],
}


@pytest.mark.parametrize(("page", "said"), [(page, said) for page, all_said in SAID.items() for said in all_said])
def test_documented_limit_matches_the_code(page: str, said: str) -> None:
    assert said in " ".join((CHAPTERS / f"{page}.md").read_text().split())


def test_intervals_spelled_out_in_the_docs_match_the_code() -> None:
    assert (REPLICA.repeat, NODE.submit_retry) == (SECOND // 2, SECOND), "consensus.md: half a second, every second"
    assert NODE.gossip_interval == SECOND // 2, "transport.md: at most two batches per second"
