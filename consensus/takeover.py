"""Determines who must sign a block, both normally and when a lost queen makes a quorum impossible.

A federation can recover in three cases: it lost its creator before the governance transfer, it lost one of its two
voters, or it lost its only voter.

| the block | is certified by |
|---|---|
| after the governance transfer | a quorum of the queens |
| after it, with RESTORE of one of two voters | the other voter, since a quorum would need the lost queen |
| after it, with RESTORE of the only voter | that member's root key |
| before the governance transfer | the creator's current queen |
| before it, with the creator's TERM_BUMP | the new term's queen, so that a lost queen key can be replaced |
| before it, with TAKEOVER | the root keys of more than two thirds of the members, counting the creator |

    block = draft_takeover(chain, {swarm: support})  TAKEOVER alone; the same bytes wherever it is made
    core = chain.core(block_hash(block), view=0)
    certificate = roots(chain).certify(core, {swarm: sign_core(core, root_key, ContentType.TAKEOVER)})
    chain.append(block, certificate)

The signatures cover the block's hash. The block contains its height, its parent and a sorted list of the members that
are ready to govern. Its timestamp is the earliest valid one. So two takeovers at one height are either identical, or
they conflict and more than a third of the members signed both. The signatures are stored in the certificate, so the
block does not depend on which signatures were collected.

Signatures by root keys are not recorded in a vote journal, so each key's holder must avoid signing conflicting
blocks. In a takeover, each member has one vote, because weights apply only to queens. Nothing can prove that the
creator is lost, so the creator always counts in the total. For example, with three members, all three root keys must
sign, including the creator's.

With two voters, a RESTORE has the consent of both: the restored member's root key signs inside the transaction, and
the other voter certifies the block. The other voter took part in every decision, so a decision can be undone only if
the lost queen was the only node that knew of it.

With a single voter, a RESTORE undoes any blocks that only the lost queen had. If that queen sent such blocks to
non-voting members, the chain forks. A node therefore never restores automatically: the operator must confirm that no
such blocks exist.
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
    """Return the validators that must certify `block`, and the content type of their signatures.

    `block` must be the next block of `chain`. Raises RemoteError if it is invalid.
    """
    if chain.governed:
        return _of_queens(chain, block, verify)
    txs = [decode_tx(tx) for tx in block.txs]
    if any(isinstance(tx, TakeoverTx) for tx in txs):
        if len(txs) > 1:
            raise ProtocolViolation("TAKEOVER must be the only transaction in its block", Offence.CHAIN)
        return roots(chain), ContentType.TAKEOVER
    creator = chain.creator
    for tx in txs:
        queen = new_queen_of(tx, creator.swarm, chain.genesis.federation_id, verify)
        if queen is not None:
            return alone(creator, queen, chain.epoch), ContentType.COMMIT
    return chain.validators(), ContentType.COMMIT


def _of_queens(chain: Reader, block: Block, verify: keys.Verify) -> tuple[ValidatorSet, ContentType]:
    """Return the validators and signature type for `block` in a federation that the queens govern.

    The validators are normally the queens, but a block with a RESTORE transaction is certified by a single key.
    """
    restored = [tx for raw in block.txs if isinstance(tx := decode_tx(raw), RestoreTx)]
    if not restored:
        return chain.validators(), ContentType.COMMIT
    if len(block.txs) > 1:
        raise ProtocolViolation("RESTORE must be the only transaction in its block", Offence.CHAIN)
    one = restorer(chain.validators(), restored[0], chain.genesis.federation_id, verify)
    return ValidatorSet(chain.epoch, (one,), QuorumRule(QuorumSetting.AUTO, 1)), ContentType.TAKEOVER


def roots(chain: Reader) -> ValidatorSet:
    """Return a validator set of the voting members' root keys, each with weight 1.

    A quorum is more than two thirds.
    """
    members = [member for member in chain.members() if member.certified_weight]
    return ValidatorSet(
        epoch=chain.epoch,
        validators=tuple(Validator(swarm=m.swarm, term=m.term, key=m.root_key, weight=1) for m in members),
        rule=QuorumRule(QuorumSetting.BYZANTINE, len(members)),
    )


def is_signed(core: Core, root: PublicKey, signature: bytes, verify: keys.Verify) -> bool:
    """Whether `signature` is a valid TAKEOVER signature on `core` by the root key `root`."""
    with suppress(BadSignature):
        raw = cbor.encode_struct(core)
        cose.check_signature(ContentType.TAKEOVER, raw, root, signature, core.federation, verify)
        return True
    return False
