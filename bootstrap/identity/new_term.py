"""Starts a new term for a swarm that is the federation's only voter, using a block signed by its root key.

The old queen key is lost, and there is no other voter to confirm the new key. The root key therefore signs the block,
which is saved before the node starts. The block closes the old term at this home's last record.

The operator must confirm that there are no other voters. The node cannot tell, because its home may have been
restored from an archive that was created before other voters joined. If another voter does exist, its chain continues
without this block, and the nodes report a fork.
"""

from __future__ import annotations

from bootstrap.home.home import Home
from bootstrap.home.keyfiles import queen, read_key
from bootstrap.home.stored import limits_of
from consensus.blocks import TermBumpTx, decode_tx, encode_tx, restore_tx, term_bump_tx
from consensus.certificates import MemberCert
from consensus.chain import Chain
from consensus.genesis import Genesis
from crdt.ops import Author
from crdt.replica import Replica
from mesh.protocol.effects import RecordKind
from mesh.protocol.messages import BlockRecord
from mesh.protocol.node.assembly import Recovered, load_chain, load_logs, recovered_of
from mesh.protocol.replication.own_log_check import FORGOTTEN_FILE, save_doubt
from mesh.storage.store import Record, Store
from wire import cbor
from wire.ids import ZERO_DIGEST
from wire.keys import SigningKey


def order_alone(home: Home, genesis: Genesis, cert: MemberCert, root: SigningKey, wall_ms: int) -> None:
    """Start a new term for the federation's only voter, without confirmation from other members.

    `cert` is this home's certificate for the new term. The stored chain must list this swarm as the only voter.
    """
    store, found = Store.open(home.state, expected=True)
    mark = found.clean_body if found.clean else None
    try:
        recovered, chain = recovered_of(found), Chain(genesis)
        load_chain(chain, recovered)
        bump = _bump(chain, recovered, cert, read_key(home.keys, queen(cert.term)))
        if chain.governed:
            block, proof = chain.propose([restore_tx(bump)], wall_ms, root)
        else:  # the creator orders its own terms until the queens govern, and needs no exception
            block, proof = chain.propose([encode_tx(bump)], wall_ms, read_key(home.keys, queen(cert.term)))
        store.append([Record(RecordKind.BLOCK, cbor.encode_struct(BlockRecord(block=block, certificate=proof)))])
        if found.damaged:  # the shared tasks may have lost records, which nothing would show after `settle`
            store.append([Record(RecordKind.FLEET_RESTORED, cbor.encode(True))])
        # Clear the data loss marker: the data is unrecoverable, and the new queen has not signed anything yet.
        store.save_file(FORGOTTEN_FILE, save_doubt(False))
        store.settle()
        mark = b""
    finally:
        store.close(mark)


def _bump(chain: Chain, recovered: Recovered, cert: MemberCert, key: SigningKey) -> TermBumpTx:
    """Return the transaction that closes the old term at the last record that this home has stored."""
    member = chain.member(cert.swarm)
    assert member is not None, "the sole voter is missing from the member list"
    logs = Replica(chain.federation_id, chain, limits_of(chain.genesis))
    load_logs(logs, recovered)
    head = logs.head(Author(member.swarm, member.term))
    close = (head.seq, head.hash) if head else (0, ZERO_DIGEST)
    bump = decode_tx(term_bump_tx(chain.federation_id, cert.raw, key, *close))
    assert isinstance(bump, TermBumpTx)
    return bump


def note_restore(home: Home) -> None:
    """Append a journal record that marks where the restored data ends. Raises StoreError."""
    store, found = Store.open(home.state, expected=True)
    mark = None
    try:
        store.append([Record(RecordKind.RESTORED, cbor.encode(True))])
        mark = found.clean_body if found.clean else None
    finally:
        store.close(mark)
