"""The replicated state of a federation: every author's log, the rules for appending, and the version vector.

Local writes and received batches take the same path, so the same code validates a batch on every node. Reading one
swarm merges its terms (`crdt.namespace`).

    batch = replica.compose(author, ops, stamp, queen_key)     # signs, applies; persist it, then send it
    receipt = replica.receive(batch)                           # verifies, applies; persist when APPLIED
    replica.rows()                                             # the version vector that peers compare
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from operator import attrgetter
from typing import NamedTuple, Protocol

from crdt import batch as batches
from crdt import fork
from crdt.batch import Batch, Head, Header
from crdt.namespace import Namespace
from crdt.ops import Author, Op, encode_op
from crdt.owner_log import Flag, Limits, OwnerLog
from crdt.shared import Shared
from wire import keys
from wire.errors import Offence, ProposalTooLarge, ProtocolViolation
from wire.ids import ZERO_DIGEST, Digest, FederationId, PublicKey, SwarmId, sha256, tagged_hash

_RETAINED = attrgetter("retained_bytes")


class KeyRing(Protocol):
    """The membership data that a replica needs about authors."""

    def queen_key(self, swarm: SwarmId, term: int) -> PublicKey | None:
        """Return the key that signs for `swarm` in `term`; None if the local chain does not know one yet."""
        ...

    def close_of(self, swarm: SwarmId, term: int) -> tuple[int, bytes] | None:
        """Return the (seq, hash) of the term's last valid batch, or None if the term is still open."""
        ...


class ReceiptStatus(StrEnum):
    """The result of receiving a batch or a fork proof."""

    APPLIED = "applied"
    DUPLICATE = "duplicate"
    GAP = "gap"  # this node lacks the preceding batches
    HELD = "held"  # cannot be verified yet, since its author is unknown
    FENCED = "fenced"  # it comes after the last valid batch of a closed term
    MASKED = "masked"  # it comes after the fork of a forked log
    FORKED = "forked"  # it proves a fork that was not known


class Row(NamedTuple):
    """One row of the version vector."""

    swarm: SwarmId
    term: int
    seq: int
    hash: Digest
    root: Digest
    flag: Flag

    @property
    def author(self) -> Author:
        return Author(self.swarm, self.term)


@dataclass(frozen=True, slots=True)
class Receipt:
    """The result of receiving one batch or fork proof. `proof` is set if the status is FORKED."""

    status: ReceiptStatus
    author: Author
    seq: int
    proof: bytes | None = None


