"""Parses signed consensus statements from outgoing messages and durable records, for the checkers.

Parsed statements are cached by their bytes. Certificates are verified independently of the node: the signers are
checked against the ledger's voters of the epoch, and their weights are summed here.
"""

from __future__ import annotations

from functools import lru_cache
from typing import NamedTuple

from chaos.simulator.host import Running
from chaos.simulator.reference_chain import quorum
from chaos.simulator.world import World
from consensus.bft.messages import NewView, NewViewHeader, PrePrepare, ViewChange, ViewChangeHeader, Vote
from consensus.bft.safety import MAX_RECORD, VoteRecord
from consensus.blocks import Certificate, Core, open_certificate
from consensus.validators import ValidatorSet
from mesh.protocol.effects import Effect, Persist, RecordKind, Send
from wire import cbor, cose
from wire.errors import RemoteError
from wire.frame import code_of, unpack_message
from wire.ids import PublicKey, SwarmId
from wire.types import ContentType, MessageType

VOTES = (MessageType.PRE_PREPARE, MessageType.PREPARE, MessageType.COMMIT)
_KINDS = {kind.value: kind for kind in (*VOTES, MessageType.VIEW_CHANGE, MessageType.NEW_VIEW)}
STATEMENTS = frozenset(_KINDS)
_LIMIT = 4 * 1024 * 1024
_KEPT = 512  # the size of the cache of parsed statements


class Statement(NamedTuple):
    """A signed consensus message. Only votes have a `block` and a `height`; VIEW_CHANGE and NEW_VIEW do not."""

    kind: MessageType
    body: bytes
    epoch: int
    view: int
    height: int
    block: bytes
    voter: SwarmId | None  # the sender of a PREPARE or COMMIT
    key: PublicKey | None  # the signer of a VIEW_CHANGE or NEW_VIEW

    @property
    def slot(self) -> tuple[MessageType, int, int, int]:
        """The key (kind, epoch, view, height). An honest queen signs at most one statement for each such key."""
        return self.kind, self.epoch, self.view, self.height

    def is_of(self, process: Running) -> bool:
        """Return True if the statement was signed by the queen that runs in `process`.

        Always returns True for a statement that does not identify its signer, such as a PRE_PREPARE.
        """
        me = process.node.context.me
        return self.voter in (None, me.swarm) and self.key in (None, me.queen_key.public)


def sent_statement(effect: Effect) -> Statement | None:
    """Return the statement that an effect sends, or None if it sends none."""
    if not isinstance(effect, Send):
        return None
    kind = _KINDS.get(code_of(effect.message))
    return None if kind is None else read(kind, unpack_message(effect.message)[1])


def persisted_statement(record: Persist) -> tuple[VoteRecord, Statement] | None:
    """Decode a persisted vote, and return its record and statement. Return None for other kinds of record."""
    if record.kind is not RecordKind.VOTE:
        return None
    found = cbor.decode_as(record.body, VoteRecord, MAX_RECORD)
    return found, read(MessageType(found.message), found.body)


@lru_cache(maxsize=_KEPT)
def read(kind: MessageType, body: bytes) -> Statement:
    """Parse the body of a consensus message into a `Statement`."""
    match kind:
        case MessageType.PRE_PREPARE:
            return _vote(kind, body, cbor.decode_as(body, PrePrepare, _LIMIT).core, None)
        case MessageType.PREPARE | MessageType.COMMIT:
            vote = cbor.decode_as(body, Vote)
            return _vote(kind, body, vote.core, SwarmId(vote.voter))
        case MessageType.VIEW_CHANGE:
            envelope = cose.parse(cbor.decode_as(body, ViewChange, _LIMIT).header)
            change = cbor.decode_as(envelope.payload, ViewChangeHeader)
            return Statement(kind, body, change.epoch, change.new_view, 0, b"", None, envelope.kid)
        case _:
            envelope = cose.parse(cbor.decode_as(body, NewView, _LIMIT).header)
            begun = cbor.decode_as(envelope.payload, NewViewHeader)
            return Statement(kind, body, begun.epoch, begun.view, 0, b"", None, envelope.kid)


def _vote(kind: MessageType, body: bytes, core: bytes, voter: SwarmId | None) -> Statement:
    voted = cbor.decode_as(core, Core)
    return Statement(kind, body, voted.epoch, voted.view, voted.height, voted.block_hash, voter, None)


def voters_of(world: World, process: Running, epoch: int) -> ValidatorSet | None:
    """Return the voters of `epoch`, according to the reference chain.

    `process` must already have reached that epoch.
    """
    if not process.host.byzantine:
        world.ledger.follow(process.node.context.chain)
    return world.ledger.epoch(epoch)


def certificate_error(world: World, raw: bytes, content: ContentType, voters: ValidatorSet) -> str:
    """Return why the certificate is not from a quorum of `voters`, or "" if it is valid."""
    try:
        keys = [voter.key for voter in voters.validators]
        core, signers = open_certificate(raw, keys, world.colony.federation, world.verify, content)
    except RemoteError as error:
        return error.detail
    weight = sum(voters.validators[place].weight for place in signers)
    if core.epoch != voters.epoch:
        return f"expected epoch {voters.epoch}, got {core.epoch}"
    if weight < quorum(voters):
        return (
            f"the certificate's signers have {weight} of {voters.total} voting weight, but a quorum requires"
            f" {quorum(voters)}"
        )
    return ""


def core_in(raw: bytes) -> Core:
    """Decode the `Core` of a certificate, which is the data that the voters signed. Signatures are not verified."""
    return cbor.decode_as(cbor.decode_as(raw, Certificate, _LIMIT).core, Core)


def promised(world: World) -> bool:
    """Return True if consensus is guaranteed to be safe in this run.

    The guarantee no longer holds if too many voters are faulty. A voter is faulty if it is Byzantine, or if its disk
    was lost or rolled back.
    """
    liars = [host.home.swarm for host in world.hosts.values() if not host.honest]
    return world.ledger.promised(liars)
