"""Who certifies a block, and how a federation goes on that has lost its creator before it handed over, one of two
voters, or its only one.

| the block | is certified by |
|---|---|
| once the queens govern | a quorum of them |
| then, with RESTORE | the other one of two that vote: a quorum takes both, and the restored one has no queen |
| the same, where nobody else votes | the root key of the restored one |
| before: any | the creator's current queen |
| with the creator's TERM_BUMP | the queen of that term: who lost its queen key could never go on otherwise |
| with TAKEOVER | the root keys of more than two thirds of the members, the creator counted |

    block = draft_takeover(chain, {swarm: support})  TAKEOVER alone; the same bytes wherever it is made
    core = chain.core(block_hash(block), view=0)
    certificate = roots(chain).certify(core, {swarm: sign_core(core, root_key, ContentType.TAKEOVER)})
    chain.append(block, certificate)

What is signed names the block by its hash, and the block its height, its parent, and who is ready to govern. Its time
is the least that may be, and the supporters have an order: so two takeovers of one height are the same bytes, or they
contradict each other, and more than a third of the members have signed both. The signatures stand beside the block,
in its certificate: whichever of them are at hand, it is the same block.

A root key has no memory: what it may sign is for its holder to know. One voice a member, whatever it
weighs: a weight is for queens that vote. That the creator is lost nothing can show, so its voice is never dropped
from the total: of three members all must sign, and the root key of the creator is one of them.

A restored member agrees to RESTORE by its root key, in the transaction, so both have agreed. The other one has a part
in every decision of theirs: none is undone, but for one that the lost queen alone knew of. Where nobody else votes,
blocks that only the lost queen had are undone, and those that she gave to members without a vote make a fork. So the
operator has to say that there are none, and no node does this by itself.
"""

from __future__ import annotations

from contextlib import suppress

from consensus.blocks import Block, Core, RestoreTx, TakeoverTx, decode_tx
from consensus.quorum import QuorumRule, QuorumSetting
from consensus.reader import Reader, alone
from consensus.transactions import new_queen_of, restorer
from consensus.validators import Validator, ValidatorSet
from wire import cbor, cose, keys
from wire.errors import BadSignature, Offence, ProtocolViolation
from wire.ids import PublicKey
from wire.types import ContentType


def certifiers(chain: Reader, block: Block, verify: keys.Verify) -> tuple[ValidatorSet, ContentType]:
    """Whose signatures decide `block`, the next one, and on what type of content. Raises RemoteError."""
    if chain.governed:
        return _of_queens(chain, block, verify)
    txs = [decode_tx(tx) for tx in block.txs]
    if any(isinstance(tx, TakeoverTx) for tx in txs):
        if len(txs) > 1:
            raise ProtocolViolation("a takeover that is not alone in its block", Offence.CHAIN)
        return roots(chain), ContentType.TAKEOVER
    creator = chain.creator
    for tx in txs:
        queen = new_queen_of(tx, creator.swarm, chain.genesis.federation_id, verify)
        if queen is not None:
            return alone(creator, queen, chain.epoch), ContentType.COMMIT
    return chain.validators(), ContentType.COMMIT


def _of_queens(chain: Reader, block: Block, verify: keys.Verify) -> tuple[ValidatorSet, ContentType]:
    """A quorum of them; one key alone restores one of two, or the only one."""
    restored = [tx for raw in block.txs if isinstance(tx := decode_tx(raw), RestoreTx)]
    if not restored:
        return chain.validators(), ContentType.COMMIT
    if len(block.txs) > 1:
        raise ProtocolViolation("a member that is restored beside other transactions", Offence.CHAIN)
    one = restorer(chain.validators(), restored[0], chain.genesis.federation_id, verify)
    return ValidatorSet(chain.epoch, (one,), QuorumRule(QuorumSetting.AUTO, 1)), ContentType.TAKEOVER


def roots(chain: Reader) -> ValidatorSet:
    """The members by their root keys, one voice each, of which more than two thirds decide at any size. Who takes
    part without a vote has no voice here either."""
    members = [member for member in chain.members() if member.certified_weight]
    return ValidatorSet(
        epoch=chain.epoch,
        validators=tuple(Validator(swarm=m.swarm, term=m.term, key=m.root_key, weight=1) for m in members),
        rule=QuorumRule(QuorumSetting.BYZANTINE, len(members)),
    )


def is_signed(core: Core, root: PublicKey, signature: bytes, verify: keys.Verify) -> bool:
    """`root` signed that the block of `core` takes over."""
    with suppress(BadSignature):
        raw = cbor.encode_struct(core)
        cose.check_signature(ContentType.TAKEOVER, raw, root, signature, core.federation, verify)
        return True
    return False
