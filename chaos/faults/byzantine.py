"""Byzantine faults of a queen: false consensus and governance messages, signed with its own key.

    liar = ByzantineQueen(swarm, key, federation, chain, wall_ms)
    liar.lies[ByzantineFault.TWO_BLOCKS] = 0.5        # applies to half of the affected messages
    list(liar.tamper(message, chance))                # the messages actually sent: none, one or several

The queen's node runs the real, honest code. Its outgoing messages are altered separately for each recipient, so two
recipients may get different messages. `LIES` maps each fault to the message types that it affects and the function
that alters them. If several faults are active, each is applied to the output of the previous one.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from chaos.scenarios.actions import ByzantineFault
from consensus.accusations import Accusation, seal_accusation
from consensus.bft.messages import (
    CONTENT,
    NewView,
    NewViewHeader,
    Phase,
    PrePrepare,
    ViewChange,
    ViewChangeHeader,
    Vote,
    hash_of_changes,
)
from consensus.blocks import BallotTx, Block, Core, ProposalTx, block_hash, decode_tx, encode_tx, sign_core
from consensus.chain import Chain
from consensus.governance.actions import ACTIONS, check_details, encode_details
from consensus.governance.proposals import (
    BallotBody,
    Choice,
    ProposalBody,
    peek_ballot,
    peek_proposal,
    seal_ballot,
    seal_proposal,
)
from consensus.governance.state import MAX_OPEN_OF_ONE
from mesh.protocol.messages import Hello, Ping
from wire import cbor, cose
from wire.frame import code_of, pack_message, unpack_message
from wire.ids import ZERO_DIGEST, FederationId, SwarmId, sha256
from wire.keys import SigningKey
from wire.rng import Rng
from wire.types import ContentType, MessageType

BOAST = 1_000  # the weight that a forged ballot claims
_KEPT = 8  # the most NEW_VIEWs, and delayed messages, that are kept
_FAR = 4  # the largest error in forged views and heights
_LIMIT = 4 * 1024 * 1024
_SHOWS: dict[MessageType, type[Hello | Ping]] = {
    MessageType.HELLO: Hello,
    MessageType.PING: Ping,
    MessageType.PONG: Ping,
}
_PHASES = {MessageType.PREPARE: Phase.PREPARE, MessageType.COMMIT: Phase.COMMIT}


@dataclass(eq=False)
class ByzantineQueen:
    """A Byzantine queen: its key, its node's state, and its active faults with their rates."""

    swarm: SwarmId
    key: SigningKey
    federation: FederationId
    chain: Callable[[], Chain | None] = lambda: None  # its node's chain; None while the node is down
    wall_ms: Callable[[], int] = lambda: 0
    lies: dict[ByzantineFault, float] = field(default_factory=dict)
    begun: deque[bytes] = field(default_factory=lambda: deque(maxlen=_KEPT))  # the bodies of NEW_VIEWs that it sent

    late: deque[bytes] = field(default_factory=lambda: deque(maxlen=_KEPT))  # messages that it delays

    def tamper(self, message: bytes, chance: Callable[[str], Rng]) -> Iterator[bytes]:
        """Apply the active faults to `message`, and yield the messages that one recipient actually receives.

        `chance` returns the random generator for a fault.
        """
        said = [message]
        for lie, rate in self.lies.items():
            said = [word for one in said for word in self._altered(lie, rate, one, chance(lie))]
        if code_of(message) == MessageType.NEW_VIEW:
            self.begun.append(unpack_message(message)[1])
        yield from said

    def _altered(self, lie: ByzantineFault, rate: float, message: bytes, rng: Rng) -> Iterator[bytes]:
        about, tell = LIES[lie]
        code = code_of(message)
        if code in about and rng.random() < rate:
            yield from tell(self, MessageType(code), message, rng)
        else:
            yield message

    # signing

    def proposal(self, core: Core, block: bytes) -> bytes:
        """Return a signed PRE_PREPARE."""
        signature = sign_core(core, self.key, CONTENT[Phase.PRE_PREPARE])
        return _packed(MessageType.PRE_PREPARE, PrePrepare(cbor.encode_struct(core), signature, block))

    def change(self, header: ViewChangeHeader, certificate: bytes | None, block: bytes | None) -> bytes:
        """Return a signed VIEW_CHANGE."""
        sealed = cose.seal(ContentType.VIEW_CHANGE, cbor.encode_struct(header), self.key, self.federation)
        return _packed(MessageType.VIEW_CHANGE, ViewChange(sealed, certificate, block))

    def beginning(self, view: NewView, header: NewViewHeader) -> bytes:
        """Return a NEW_VIEW message for `view`, signed by this queen.

        The hash in `header` is first updated to match the VIEW_CHANGE messages that `view` contains.
        """
        header = replace(header, changes_hash=hash_of_changes(view.changes))
        sealed = cose.seal(ContentType.NEW_VIEW, cbor.encode_struct(header), self.key, self.federation)
        return _packed(MessageType.NEW_VIEW, replace(view, header=sealed))


