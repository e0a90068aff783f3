"""The bounded pool of pending transactions, in order of arrival.

Each transaction is validated on arrival, as if the earlier pending transactions had already been applied. This lets a
ballot go into the same block as its proposal. A ballot that arrives before its proposal is set aside ("parked") until
the proposal reaches the pool or the chain.

After each block, the pool validates all its transactions again. Transactions that are now on the chain or have become
invalid are dropped, so that no replica keeps waiting for them.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass

from consensus.blocks import BallotTx, ProposalTx, RestoreTx, TxBody, decode_tx
from consensus.chain import Chain
from consensus.governance.proposals import ProposalId, peek_ballot
from consensus.growth import PROPOSED, added_by
from consensus.state import TooManyVoterChanges
from wire.errors import Overloaded, ProtocolViolation, RemoteError, Stale
from wire.ids import Digest, SwarmId, sha256
from wire.time import Instant

MAX_ASIDE = 1024  # maximum number of ballots waiting for their proposal


@dataclass(frozen=True, slots=True)
class Waiting:
    """A pending transaction and its arrival time."""

    tx: bytes
    since: Instant


@dataclass(frozen=True, slots=True)
class ParkedBallot:
    """A ballot and the missing proposal that it waits for."""

    proposal: ProposalId
    waiting: Waiting


class Pool:
    """A replica's pending transactions, which are not on the chain yet."""

    def __init__(self, chain: Chain, most: int, most_bytes: int) -> None:
        self._chain = chain
        self._most = most
        self._most_bytes = most_bytes
        self._bytes = 0
        # chain growth that the pending transactions would cause, per member
        self._added: Counter[SwarmId] = Counter()
        self._waiting: dict[Digest, Waiting] = {}
        self._parked: dict[Digest, ParkedBallot] = {}
        self._next = chain.next_step(0)

    def __len__(self) -> int:
        return len(self._waiting)

    def __contains__(self, tx: bytes) -> bool:
        return sha256(tx) in self._waiting

    def add(self, tx: bytes, now: Instant, wall_ms: int) -> None:
        """Add a transaction. A duplicate is ignored.

        Raises:
            RemoteError: the transaction is not valid for any later block.
            Overloaded: the pool is full, or the transaction's member has reached the hourly growth limit.
        """
        digest = sha256(tx)
        if digest in self._waiting or digest in self._parked:
            return
        if len(self) >= self._most or self._bytes + len(tx) > self._most_bytes:
            raise Overloaded("too many transactions are pending: try again later")
        body = decode_tx(tx)
        if isinstance(body, RestoreTx):
            raise ProtocolViolation(
                "a RESTORE transaction is certified by a single member and cannot be submitted to consensus"
            )
        if max(wall_ms, self._chain.time_ms + 1) < self._next.time_ms:  # the clock was ahead and has been corrected
            self.renew(wall_ms)
        awaited = self._validate(tx, body, wall_ms)
        if awaited is not None:
            self._park(digest, ParkedBallot(awaited, Waiting(tx, now)))
            return
        self._waiting[digest] = Waiting(tx, now)
        self._count(tx, body, 1)
        if isinstance(body, ProposalTx):
            self._unpark(wall_ms)

    def renew(self, wall_ms: int) -> None:
        """Revalidate all transactions after a new block or the passage of time, and drop the invalid ones."""
        self._next = self._chain.next_step(wall_ms)
        for waiting in list(self._waiting.values()):
            try:
                self._next.transact(waiting.tx)
            except TooManyVoterChanges:  # it waits for a later block
                continue
            except RemoteError:
                self.remove(waiting.tx)
        self._unpark(wall_ms)

    def remove(self, tx: bytes) -> None:
        """Drop a transaction that is already in a block, or can never be included in one."""
        if self._waiting.pop(sha256(tx), None) is not None:
            self._count(tx, decode_tx(tx), -1)

    def all(self) -> list[bytes]:
        """Return all pending transactions, oldest first."""
        return [waiting.tx for waiting in self._waiting.values()]

    def overdue(self, since: Instant) -> list[bytes]:
        """Return the transactions that arrived at or before `since`, oldest first."""
        return [waiting.tx for waiting in self._waiting.values() if waiting.since <= since]

    def oldest(self) -> Instant | None:
        return next((waiting.since for waiting in self._waiting.values()), None)

    def _validate(self, tx: bytes, body: TxBody, wall_ms: int) -> ProposalId | None:
        """Validate `tx` for the next block. Raises RemoteError if it is invalid.

        If `tx` is a ballot whose proposal has not arrived yet, return the missing proposal's ID. Otherwise return
        None.
        """
        self._next.time_ms = max(self._next.time_ms, wall_ms)
        if self._chain.replays.within([tx]):
            raise Stale("this proposal has already been decided")
        self._check_growth(tx, body, wall_ms)
        try:
            self._next.transact(tx)
        except TooManyVoterChanges:
            return None
        except Stale:
            proposal = peek_ballot(body.ballot).proposal if isinstance(body, BallotTx) else None
            if proposal is None or self._known(proposal):
                raise
            return proposal
        return None

    def _check_growth(self, tx: bytes, body: TxBody, wall_ms: int) -> None:
        """Raise Overloaded if `tx`, plus the same member's pending transactions, would exceed the growth limit."""
        added = added_by(body, len(tx))
        if added is None:
            return
        swarm, size = added
        if self._chain.growth.of(swarm, wall_ms) + self._added[swarm] + size > PROPOSED:
            raise Overloaded("this swarm has reached its hourly limit for data added to the chain: try again later")

    def _count(self, tx: bytes, body: TxBody, sign: int) -> None:
        """Update the pool's byte counts. `sign` is 1 if `tx` is being added, and -1 if it is being removed."""
        self._bytes += sign * len(tx)
        added = added_by(body, len(tx))
        if added is not None:
            self._added[added[0]] += sign * added[1]

    def _known(self, proposal: ProposalId) -> bool:
        standing = self._next.standing
        return proposal in standing.open or proposal in standing.outcomes

    def _park(self, digest: Digest, ballot: ParkedBallot) -> None:
        if len(self._parked) >= MAX_ASIDE:
            del self._parked[next(iter(self._parked))]
        self._parked[digest] = ballot

    def _unpark(self, wall_ms: int) -> None:
        """Move ballots that arrived early into the pool, once the proposal that they refer to is known."""
        for digest, ballot in list(self._parked.items()):
            if self._known(ballot.proposal):
                del self._parked[digest]
                try:
                    self.add(ballot.waiting.tx, ballot.waiting.since, wall_ms)
                except (RemoteError, Overloaded):
                    continue
