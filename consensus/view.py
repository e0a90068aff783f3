"""The inputs for validating a transaction: the previous state, and the timestamp of the transaction's block.

Despite the name, this is unrelated to a PBFT view.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from consensus.certificates import MAX_CERT
from consensus.genesis import Genesis
from consensus.governance.state import GovernanceState
from consensus.membership import Membership
from consensus.validators import ValidatorSet
from wire import keys
from wire.errors import ProtocolViolation
from wire.types import KIB

MAX_STATEMENT = MAX_CERT + 2 * KIB  # bytes of a statement that carries a certificate


@dataclass(frozen=True, slots=True, kw_only=True)
class View:
    """The read-only inputs for validating and applying a transaction."""

    genesis: Genesis
    membership: Membership
    standing: GovernanceState
    voters: ValidatorSet
    height: int
    time_ms: int
    block_hash_at: Callable[[int], bytes | None]
    verify: keys.Verify

    @property
    def federation(self) -> bytes:
        return self.genesis.federation_id

    def governed(self) -> GovernanceState:
        """Return the governance state. Raises ProtocolViolation while the creator governs alone."""
        if not self.standing.governed:
            raise ProtocolViolation("voting is not available yet: the creator still governs this federation alone")
        return self.standing
