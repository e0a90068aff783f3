"""A snapshot of an entire owner log, which is stored on disk or sent during a full sync.

    blob = CBOR [version, swarm, term, head envelope or null, fork proof or null, [entry…]]

The owner signs the head, which names the state root. So a snapshot is self-verifying: the trie of its entries must
have that root. If the log was cut (forked or closed), the snapshot is verified against the last head before the cut.

A copy that includes batches beyond the cut is *stranded*. Its entries cannot be verified and are left out,
so after a restart only its fork proof is known.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Literal

from msgspec import Struct

from crdt import fork
from crdt.batch import Bytes16, SignedHeader
from crdt.ops import Author, Natural, entry_digest
from crdt.replica import Replica
from crdt.scan import place_of
from crdt.trie import Trie
from wire import cbor
from wire.errors import BadSignature, Offence
from wire.ids import SwarmId

MAX_SNAPSHOT = 1 << 32  # bytes; snapshots are read only from disk, and quotas already bound their size


class _Blob(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    version: Literal[1]
    swarm: Bytes16
    term: Natural
    head: bytes | None
    proof: bytes | None
    entries: tuple[bytes, ...]


def encode_snapshot(replica: Replica, author: Author) -> bytes:
    """Encode the current state of `author`'s log."""
    log = replica.logs[author]
    head = None if log.head is None or log.stranded else log.head.envelope
    blob = _Blob(
        version=1,
        swarm=author.swarm,
        term=author.term,
        head=head,
        proof=replica.proofs.get(author),
        entries=() if head is None else tuple(log.entries[path] for path in sorted(log.entries)),
    )
    return cbor.encode_struct(blob)


def load_snapshot(replica: Replica, raw: bytes) -> Author:
    """Load a snapshot: apply its fork proof, if any, then install its log if `Replica.advances` accepts it.

    The order matters. The proof may show that the local copy extends past a fork, and in that case even an older
    snapshot must replace the local copy.

    Raises:
        RemoteError: the snapshot is corrupt or forged, or its author is not on the chain. Nothing was changed.
    """
    blob = cbor.decode_as(raw, _Blob, MAX_SNAPSHOT)
    author = Author(SwarmId(blob.swarm), blob.term)
    if blob.proof is not None:
        proof = fork.parse(blob.proof)
        if proof.author != author or not replica.verify_fork(proof):
            raise BadSignature("snapshot's fork proof does not match its author")
    state = None if blob.head is None else _verified(replica, author, blob.head, blob.entries)
    if blob.proof is not None:
        replica.receive_fork(blob.proof)
    if state is not None and replica.advances(author, state.signed.header.seq):
        _install(replica, state)
    return author


@dataclass(frozen=True, slots=True)
class _State:
    """A log's state: a signed header, the entries by path, and their trie.

    The trie's root hash must match the state root in the header.
    """

    signed: SignedHeader
    entries: dict[bytes, bytes]
    trie: Trie


def _verified(replica: Replica, author: Author, envelope: bytes, entries: Iterable[bytes]) -> _State:
    signed = replica.verify_head(envelope)
    if signed is None or signed.author != author:
        raise BadSignature("snapshot's head is not signed by its author")
    by_path = {place_of(entry): entry for entry in entries}
    return _checked(replica, _State(signed, by_path, trie_of(by_path)))


def trie_of(entries: dict[bytes, bytes]) -> Trie:
    """Build the Merkle trie of `entries`, which are keyed by path."""
    return Trie((path, entry_digest(entry)) for path, entry in entries.items())


def install_state(replica: Replica, signed: SignedHeader, entries: dict[bytes, bytes], trie: Trie) -> None:
    """Install the log state that the verified header `signed` describes.

    `entries` maps paths to entries, and `trie` is the Merkle trie of those entries.

    Raises:
        RemoteError: the entries do not match the header's state root, or exceed the owner's quota.
    """
    _install(replica, _checked(replica, _State(signed, entries, trie)))


def _checked(replica: Replica, state: _State) -> _State:
    limits, entries = replica.limits, state.entries
    if len(entries) > limits.entries_per_owner or sum(map(len, entries.values())) > limits.bytes_per_owner:
        raise BadSignature("snapshot exceeds its owner's quota", Offence.QUOTA)
    if state.trie.root != state.signed.header.state_root:
        raise BadSignature("snapshot entries do not match the signed state root", Offence.ROOT)
    return state


def _install(replica: Replica, state: _State) -> None:
    log = replica.room_for(state.signed.author)
    log.install(state.signed.head, state.entries, state.trie)
    replica.install(state.signed.author, log)