# blocks and votes


def another_block(liar: ByzantineQueen, message: bytes) -> bytes:
    """Return a PRE_PREPARE for a different block in the same slot."""
    said = cbor.decode_as(unpack_message(message)[1], PrePrepare, _LIMIT)
    block = cbor.decode_as(said.block, Block, _LIMIT)
    other = cbor.encode_struct(replace(block, time_ms=block.time_ms + 1))
    return liar.proposal(replace(cbor.decode_as(said.core, Core), block_hash=block_hash(other)), other)


def _two_blocks(liar: ByzantineQueen, kind: MessageType, message: bytes, rng: Rng) -> Iterator[bytes]:
    other = another_block(liar, message)
    yield from rng.choice(((message, other), (other, message), (other,), (message,)))


def _two_votes(liar: ByzantineQueen, kind: MessageType, message: bytes, rng: Rng) -> Iterator[bytes]:
    said = cbor.decode_as(unpack_message(message)[1], Vote)
    core = cbor.decode_as(said.core, Core)
    other = replace(core, block_hash=sha256(core.block_hash))
    vote = Vote(cbor.encode_struct(other), liar.swarm, sign_core(other, liar.key, CONTENT[_PHASES[kind]]))
    forged = _packed(kind, vote)
    yield from rng.choice(((message, forged), (forged, message), (forged,)))


def changed_ballot(message: bytes, key: SigningKey, change: Callable[[BallotBody], BallotBody]) -> bytes | None:
    """Apply the function `change` to the ballot in `message`, and return a new message with the ballot re-signed.

    Return None if `message` contains a transaction other than a ballot.
    """
    tx = decode_tx(unpack_message(message)[1])
    if not isinstance(tx, BallotTx):
        return None
    return pack_message(MessageType.TX_SUBMIT, encode_tx(BallotTx(seal_ballot(change(peek_ballot(tx.ballot)), key))))


def opposite(body: BallotBody) -> BallotBody:
    """Invert a ballot: an approval becomes a rejection, and any other choice becomes an approval."""
    return replace(body, choice=Choice.REJECT if body.choice is Choice.APPROVE else Choice.APPROVE)


def heavy(body: BallotBody) -> BallotBody:
    """Return the ballot with a forged weight that is larger than any real voter's."""
    return replace(body, weight=BOAST)


def _two_ballots(liar: ByzantineQueen, kind: MessageType, message: bytes, rng: Rng) -> Iterator[bytes]:
    other = changed_ballot(message, liar.key, opposite)
    yield from (message,) if other is None else rng.choice(((message, other), (other, message), (other,)))


def _heavy_ballots(liar: ByzantineQueen, kind: MessageType, message: bytes, rng: Rng) -> Iterator[bytes]:
    yield changed_ballot(message, liar.key, heavy) or message


def _nothing(liar: ByzantineQueen, kind: MessageType, message: bytes, rng: Rng) -> Iterator[bytes]:
    yield from ()


