"""Validates VIEW_CHANGE and NEW_VIEW messages, and computes the block that a new leader must propose.

    base    the highest decided height that a quorum's view changes report; a replica below it fetches blocks first
    forced  among the view changes at base, the block prepared at base + 1 in the highest view

Suppose that a quorum decided a block at base + 1. Any quorum of view changes then includes an honest replica that
voted for that block. That replica's view change names the block, and no later view can have prepared a different
block. So a block that may already have been decided is always the forced block (Castro and Liskov, "Practical
Byzantine Fault Tolerance", OSDI 1999, §4.4, for one height in flight).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from consensus.bft.messages import (
    MAX_HEADER,
    NewView,
    NewViewHeader,
    ViewChange,
    ViewChangeHeader,
    hash_of_changes,
    open_new_view,
    open_view_change,
)
from consensus.blocks import block_hash
from consensus.validators import Validator, ValidatorSet
from wire import cbor, cose, keys
from wire.errors import BadSignature, DecodeError, ProtocolViolation
from wire.ids import Digest, PublicKey, SwarmId
from wire.types import ContentType

NOTHING = -1  # the prepared_view of a replica without a lock


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """One validator's verified VIEW_CHANGE. Certificate and block are None if only the header arrived."""

    swarm: SwarmId
    raw: bytes
    header: ViewChangeHeader
    certificate: bytes | None = None
    block: bytes | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class NewViewPlan:
    """The plan for starting a new view.

    `base` is the highest decided height that the view changes report. `forced` is the view change whose block the new
    leader must propose again, if any.
    """

    base: int
    forced: Change | None


@dataclass(frozen=True, slots=True, kw_only=True)
class ValidNewView:
    """The content of a valid NEW_VIEW."""

    view: int
    base: int
    leader: SwarmId
    forced: Digest | None
    block: bytes | None


class ViewChangeRules:
    """Validates the view changes of one validator set."""

    def __init__(self, validators: ValidatorSet, federation: bytes, verify: keys.Verify) -> None:
        self._validators = validators
        self._federation = federation
        self._verify = verify

    def claim(self, message: ViewChange) -> ViewChangeHeader:
        """Decode the header of a VIEW_CHANGE without verifying it. Raises DecodeError.

        Verification is a separate step, because the message may be from another epoch with different validators.
        """
        return cbor.decode_as(cose.parse(message.header, MAX_HEADER).payload, ViewChangeHeader)

    def read(self, message: ViewChange) -> Change:
        """Verify a VIEW_CHANGE of this epoch. `check_lock` verifies its lock separately.

        Raises:
            RemoteError: it is malformed, forged, or not signed by a validator.
        """
        header, key = open_view_change(message.header, self._federation, self._verify)
        voter = self._voter(key)
        return Change(
            swarm=voter.swarm, raw=message.header, header=header, certificate=message.certificate, block=message.block
        )

    def check_lock(self, change: Change) -> None:
        """If a view change claims a lock, verify the attached certificate and block.

        Raises RemoteError if either is missing or invalid.
        """
        header = change.header
        if header.prepared_view == NOTHING:
            return
        if change.certificate is None or change.block is None:
            raise ProtocolViolation("VIEW_CHANGE is missing the certificate or block for its lock")
        self._check_prepared(header, change.certificate, change.block)

    def plan(self, changes: Iterable[Change]) -> NewViewPlan:
        """From a quorum of view changes, compute the highest decided height and the block to propose again."""
        changes = list(changes)
        base = max(change.header.committed_height for change in changes)
        locked = [c for c in changes if c.header.committed_height == base and c.header.prepared_view != NOTHING]
        forced = max(locked, key=lambda change: (change.header.prepared_view, change.swarm), default=None)
        return NewViewPlan(base=base, forced=forced)

    def peek(self, message: NewView) -> NewViewHeader:
        """Decode the header of a NEW_VIEW without verifying it. Raises DecodeError."""
        return cbor.decode_as(cose.parse(message.header, MAX_HEADER).payload, NewViewHeader)

    def open(self, message: NewView) -> ValidNewView:
        """Verify a NEW_VIEW and return its content.

        Raises:
            RemoteError: it is forged, lacks a quorum of view changes for its view, is not signed by the view's
                leader, or lacks the forced block.
        """
        if len(message.changes) > len(self._validators):  # each one costs a signature verification
            raise ProtocolViolation("NEW_VIEW contains more view changes than there are voters")
        header, key = open_new_view(message.header, self._federation, self._verify)
        if header.changes_hash != hash_of_changes(message.changes):
            raise BadSignature("NEW_VIEW contains view changes that do not match the hash signed by its leader")
        changes = [self._change_of(raw, header.epoch, header.view) for raw in message.changes]
        if len({change.swarm for change in changes}) != len(changes):
            raise DecodeError("NEW_VIEW contains two view changes from the same validator")
        if not self._validators.is_quorum(change.swarm for change in changes):
            raise ProtocolViolation("NEW_VIEW does not contain a quorum of view changes")
        plan = self.plan(changes)
        leader = self._validators.leader(header.view, plan.base + 1)
        if leader.key != key:
            raise ProtocolViolation("NEW_VIEW is not signed by the view's leader")
        if plan.forced is None:
            return ValidNewView(view=header.view, base=plan.base, leader=leader.swarm, forced=None, block=None)
        if message.certificate is None or message.block is None:
            raise ProtocolViolation("NEW_VIEW is missing the prepared block that must be proposed again")
        self._check_prepared(plan.forced.header, message.certificate, message.block)
        forced = Digest(plan.forced.header.prepared_hash)
        return ValidNewView(view=header.view, base=plan.base, leader=leader.swarm, forced=forced, block=message.block)

    def _change_of(self, raw: bytes, epoch: int, view: int) -> Change:
        header, key = open_view_change(raw, self._federation, self._verify)
        if (header.epoch, header.new_view) != (epoch, view):
            raise ProtocolViolation("NEW_VIEW contains a view change for a different view")
        return Change(swarm=self._voter(key).swarm, raw=raw, header=header)

    def _check_prepared(self, header: ViewChangeHeader, certificate: bytes, block: bytes) -> None:
        """Check that a quorum prepared `block` at the height after the last decided height in `header`."""
        core = self._validators.open(certificate, ContentType.PREPARE, self._federation, self._verify)
        claimed = (header.prepared_view, header.committed_height + 1, header.prepared_hash)
        if (core.view, core.height, core.block_hash) != claimed or core.view >= header.new_view:
            raise ProtocolViolation("VIEW_CHANGE certificate is for a different block or view")
        if block_hash(block) != header.prepared_hash:
            raise DecodeError("VIEW_CHANGE block does not match its lock")

    def _voter(self, key: PublicKey) -> Validator:
        voter = self._validators.by_key(key)
        if voter is None:
            raise BadSignature("VIEW_CHANGE is not from a validator")
        return voter


def lowest_requested_view(changes: Sequence[Change], view: int, validators: ValidatorSet) -> int | None:
    """Return the lowest view above `view` that any of `changes` requests.

    Return None unless the validators that request a higher view form a weak quorum (f + 1).
    """
    higher = [change for change in changes if change.header.new_view > view]
    if not higher or not validators.is_weak(change.swarm for change in higher):
        return None
    return min(change.header.new_view for change in higher)
