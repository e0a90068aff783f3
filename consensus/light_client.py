"""A light client, which lets a relay track a federation's membership without storing blocks.

    client = LightClient.from_genesis(raw)
    for record in chain.epoch_ends(client.epoch, max_bytes):
        client = client.after(record)

Only the last block of an epoch changes the membership. The client checks these blocks one by one, as state sync does
(`consensus.chain`). Each block must be certified by the validators that the client already knows, and must contain
the hash of the accompanying snapshot. The client therefore never returns to an earlier epoch, and advances only with
a quorum's signatures.
"""

from __future__ import annotations

from msgspec import Struct

from consensus import snapshot, takeover
from consensus.blocks import MAX_BLOCK, Block, block_hash
from consensus.fields import Natural
from consensus.genesis import parse_genesis
from consensus.history import HistoryRecord
from consensus.reader import Reader
from consensus.state import Context, State
from wire import cbor, keys
from wire.errors import Offence, ProtocolViolation


class _Saved(Struct, frozen=True, array_like=True):
    genesis: bytes
    epoch: Natural
    state: bytes


class LightClient(Reader):
    """The state of a federation at the start of an epoch. It is immutable."""

    @classmethod
    def from_genesis(cls, raw: bytes, verify: keys.Verify = keys.verify) -> LightClient:
        """Return a client in epoch 0. Raises RemoteError if the genesis is malformed or forged."""
        genesis = parse_genesis(raw, verify)
        return cls(genesis, State.founded(genesis))

    @classmethod
    def restored(cls, raw: bytes) -> LightClient:
        """Load a client from the output of `saved`. Raises RemoteError if the data is corrupt."""
        saved = cbor.decode_as(raw, _Saved, snapshot.OWN)
        genesis = parse_genesis(saved.genesis)
        return cls(genesis, snapshot.decode(saved.state, genesis, saved.epoch, snapshot.OWN)[0])

    def saved(self) -> bytes:
        """Serialize the client for local storage."""
        return cbor.encode_struct(_Saved(self.genesis.raw, self.epoch, snapshot.encode(self.state, whole=False)))

    def after(self, record: HistoryRecord, verify: keys.Verify = keys.verify) -> LightClient:
        """Apply the block that ends the current epoch, and return the updated client.

        A block from an earlier epoch is ignored.

        Raises:
            RemoteError: the block is not certified, breaks a rule, or does not end this epoch.
        """
        block = cbor.decode_as(record.block, Block, MAX_BLOCK)
        if block.epoch < self.epoch:
            return self
        certifiers, content = takeover.certifiers(self, block, verify)
        core = certifiers.open(record.certificate, content, self.genesis.federation_id, verify)
        if (core.height, core.epoch, core.block_hash) != (block.height, block.epoch, block_hash(record.block)):
            raise ProtocolViolation("certificate is for a different block", Offence.CHAIN)
        before, _ = snapshot.decode(record.state or b"", self.genesis, self.epoch)
        if (block.epoch, block.prev_state_hash) != (self.epoch, before.hash):
            raise ProtocolViolation("snapshot does not match the certified state hash", Offence.CHAIN)
        hashes = {block.height - 1: block.parent_hash}
        state = before.after(block, Context(genesis=self.genesis, block_hash_at=hashes.get, verify=verify))
        if state.epoch == self.epoch:
            raise ProtocolViolation("block does not end an epoch", Offence.CHAIN)
        return LightClient(self.genesis, state)
