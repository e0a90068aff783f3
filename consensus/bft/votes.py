"""Collects votes by slot, and detects quorums and equivocation.

Memory is bounded: votes for decided heights, and for heights or views far ahead, are not kept.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from consensus.bft.messages import CONTENT, Phase
from consensus.blocks import Core
from consensus.validators import ValidatorSet
from wire import cbor, cose
from wire.ids import Digest, SwarmId

AHEAD_HEIGHTS = 8
AHEAD_VIEWS = 16

Slot = tuple[Phase, int, int]  # phase, view, height


@dataclass(frozen=True, slots=True)
class Contradiction:
    """Two conflicting votes of one voter, as envelopes that anyone can verify."""

    swarm: SwarmId
    first: bytes
    second: bytes


@dataclass(slots=True)
class _SlotVotes:
    """The first vote received from each voter for one slot (phase, view and height)."""

    cores: dict[SwarmId, tuple[Core, bytes]] = field(default_factory=dict)  # swarm: (core, signature)
    by_digest: dict[Digest, dict[SwarmId, bytes]] = field(default_factory=dict)


class VoteBook:
    """The votes of one epoch above the last decided height."""

    def __init__(self, validators: ValidatorSet) -> None:
        self.validators = validators
        self._slots: dict[Slot, _SlotVotes] = {}

    def wanted(self, core: Core, view: int, height: int) -> bool:
        """Whether to store a vote on `core`, given this replica's current `view` and last decided `height`."""
        far = core.height > height + AHEAD_HEIGHTS or core.view > view + AHEAD_VIEWS
        return core.epoch == self.validators.epoch and core.height > height and not far

    def known(self, phase: Phase, core: Core, voter: SwarmId) -> bool:
        slot_votes = self._slots.get((phase, core.view, core.height))
        return slot_votes is not None and voter in slot_votes.by_digest.get(Digest(core.block_hash), {})

    def add(self, phase: Phase, core: Core, voter: SwarmId, signature: bytes) -> Contradiction | None:
        """Record a verified vote.

        If the vote conflicts with an earlier vote from the same voter, discard the new vote and return both votes as
        evidence.
        """
        slot_votes = self._slots.setdefault((phase, core.view, core.height), _SlotVotes())
        if voter in slot_votes.cores:
            before = slot_votes.cores[voter]
            return None if before[0] == core else self._contradiction(phase, voter, before, (core, signature))
        slot_votes.cores[voter] = (core, signature)
        slot_votes.by_digest.setdefault(Digest(core.block_hash), {})[voter] = signature
        return None

    def of(self, voter: SwarmId) -> list[bytes]:
        """Return a voter's votes as verifiable envelopes, highest height and view first."""
        voted = [slot for slot, slot_votes in self._slots.items() if voter in slot_votes.cores]
        voted.sort(key=lambda slot: (slot[2], slot[1], slot[0]), reverse=True)
        return [self._envelope(slot[0], voter, *self._slots[slot].cores[voter]) for slot in voted]

    def agreed(self, phase: Phase, view: int, height: int) -> tuple[Digest, Mapping[SwarmId, bytes]] | None:
        """Return (block hash, signatures) if a quorum voted for the same block in this phase, view and height."""
        slot_votes = self._slots.get((phase, view, height))
        for digest, signatures in slot_votes.by_digest.items() if slot_votes else ():
            if self.validators.is_quorum(signatures):
                return digest, signatures
        return None

    def views(self, phase: Phase, height: int) -> list[int]:
        """Return the views that have votes in `phase` at `height`, ascending."""
        return sorted(slot[1] for slot in self._slots if (slot[0], slot[2]) == (phase, height))

    def decided(self, height: int) -> None:
        self._slots = {slot: slot_votes for slot, slot_votes in self._slots.items() if slot[2] > height}

    def _contradiction(
        self, phase: Phase, voter: SwarmId, first: tuple[Core, bytes], second: tuple[Core, bytes]
    ) -> Contradiction:
        return Contradiction(voter, self._envelope(phase, voter, *first), self._envelope(phase, voter, *second))

    def _envelope(self, phase: Phase, voter: SwarmId, core: Core, signature: bytes) -> bytes:
        """Rebuild a vote as an envelope that anyone can verify."""
        validator = self.validators.validator(voter)
        assert validator is not None, "only votes from validators can be recorded"
        return cose.reassemble(CONTENT[phase], cbor.encode_struct(core), validator.key, signature).raw
