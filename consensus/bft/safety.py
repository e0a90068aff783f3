"""The only code that signs consensus messages. Its rules keep a replica from equivocating.

| message | is signed only if |
|---|---|
| PRE_PREPARE, PREPARE | its view was not left, its height is undecided, and no other block was signed in its slot |
| COMMIT | the same holds, and a quorum prepared the block there; that certificate is kept as the lock |
| VIEW_CHANGE | its view is higher than any before; all lower views are left permanently |
| NEW_VIEW | no other NEW_VIEW was signed for that view |

A slot is (phase, view, height) within an epoch. Each message comes with its journal record (`Signed`), which must be
on disk before the message is sent. A second request for the same slot returns the same bytes and no record. After a
restart, `restore` reads the records back, so a process that was killed cannot sign a conflicting message.

`SafetyRules` does not trust its caller. A request that violates these rules indicates a local bug, and stops the
node.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from msgspec import Struct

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
    open_core,
)
from consensus.blocks import Core, block_hash, sign_core
from wire import cbor, cose, keys
from wire.errors import DecodeError, RemoteError
from wire.ids import ZERO_DIGEST, Digest, PublicKey, SwarmId
from wire.types import ContentType, MessageType

MAX_RECORD = 3 * 1024 * 1024
_MESSAGES = {
    Phase.PRE_PREPARE: MessageType.PRE_PREPARE,
    Phase.PREPARE: MessageType.PREPARE,
    Phase.COMMIT: MessageType.COMMIT,
}


class VoteRecord(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A vote journal record: a message as it was sent, plus the block and certificate that justify it."""

    message: int
    body: bytes
    block: bytes | None = None
    certificate: bytes | None = None


@dataclass(frozen=True, slots=True)
class Signed:
    """A signed message and its journal record.

    `record` must be persisted before the message is sent. If the record has already been persisted, `record` is None.
    """

    message: MessageType
    body: bytes
    record: bytes | None


@dataclass(frozen=True, slots=True)
class Lock:
    """A block that a quorum prepared at the height being decided, with the certificate that proves it.

    A replica attaches its lock to each VIEW_CHANGE, so that the next leader can propose the block again.
    """

    view: int
    digest: Digest
    certificate: bytes
    block: bytes