class Replica(Namespace):
    """The local copies of all owner logs of one federation."""

    def __init__(
        self,
        federation: FederationId,
        key_ring: KeyRing,
        limits: Limits | None = None,
        verify: keys.Verify = keys.verify,
    ) -> None:
        super().__init__()
        self.federation = federation
        self.limits = limits or Limits()
        self.key_ring = key_ring
        self.verify = verify
        self.shared = Shared()
        self.proofs: dict[Author, bytes] = {}
        self.version = 0  # increases whenever a log changes
        # called with the ops of each applied batch, or with None if the log was cut or replaced
        self.on_change: Callable[[Author, Sequence[bytes] | None], None] = _ignore_change
        self._retained_at_most = 0  # upper bound on the retained bytes of all logs; some may have been dropped since
        self._root: Digest | None = None
        self._rows: dict[Author, tuple[Row, bytes]] = {}  # every row with its part of the root, ascending
        self._stale: dict[Author, None] = {}  # authors whose row must be rebuilt

    # writing

    def compose(self, author: Author, ops: Sequence[Op], hlc: int, key: keys.SigningKey) -> bytes:
        """Sign and apply the next batch of our own log. Return its bytes, which the caller persists and sends.

        Raises:
            UsageError: an op or the batch is too large, or the log's quota is exceeded. The log is left unchanged.
        """
        raw_ops = [encode_op(op) for op in ops]
        encoded = batches.encode_ops(raw_ops)
        if len(ops) > batches.MAX_OPS or len(encoded) > batches.MAX_OPS_BYTES:
            raise ProposalTooLarge(
                f"the batch exceeds the limit of {batches.MAX_OPS} operations or {batches.MAX_OPS_BYTES} bytes"
            )
        try:
            log = self.logs.get(author) or self.room_for(author)
            assert log.flag is Flag.LIVE, "cannot write to a forked or closed log"
            root = log.preview(raw_ops, log.seq + 1, hlc)
        except ProtocolViolation as error:
            raise ProposalTooLarge(f"quota: {error.detail}") from error
        header = Header(
            federation=self.federation,
            swarm=author.swarm,
            term=author.term,
            seq=log.seq + 1,
            prev_hash=log.head_hash,
            hlc=hlc,
            ops_hash=sha256(encoded),
            state_root=root,
        )
        raw = batches.build(header, encoded, key)
        self._append(log, batches.parse(raw))
        return raw

    def _append(self, log: OwnerLog, batch: Batch) -> None:
        before = log.retained_bytes
        log.apply(batch)
        self._retained_at_most += log.retained_bytes - before
        self.shared.follow(log, batch.ops)
        self.logs[log.author] = log
        self._changed(log.author, batch.ops)
        if self._retained_at_most > self.limits.retained_bytes:
            self._trim_retained()

    def _trim_retained(self) -> None:
        """Enforce the memory limit for retained batches.

        The largest log is trimmed first, so that a busy log cannot evict the batches of a quiet one.
        """
        self._retained_at_most = sum(map(_RETAINED, self.logs.values()))
        while self._retained_at_most > self.limits.retained_bytes:
            largest = max(self.logs.values(), key=_RETAINED)
            before = largest.retained_bytes
            largest.forget(before - 1)
            self._retained_at_most -= before - largest.retained_bytes

    # receiving

    def receive(self, raw: bytes) -> Receipt:
        """Verify a batch and apply it if it is next in its log.

        Raises RemoteError, without changing anything, if the batch is forged, malformed or invalid for its log.
        """
        batch = batches.parse(raw)
        signed = batch.signed
        author, seq = signed.author, signed.header.seq
        key = self.key_ring.queen_key(*author)
        if key is None:
            return Receipt(ReceiptStatus.HELD, author, seq)
        batches.verify_header(signed, self.federation, key, self.verify)
        log = self.logs.get(author)
        held = log.seq if log else 0
        if seq <= held:
            return self._compare(log, signed)
        status = self._obstacle(log, batch, held)
        if status is not None:
            return Receipt(status, author, seq)
        self._append(log or self.room_for(author), batch)
        self.enforce_cut(author)
        return Receipt(ReceiptStatus.APPLIED, author, seq)

    def _obstacle(self, log: OwnerLog | None, batch: Batch, held: int) -> ReceiptStatus | None:
        """Return the reason why a new, verified batch cannot be applied now, or None if it can be applied."""
        header = batch.signed.header
        close = self.key_ring.close_of(*batch.signed.author)
        if log is not None and log.flag is Flag.FORKED and log.cut is not None and header.seq > log.cut:
            return ReceiptStatus.MASKED
        if close is not None and header.seq >= close[0] and (header.seq, batch.signed.hash) != close:
            return ReceiptStatus.FENCED
        if header.seq > held + 1:
            return ReceiptStatus.GAP
        if log is not None and log.head is not None and header.prev_hash != log.head.hash:
            return ReceiptStatus.GAP  # our head is on a fork; a sync session finds where it starts
        return None

    def _compare(self, log: OwnerLog | None, signed: batches.SignedHeader) -> Receipt:
        """Compare a verified header with the local header that has the same sequence number.

        Report a fork if the headers differ. Report a duplicate if they match, or if the local header was dropped.
        """
        assert log is not None, "the log must exist if one of its sequence numbers is already stored"
        author, seq = signed.author, signed.header.seq
        mine = log.head_at(seq)
        if mine is None or mine.hash == signed.hash:
            return Receipt(ReceiptStatus.DUPLICATE, author, seq)
        return self.receive_fork(fork.build(mine.envelope, signed.envelope.raw))

    def receive_fork(self, raw: bytes) -> Receipt:
        """Verify a fork proof and cut the log at it.

        Raises:
            RemoteError: the proof does not prove a fork of a known author.
        """
        proof = fork.parse(raw)
        author = proof.author
        if not self.verify_fork(proof):
            return Receipt(ReceiptStatus.HELD, author, proof.seq)
        known = self.proofs.get(author)
        if known is not None and not self._cuts_more(author, fork.parse(known).seq, proof.seq):
            return Receipt(ReceiptStatus.DUPLICATE, author, proof.seq)
        self.logs[author] = self.logs.get(author) or self.room_for(author)
        self.proofs[author] = raw
        self.enforce_cut(author)
        return Receipt(ReceiptStatus.FORKED, author, proof.seq, raw)

    def _cuts_more(self, author: Author, known: int, seq: int) -> bool:
        """Return True if a new fork at `seq` would remove more of this node's batches than the fork at `known` did.

        If this returns False, the new proof changes nothing and is ignored. Accepting such proofs would let a
        malicious author flood the node with proofs for sequence numbers that its log never reached.
        """
        log = self.logs.get(author)
        return seq < known and log is not None and seq <= log.seq

    # where logs end

    def cut_of(self, author: Author) -> int | None:
        """Return the sequence number of the last valid batch, or None if the log is neither forked nor closed."""
        proof, close = self.proofs.get(author), self.key_ring.close_of(*author)
        ends = [] if proof is None else [fork.parse(proof).seq - 1]
        return min(ends if close is None else [*ends, close[0]], default=None)

    def enforce_cut(self, author: Author) -> None:
        """Truncate a forked or closed log after its last valid batch.

        If a log is both forked and closed, the result does not depend on which fact this node learns first.
        """
        log, cut = self.logs.get(author), self.cut_of(author)
        if log is None or cut is None:
            return
        flag = Flag.FORKED if author in self.proofs else Flag.CLOSED
        if (log.flag, log.cut) == (flag, cut) or (flag is Flag.CLOSED and log.seq < cut):
            return
        log.cut_at(cut, flag)
        self.shared.relist(log)
        self._changed(author)

    # the version vector

    def rows(self) -> list[Row]:
        """Return the version vector: one row per author that has valid batches or a known fork, sorted by author."""
        return [row for row, _ in self._vector().values()]

    def row(self, author: Author) -> Row | None:
        return self._vector().get(author, (None, b""))[0]

    def head(self, author: Author) -> Head | None:
        log = self.logs.get(author)
        return log.head if log else None

    def tip(self, author: Author) -> tuple[int, Digest]:
        """Return the sequence number and hash of a log's last batch. Both are zero if this node has none."""
        log = self.logs.get(author)
        return (log.seq, log.head_hash) if log else (0, ZERO_DIGEST)

    def root(self) -> Digest:
        """Return the hash of the version vector.

        Two nodes have the same hash if and only if they hold the same logs.
        """
        if self._root is None:
            self._root = tagged_hash("zenmesh/federation", b"".join([part for _, part in self._vector().values()]))
        return self._root

    # whole logs

    def advances(self, author: Author, seq: int) -> bool:
        """Return True if a snapshot of `author`'s log at `seq` should be installed.

        The snapshot must be newer than the local copy, unless the local copy is stranded. A stranded copy includes
        batches that are no longer valid. If the log has forked or closed, the snapshot must not extend past the last
        valid batch.

        A node with no copy of the log accepts any snapshot. If the snapshot includes invalid batches, the log stays
        stranded until a peer sends the valid state.
        """
        log, cut = self.logs.get(author), self.cut_of(author)
        if log is None or log.head is None:
            return True
        return (cut is None or seq <= cut) and (log.stranded or seq > log.seq)

    def install(self, author: Author, log: OwnerLog) -> None:
        """Replace `author`'s log with a verified log from a snapshot."""
        self.logs[author] = log
        self._retained_at_most += log.retained_bytes
        self.shared.relist(log)
        self._changed(author)
        self.enforce_cut(author)

    def room_for(self, author: Author) -> OwnerLog:
        """Create an empty log for `author`, without adding it to `logs`.

        Raises ProtocolViolation only if this node has reached its total log limit and `author`'s swarm has also
        reached the per-swarm log limit.
        """
        if author not in self.logs and len(self.logs) >= self.limits.owners:
            terms = sum(1 for known in self.logs if known.swarm == author.swarm)
            if terms >= self.limits.terms:
                raise ProtocolViolation(
                    "this node cannot store more logs, and this swarm has used up its log quota", Offence.QUOTA
                )
        return OwnerLog(author, self.limits)

    def verify_fork(self, proof: fork.ForkProof) -> bool:
        """Verify a fork proof's signatures. Return False if its author is unknown. Raises BadSignature if forged."""
        return self.verify_header(proof.first) and self.verify_header(proof.second)

    def verify_head(self, envelope: bytes) -> batches.SignedHeader | None:
        """Parse and verify a header. Return None if its author is unknown. Raises RemoteError if it is forged."""
        signed = batches.parse_header(envelope)
        return signed if self.verify_header(signed) else None

    def verify_header(self, signed: batches.SignedHeader) -> bool:
        """Verify a header's signature. Return False if its author is unknown. Raises BadSignature if it is forged."""
        key = self.key_ring.queen_key(*signed.author)
        if key is None:
            return False
        batches.verify_header(signed, self.federation, key, self.verify)
        return True

    def _vector(self) -> dict[Author, tuple[Row, bytes]]:
        """Return all rows of the version vector in ascending order, rebuilding only the rows of logs that changed."""
        added = False
        for author in self._stale:
            log = self.logs[author]
            if log.head is None and log.flag is Flag.CLOSED:  # closed before its first batch: the same as unknown
                self._rows.pop(author, None)
                continue
            row = Row(author.swarm, author.term, log.seq, log.head_hash, log.trie.root, log.flag)
            added = added or author not in self._rows
            self._rows[author] = row, _part(row)
        if added:
            self._rows = dict(sorted(self._rows.items()))
        self._stale.clear()
        return self._rows

    def _changed(self, author: Author, ops: Sequence[bytes] | None = None) -> None:
        self.version += 1
        self.on_change(author, ops)
        self._root = None
        self._stale[author] = None
        self.dirty[author] = None


def _ignore_change(author: Author, ops: Sequence[bytes] | None) -> None:
    pass


def _part(row: Row) -> bytes:
    """Encode one row of the version vector as input to the vector's hash (see `Replica.root`)."""
    numbers = row.term.to_bytes(8, "big") + row.seq.to_bytes(8, "big")
    return row.swarm + numbers + row.hash + row.root + bytes([row.flag])