def _no_bodies(liar: ByzantineQueen, kind: MessageType, message: bytes, rng: Rng) -> Iterator[bytes]:
    """Drop a PRE_PREPARE. Strip the block and the prepare certificate from a VIEW_CHANGE or NEW_VIEW."""
    raw = unpack_message(message)[1]
    match kind:
        case MessageType.VIEW_CHANGE:
            yield _packed(kind, replace(cbor.decode_as(raw, ViewChange, _LIMIT), certificate=None, block=None))
        case MessageType.NEW_VIEW:
            yield _packed(kind, replace(cbor.decode_as(raw, NewView, _LIMIT), certificate=None, block=None))
        case _:
            pass


# view changes


def _open_change(message: bytes) -> tuple[ViewChange, ViewChangeHeader]:
    change = cbor.decode_as(unpack_message(message)[1], ViewChange, _LIMIT)
    return change, cbor.decode_as(cose.parse(change.header).payload, ViewChangeHeader)


def _block_at(liar: ByzantineQueen, height: int | None = None) -> tuple[bytes, bytes] | None:
    """Return the block at `height` and its certificate, or None if the node does not have that block.

    If `height` is None, the latest block is used.
    """
    chain = liar.chain()
    if chain is None:
        return None
    at = chain.height if height is None else height
    return next(iter(chain.blocks(at, max_bytes=1)), None) if at else None


def _false_lock(liar: ByzantineQueen, kind: MessageType, message: bytes, rng: Rng) -> Iterator[bytes]:
    """Byzantine fault: send a VIEW_CHANGE that falsely claims that a block was prepared.

    The message includes either an unrelated certificate or no certificate.
    """
    change, header = _open_change(message)
    block, certificate = _block_at(liar) or (None, None)
    digest = sha256(header.committed_hash) if block is None or rng.random() < 0.5 else block_hash(block)
    false = replace(header, prepared_view=rng.randbelow(header.new_view + _FAR), prepared_hash=digest)
    proof = rng.choice(((change.certificate, change.block), (certificate, block), (None, None)))
    yield liar.change(false, *proof)


def _denied_lock(liar: ByzantineQueen, kind: MessageType, message: bytes, rng: Rng) -> Iterator[bytes]:
    """Send a VIEW_CHANGE that falsely claims to have no prepared block."""
    yield liar.change(_without_lock(_open_change(message)[1]), None, None)


def _false_base(liar: ByzantineQueen, kind: MessageType, message: bytes, rng: Rng) -> Iterator[bytes]:
    """Byzantine fault: send a VIEW_CHANGE that reports a committed height that is too low or too high."""
    change, header = _open_change(message)
    off = rng.randbelow(2 * _FAR) - _FAR
    height = max(0, header.committed_height + off + (off >= 0))
    known = _block_at(liar, height)
    digest = sha256(header.committed_hash) if known is None else block_hash(known[0])
    yield liar.change(
        replace(header, committed_height=height, committed_hash=digest), change.certificate, change.block
    )


def _old_view(liar: ByzantineQueen, kind: MessageType, message: bytes, rng: Rng) -> Iterator[bytes]:
    """Replay an old NEW_VIEW, either unchanged or with a later view number."""
    yield message
    if liar.begun:
        old = cbor.decode_as(rng.choice(list(liar.begun)), NewView, _LIMIT)
        header = cbor.decode_as(cose.parse(old.header).payload, NewViewHeader)
        later = replace(header, view=header.view + 1 + rng.randbelow(_FAR))
        yield _packed(MessageType.NEW_VIEW, old) if rng.random() < 0.5 else liar.beginning(old, later)


def _unbound_view(liar: ByzantineQueen, kind: MessageType, message: bytes, rng: Rng) -> Iterator[bytes]:
    """Byzantine fault: as the leader of a new view, ignore the block that was prepared in an earlier view.

    The leader proposes a different block instead.
    """
    raw = unpack_message(message)[1]
    if kind is MessageType.PRE_PREPARE:
        core = cbor.decode_as(cbor.decode_as(raw, PrePrepare, _LIMIT).core, Core)
        yield another_block(liar, message) if core.view else message
        return
    view = cbor.decode_as(raw, NewView, _LIMIT)
    envelope = cose.parse(view.header)
    if envelope.kid != liar.key.public:  # another leader's NEW_VIEW, only relayed
        yield message
        return
    changes = tuple(map(partial(_unlocked, liar), view.changes))
    header = cbor.decode_as(envelope.payload, NewViewHeader)
    yield liar.beginning(replace(view, changes=changes, certificate=None, block=None), header)