class SafetyRules:
    """Signs and records one replica's consensus messages, and ensures that the signed messages never conflict."""

    def __init__(self, key: keys.SigningKey, federation: bytes, me: SwarmId) -> None:
        self._key = key
        self._federation = federation
        self._me = me
        self.epoch = 0
        self.view = 0
        self.lock: Lock | None = None
        self._votes: dict[tuple[Phase, int, int], tuple[Digest, Signed]] = {}  # by (phase, view, height)
        self._changes: dict[int, Signed] = {}  # by new view
        self._new_views: dict[int, Signed] = {}
        self._records: dict[tuple[object, ...], bytes] = {}  # the records that must stay in the journal, by slot
        self._decided = 0  # the last decided height; votes up to it are forgotten

    @property
    def public(self) -> PublicKey:
        return self._key.public

    def begin_epoch(self, epoch: int) -> None:
        """Advance to `epoch`. Messages signed in earlier epochs no longer restrict what this replica may sign."""
        if epoch > self.epoch:
            self._forget()
            self.epoch = epoch

    def decided(self, height: int) -> None:
        """Mark `height` as decided, and discard the lock.

        Votes at or below `height` are discarded too, and no more votes are signed at those heights.
        """
        self._decided = max(self._decided, height)
        self._votes = {slot: vote for slot, vote in self._votes.items() if slot[2] > height}
        self._records = {slot: record for slot, record in self._records.items() if not self._obsolete(slot, height)}
        self.lock = None

    def records(self) -> list[bytes]:
        """Return the records that must survive a restart, in signing order, for rewriting the journal."""
        return list(self._records.values())

    def voted(self, phase: Phase, view: int, height: int) -> Digest | None:
        """Return the block hash that this replica signed in a slot of this epoch, if any."""
        vote = self._votes.get((phase, view, height))
        return None if vote is None else vote[0]

    def said(self, height: int) -> list[Signed]:
        """Return the messages that this replica signed in the current view at `height`, for retransmission."""
        changes = [signed for view, signed in self._changes.items() if view == self.view]
        leads = [signed for view, signed in self._new_views.items() if view == self.view]
        votes = [vote[1] for slot, vote in self._votes.items() if slot[1:] == (self.view, height)]
        return changes + leads + votes

    def bodies(self) -> dict[Digest, bytes]:
        """Return the blocks that this replica proposed or voted on, by hash."""
        found: dict[Digest, bytes] = {}
        for raw in self._records.values():
            record = cbor.decode_as(raw, VoteRecord, MAX_RECORD)
            proposed = record.message == MessageType.PRE_PREPARE
            block = cbor.decode_as(record.body, PrePrepare).block if proposed else record.block
            if block is not None:
                found[block_hash(block)] = block
        return found

    def allows(self, phase: Phase, core: Core) -> bool:
        """Whether this replica can safely sign the vote `core` in `phase`, without contradicting itself."""
        known = self.voted(phase, core.view, core.height)
        here = core.epoch == self.epoch and core.view >= self.view and core.height > self._decided
        return here and known in (None, core.block_hash)

    # signing

    def pre_prepare(self, core: Core, block: bytes) -> Signed:
        assert block_hash(block) == core.block_hash, "PRE_PREPARE block must match its hash"
        signature = sign_core(core, self._key, CONTENT[Phase.PRE_PREPARE])
        body = cbor.encode_struct(PrePrepare(cbor.encode_struct(core), signature, block))
        return self._vote(Phase.PRE_PREPARE, core, body)

    def prepare(self, core: Core, block: bytes) -> Signed:
        assert block_hash(block) == core.block_hash, "PREPARE block must match its hash"
        return self._vote(Phase.PREPARE, core, self._vote_body(Phase.PREPARE, core), block=block)

    def commit(self, core: Core, certificate: bytes, block: bytes) -> Signed:
        """Sign a COMMIT and lock on `block`. The caller has verified the PREPARE certificate."""
        assert block_hash(block) == core.block_hash, "locked block must match its hash"
        signed = self._vote(
            Phase.COMMIT, core, self._vote_body(Phase.COMMIT, core), block=block, certificate=certificate
        )
        self._lock_on(core, certificate, block)
        return signed

    def view_change(self, new_view: int, height: int, head: Digest) -> Signed:
        """Sign a VIEW_CHANGE, leaving all views below `new_view`. `height` and `head` name the last decided block."""
        if new_view in self._changes:
            return _without_record(self._changes[new_view])
        assert new_view > self.view, "cannot return to an earlier view"
        lock = self.lock
        header = ViewChangeHeader(
            federation=self._federation,
            epoch=self.epoch,
            new_view=new_view,
            committed_height=height,
            committed_hash=head,
            prepared_view=-1 if lock is None else lock.view,
            prepared_hash=ZERO_DIGEST if lock is None else lock.digest,
        )
        sealed = cose.seal(ContentType.VIEW_CHANGE, cbor.encode_struct(header), self._key, self._federation)
        change = ViewChange(sealed, lock.certificate if lock else None, lock.block if lock else None)
        signed = self._keep(("change", new_view), MessageType.VIEW_CHANGE, cbor.encode_struct(change))
        self.view = new_view
        self._changes = {new_view: signed}
        return signed

    def new_view(
        self, view: int, changes: tuple[bytes, ...], certificate: bytes | None, block: bytes | None
    ) -> Signed:
        """Sign the NEW_VIEW that starts `view`. This replica must be the view's leader."""
        if view in self._new_views:
            return _without_record(self._new_views[view])
        assert view == self.view, "a leader can only send NEW_VIEW for its current view"
        header = NewViewHeader(self._federation, self.epoch, view, hash_of_changes(changes))
        sealed = cose.seal(ContentType.NEW_VIEW, cbor.encode_struct(header), self._key, self._federation)
        body = cbor.encode_struct(NewView(sealed, changes, certificate, block))
        signed = self._new_views[view] = self._keep(("new", view), MessageType.NEW_VIEW, body)
        return signed

    def entered(self, view: int) -> None:
        """Move to `view` after a valid NEW_VIEW, and stop voting in lower views.

        The view number is not written to disk here. It is persisted as part of the next vote.
        """
        self.view = max(self.view, view)

    # the journal

    def restore(self, records: Iterable[bytes], epoch: int, height: int) -> int:
        """Load the journal records of `epoch`, except votes at or below `height`.

        Return the number of unreadable records.
        """
        self.begin_epoch(epoch)
        self.decided(height)
        lost = 0
        for raw in records:
            try:
                self._restore(raw, height)
            except RemoteError:
                lost += 1
        return lost

    def _restore(self, raw: bytes, height: int) -> None:
        record = cbor.decode_as(raw, VoteRecord, MAX_RECORD)
        match record.message:
            case MessageType.VIEW_CHANGE:
                self._restore_change(Signed(MessageType.VIEW_CHANGE, record.body, None), raw)
            case MessageType.NEW_VIEW:
                self._restore_new_view(Signed(MessageType.NEW_VIEW, record.body, None), raw)
            case MessageType.PRE_PREPARE:
                core = open_core(cbor.decode_as(record.body, PrePrepare).core, self._federation)
                signed = Signed(MessageType.PRE_PREPARE, record.body, None)
                self._restore_vote(Phase.PRE_PREPARE, core, signed, raw, height)
            case MessageType.PREPARE | MessageType.COMMIT:
                self._restore_record(record, Signed(MessageType(record.message), record.body, None), raw, height)
            case _:
                raise DecodeError("vote journal record has an unknown message type")

    def _restore_record(self, record: VoteRecord, signed: Signed, raw: bytes, height: int) -> None:
        phase = Phase.PREPARE if signed.message is MessageType.PREPARE else Phase.COMMIT
        core = open_core(cbor.decode_as(record.body, Vote).core, self._federation)
        if not self._restore_vote(phase, core, signed, raw, height) or phase is Phase.PREPARE:
            return
        if record.certificate is None or record.block is None:
            raise DecodeError("COMMIT record in the vote journal is missing its certificate or block")
        self._lock_on(core, record.certificate, record.block)

    def _restore_vote(self, phase: Phase, core: Core, signed: Signed, raw: bytes, height: int) -> bool:
        if core.epoch != self.epoch or core.height <= height:
            return False
        slot = (phase, core.view, core.height)
        self._votes[slot] = (Digest(core.block_hash), signed)
        self._records[slot] = raw
        self.view = max(self.view, core.view)
        return True

    def _restore_change(self, signed: Signed, raw: bytes) -> None:
        header = cose.parse(cbor.decode_as(signed.body, ViewChange).header)
        change = cbor.decode_as(header.payload, ViewChangeHeader)
        if change.epoch == self.epoch:
            self.view = max(self.view, change.new_view)
            self._changes = {change.new_view: signed}
            self._records["change", change.new_view] = raw

    def _restore_new_view(self, signed: Signed, raw: bytes) -> None:
        header = cose.parse(cbor.decode_as(signed.body, NewView).header)
        begun = cbor.decode_as(header.payload, NewViewHeader)
        if begun.epoch == self.epoch:
            self._new_views[begun.view] = signed
            self._records["new", begun.view] = raw

    def _vote_body(self, phase: Phase, core: Core) -> bytes:
        return cbor.encode_struct(
            Vote(cbor.encode_struct(core), self._me, sign_core(core, self._key, CONTENT[phase]))
        )

    def _vote(
        self, phase: Phase, core: Core, body: bytes, block: bytes | None = None, certificate: bytes | None = None
    ) -> Signed:
        slot = (phase, core.view, core.height)
        known = self._votes.get(slot)
        if known is not None and known[0] == core.block_hash:
            return _without_record(known[1])
        assert self.allows(phase, core), f"{phase.name} would conflict with a previously signed message"
        signed = self._keep(slot, _MESSAGES[phase], body, block, certificate)
        self._votes[slot] = (Digest(core.block_hash), signed)
        self.view = max(self.view, core.view)
        return signed

    def _lock_on(self, core: Core, certificate: bytes, block: bytes) -> None:
        """Lock on `block` unless the existing lock has a higher view. Locks may be set or restored in any order."""
        if self.lock is None or core.view >= self.lock.view:
            self.lock = Lock(core.view, Digest(core.block_hash), certificate, block)

    def _keep(
        self,
        slot: tuple[object, ...],
        message: MessageType,
        body: bytes,
        block: bytes | None = None,
        certificate: bytes | None = None,
    ) -> Signed:
        record = cbor.encode_struct(VoteRecord(message, body, block, certificate))
        self._records[slot] = record
        return Signed(message, body, record)

    def _forget(self) -> None:
        self.view, self.lock = 0, None
        self._votes.clear()
        self._changes.clear()
        self._new_views.clear()
        self._records.clear()

    def _obsolete(self, slot: tuple[object, ...], height: int) -> bool:
        """Whether a journal record is no longer needed.

        This applies to a vote at a decided height, a superseded VIEW_CHANGE, and the NEW_VIEW of a past view.
        """
        if isinstance(slot[0], Phase):
            return isinstance(slot[2], int) and slot[2] <= height
        return slot[1] not in self._changes if slot[0] == "change" else slot[1] != self.view


def _without_record(signed: Signed) -> Signed:
    return Signed(signed.message, signed.body, None)
