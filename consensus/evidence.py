"""Evidence of equivocation: two conflicting statements signed by one key. Anyone can verify the evidence.

| statements | they contradict each other when |
|---|---|
| two PRE_PREPARE, PREPARE or COMMIT | same (epoch, view, height), different block |
| a COMMIT and a VIEW_CHANGE | the view change leaves the COMMIT's view, but reports no lock from that view or later |
| two BALLOT | same (proposal, its hash, voter, term), different choice |
| two BATCH headers | same (swarm, term, seq), different bytes |

Nothing else counts as equivocation, including a repeated statement. For example, a queen may vote on two different
proposals that have the same ID, although at most one of those proposals can be on the chain. In that case only the
proposer is at fault.
"""

from __future__ import annotations

from consensus.bft.messages import ViewChangeHeader
from consensus.blocks import Core
from consensus.governance.proposals import BallotBody
from wire import cbor, cose, keys
from wire.errors import ProtocolViolation
from wire.ids import PublicKey
from wire.types import KIB, ContentType

MAX_STATEMENT = 16 * KIB

VOTES = (ContentType.PRE_PREPARE, ContentType.PREPARE, ContentType.COMMIT)


def convicted(first: bytes, second: bytes, federation: bytes, verify: keys.Verify) -> PublicKey:
    """Verify that two statements contradict each other, and return the key that signed both.

    Raises:
        RemoteError: a statement is malformed or forged, the signers differ, or the statements do not conflict.
    """
    one = cose.parse(first, MAX_STATEMENT)
    two = cose.parse(second, MAX_STATEMENT)
    for envelope in (one, two):
        cose.check(envelope, federation, verify)
    if one.kid != two.kid or not _contradict(one, two):
        raise ProtocolViolation("invalid evidence: the two statements do not conflict")
    return one.kid


def _contradict(one: cose.Envelope, two: cose.Envelope) -> bool:
    pair = (one.content_type, two.content_type)
    if pair[0] == pair[1] and pair[0] in VOTES:
        return _two_votes(cbor.decode_as(one.payload, Core), cbor.decode_as(two.payload, Core))
    if pair == (ContentType.COMMIT, ContentType.VIEW_CHANGE):
        return _denied(cbor.decode_as(one.payload, Core), cbor.decode_as(two.payload, ViewChangeHeader))
    if pair == (ContentType.BALLOT, ContentType.BALLOT):
        return _two_ballots(cbor.decode_as(one.payload, BallotBody), cbor.decode_as(two.payload, BallotBody))
    if pair == (ContentType.BATCH, ContentType.BATCH):
        return _two_batches(cbor.decode(one.payload), cbor.decode(two.payload))
    return False


def _two_votes(one: Core, two: Core) -> bool:
    slots = [(core.federation, core.epoch, core.view, core.height) for core in (one, two)]
    return slots[0] == slots[1] and one.block_hash != two.block_hash


def _denied(commit: Core, change: ViewChangeHeader) -> bool:
    """Whether a VIEW_CHANGE contradicts an earlier COMMIT by omitting the block that its signer locked on.

    Sending a COMMIT locks a replica on that block. The replica's later view changes at the same height must report a
    lock from the COMMIT's view or a later view.
    """
    later = change.epoch == commit.epoch and change.new_view > commit.view
    at_height = change.committed_height == commit.height - 1
    return later and at_height and change.prepared_view < commit.view


def _two_ballots(one: BallotBody, two: BallotBody) -> bool:
    places = [(ballot.proposal, ballot.proposal_hash, ballot.voter, ballot.term) for ballot in (one, two)]
    return places[0] == places[1] and one.choice != two.choice


def _two_batches(one: object, two: object) -> bool:
    """Whether two batch headers differ although they start with the same [federation, swarm, term, seq]."""
    return isinstance(one, list) and isinstance(two, list) and one[:4] == two[:4] and one != two