def _unlocked(liar: ByzantineQueen, raw: bytes) -> bytes:
    """If this queen signed the VIEW_CHANGE message `raw`, return it re-signed without its prepared block.

    A message that another queen signed is returned unchanged.
    """
    envelope = cose.parse(raw)
    if envelope.kid != liar.key.public:
        return raw
    free = _without_lock(cbor.decode_as(envelope.payload, ViewChangeHeader))
    return cose.seal(ContentType.VIEW_CHANGE, cbor.encode_struct(free), liar.key, liar.federation)


def _without_lock(header: ViewChangeHeader) -> ViewChangeHeader:
    return replace(header, prepared_view=-1, prepared_hash=ZERO_DIGEST)


# accusations


def _accuses(liar: ByzantineQueen, kind: MessageType, message: bytes, rng: Rng) -> Iterator[bytes]:
    """Byzantine fault: accuse another voter, chosen at random, of having failed."""
    yield message
    chain = liar.chain()
    voters = () if chain is None else chain.validators().validators
    others = [voter for voter in voters if voter.swarm != liar.swarm]
    if chain is None or not others:
        return
    accused = rng.choice(others)
    body = Accusation(
        federation=liar.federation,
        epoch=chain.epoch,
        accuser=liar.swarm,
        accused=accused.swarm,
        term=accused.term,
        incarnation=rng.randbelow(_FAR),
        seq=rng.choice((0, 1, 1_000_000)),
        head=rng.bytes(32),
        made_ms=liar.wall_ms(),
    )
    yield pack_message(MessageType.ACCUSE, seal_accusation(body, liar.key))


# abuses that the protocol cannot rule out


def _long_chain(liar: ByzantineQueen, kind: MessageType, message: bytes, rng: Rng) -> Iterator[bytes]:
    """Overstate the height of the node's chain, by a few blocks or by a huge number."""
    said = cbor.decode_as(unpack_message(message)[1], _SHOWS[kind])
    yield _packed(kind, replace(said, height=said.height + rng.choice((1, _FAR, 1 << 40))))


def _long_log(liar: ByzantineQueen, kind: MessageType, message: bytes, rng: Rng) -> Iterator[bytes]:
    """Byzantine fault: claim to have batches of the recipient's log that the recipient has not written yet."""
    said = cbor.decode_as(unpack_message(message)[1], Hello)
    held = said.yours
    yield message if held is None else _packed(kind, replace(said, yours=replace(held, seq=held.seq + 100)))


def _large_blocks(liar: ByzantineQueen, kind: MessageType, message: bytes, rng: Rng) -> Iterator[bytes]:
    """Propose a block with the maximum number of proposals, each of the maximum size."""
    said = cbor.decode_as(unpack_message(message)[1], PrePrepare, _LIMIT)
    block = cbor.decode_as(said.block, Block, _LIMIT)
    details = {"allowed_types": [f"{number:02}" + "\U0001f41d" * 62 for number in range(64)]}
    subject = ACTIONS["set_policy"].subject
    body = ProposalBody(
        federation=liar.federation,
        proposal=bytes(16),
        proposer=liar.swarm,
        term=1,
        subject=subject,
        action="set_policy",
        details=encode_details(check_details(subject, "set_policy", details)),
        created_ms=block.time_ms,
        deadline_ms=block.time_ms + 5_000,
    )
    ids = [sha256(block.parent_hash, bytes([number]))[:16] for number in range(MAX_OPEN_OF_ONE)]
    txs = tuple(encode_tx(ProposalTx(seal_proposal(replace(body, proposal=id_), liar.key))) for id_ in ids)
    other = cbor.encode_struct(replace(block, txs=txs))
    yield liar.proposal(replace(cbor.decode_as(said.core, Core), block_hash=block_hash(other)), other)


