"""Rate-limits how much each member adds to the chain.

Every node stores the chain, and the rules do not limit how many proposals, certificates and terms a member adds over
time. One member could therefore grow the chain without bound. To prevent this, each member is limited to a few MiB
per hour. Queens do not propose or vote for blocks that exceed the limit. As with `consensus.replays`, this is not a
validity rule: a block that a quorum decided stays valid.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from consensus.blocks import ProposalTx, RenewTx, TermBumpStatement, TermBumpTx, TxBody, decode_tx
from consensus.certificates import peek_cert
from consensus.governance.proposals import peek_proposal
from wire import cbor, cose
from wire.ids import SwarmId
from wire.types import MIB

MINUTE_MS = 60_000
HOUR = 60  # minutes
PROPOSED = 8 * MIB  # the maximum bytes that a leader proposes per member per hour
ACCEPTED = 2 * PROPOSED  # voters accept more, since a leader may undercount after a restart or a state sync
EPOCH = 1 * MIB  # the charge for a new certificate or term: it starts an epoch, whose state is kept

Added = tuple[SwarmId, int]
Row = tuple[int, bytes, int]  # minute, member, bytes


def added_by(body: TxBody, size: int) -> Added | None:
    """Return (member, bytes charged) for a transaction of `size` bytes; None if its kind is not rate-limited."""
    match body:
        case ProposalTx(proposal=proposal):
            return SwarmId(peek_proposal(proposal).proposer), size
        case RenewTx(certificate=certificate):
            return SwarmId(peek_cert(certificate).swarm), EPOCH
        case TermBumpTx(statement=statement):
            bump = cbor.decode_as(cose.parse(statement).payload, TermBumpStatement)
            return SwarmId(peek_cert(bump.certificate).swarm), EPOCH
        case _:
            return None


class Growth:
    """Counts the bytes that each member added to the chain in the last hour, in one-minute buckets of block time."""

    def __init__(self, minutes: dict[int, Counter[SwarmId]] | None = None, noted_ms: int = -1) -> None:
        self._minutes = minutes or {}
        self._noted_ms = noted_ms  # blocks up to this time are counted

    @classmethod
    def restored(cls, rows: Iterable[Row], noted_ms: int) -> Growth:
        """Rebuild the counts from the saved `rows`.

        `noted_ms` is the timestamp of the last block that was counted.
        """
        growth = cls(noted_ms=noted_ms)
        for minute, swarm, size in rows:
            growth._minutes.setdefault(minute, Counter())[SwarmId(swarm)] = size
        return growth

    def rows(self) -> tuple[Row, ...]:
        """Return all counts, for the checkpoint."""
        return tuple(
            (minute, swarm, size) for minute, added in self._minutes.items() for swarm, size in added.items()
        )

    def copy(self) -> Growth:
        return Growth({minute: Counter(added) for minute, added in self._minutes.items()}, self._noted_ms)

    def note(self, txs: Iterable[bytes], time_ms: int) -> None:
        """Count an appended block. A block that is replayed after a restart is not counted twice."""
        if time_ms <= self._noted_ms:
            return
        self._noted_ms = time_ms
        now = time_ms // MINUTE_MS
        for swarm, size in _all_added(txs):
            self._minutes.setdefault(now, Counter())[swarm] += size
        if len(self._minutes) > HOUR:
            self._minutes = {minute: added for minute, added in self._minutes.items() if minute > now - HOUR}

    def of(self, swarm: SwarmId, time_ms: int) -> int:
        """Return the bytes that `swarm` added in the hour before `time_ms`."""
        since = time_ms // MINUTE_MS - HOUR
        return sum(added[swarm] for minute, added in self._minutes.items() if minute > since)

    def exceeds(self, txs: Iterable[bytes], time_ms: int, allowed: int) -> bool:
        """Whether `txs` would push any member over its hourly limit of `allowed` bytes. `txs` must be valid."""
        new: Counter[SwarmId] = Counter()
        for swarm, size in _all_added(txs):
            new[swarm] += size
        return any(size + self.of(swarm, time_ms) > allowed for swarm, size in new.items())


def _all_added(txs: Iterable[bytes]) -> list[Added]:
    return [added for tx in txs if (added := added_by(decode_tx(tx), len(tx))) is not None]