def _just_in_time(liar: ByzantineQueen, kind: MessageType, message: bytes, rng: Rng) -> Iterator[bytes]:
    """Byzantine fault: slow down consensus by holding back messages until the node sends its next ping."""
    if kind is MessageType.PING:
        yield from liar.late
        yield message
    else:
        liar.late.append(message)


def _two_proposals(liar: ByzantineQueen, kind: MessageType, message: bytes, rng: Rng) -> Iterator[bytes]:
    """Byzantine fault: submit a second, different proposal that reuses a proposal's ID."""
    tx = decode_tx(unpack_message(message)[1])
    said = peek_proposal(tx.proposal) if isinstance(tx, ProposalTx) else None
    if said is None or said.proposer != liar.swarm:
        yield message
        return
    other = seal_proposal(replace(said, created_ms=said.created_ms + 1), liar.key)
    yield pack_message(MessageType.TX_SUBMIT, encode_tx(ProposalTx(other)))


def _packed(kind: MessageType, body: Struct) -> bytes:
    return pack_message(kind, cbor.encode_struct(body))


_Alter = Callable[[ByzantineQueen, MessageType, bytes, Rng], Iterator[bytes]]
_PROPOSALS = (MessageType.PRE_PREPARE,)
_BALLOTS = (MessageType.TX_SUBMIT,)
_CHANGES = (MessageType.VIEW_CHANGE,)
_PROMISED = (  # the replies that deliver data that the node announced
    MessageType.SYNC_BATCHES,
    MessageType.SYNC_SNAPSHOT,
    MessageType.SYNC_ENTRIES,
    MessageType.SYNC_TREE,
    MessageType.SYNC_HEADER,
    MessageType.CHAIN_BLOCKS,
)
_DECISIONS = (MessageType.COMMIT, MessageType.CERTIFICATE, MessageType.CHAIN_BLOCKS)

# For each fault: the message types that it affects, and the function that alters them.
LIES: dict[ByzantineFault, tuple[tuple[MessageType, ...], _Alter]] = {
    ByzantineFault.TWO_BLOCKS: (_PROPOSALS, _two_blocks),
    ByzantineFault.TWO_VOTES: (tuple(_PHASES), _two_votes),
    ByzantineFault.TWO_BALLOTS: (_BALLOTS, _two_ballots),
    ByzantineFault.HEAVY_BALLOTS: (_BALLOTS, _heavy_ballots),
    ByzantineFault.NO_CERTIFICATES: (_DECISIONS, _nothing),
    ByzantineFault.NO_BODIES: ((*_PROPOSALS, *_CHANGES, MessageType.NEW_VIEW), _no_bodies),
    ByzantineFault.FALSE_LOCK: (_CHANGES, _false_lock),
    ByzantineFault.DENIED_LOCK: (_CHANGES, _denied_lock),
    ByzantineFault.FALSE_BASE: (_CHANGES, _false_base),
    ByzantineFault.OLD_VIEW: ((*_PROPOSALS, *_CHANGES, MessageType.NEW_VIEW), _old_view),
    ByzantineFault.UNBOUND_VIEW: ((*_PROPOSALS, MessageType.NEW_VIEW), _unbound_view),
    ByzantineFault.ACCUSES: ((MessageType.PING,), _accuses),
    ByzantineFault.LONG_CHAIN: (tuple(_SHOWS), _long_chain),
    ByzantineFault.LONG_LOG: ((MessageType.HELLO,), _long_log),
    ByzantineFault.LARGE_BLOCKS: (_PROPOSALS, _large_blocks),
    ByzantineFault.JUST_IN_TIME: ((*_PROPOSALS, *_PHASES, MessageType.PING), _just_in_time),
    ByzantineFault.EMPTY_PROMISES: (_PROMISED, _nothing),
    ByzantineFault.TWO_PROPOSALS: (_BALLOTS, _two_proposals),
}
