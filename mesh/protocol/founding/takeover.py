"""Takes over from a creator that was lost before the governance transfer. Root keys sign the block offline.

    `zenmesh takeover request` ── draft ──► the next block, with the queens' signed support for governing
    root keys, offline         ── sign ───► detached signatures of that block
    `zenmesh takeover submit`  ── submit ─► the block is appended, persisted, and announced to all members

Any member's node can draft or submit, and needs no key to do so. `consensus.takeover` validates a takeover; this
module implements the commands. A node refuses both commands while it is connected to the creator. Without a
connection, the node cannot tell whether the creator is permanently lost or only unreachable.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping

from consensus.blocks import Core, block_hash
from consensus.chain import draft_takeover
from consensus.membership import MemberState
from consensus.takeover import is_signed, roots
from consensus.validators import ValidatorSet
from mesh.protocol.commands import DraftTakeover, Failure, FailureKind, Outcome, Success, TakeOver, not_now
from mesh.protocol.core.claims import ahead
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import OnCommand, Service, reply_immediately
from mesh.protocol.founding.creator_rule import append
from mesh.protocol.founding.handover import Handover
from mesh.protocol.outbox import Outbox
from wire.errors import RemoteError
from wire.ids import SwarmId
from wire.time import Instant
from zenmesh import results

_SIGNED = 16 + 64  # bytes: the swarm ID and the signature
_NEW_REQUEST_HINT = (
    "create a new request with `zenmesh takeover request`, and make sure that nobody signs the old one"
)


class Takeover(Service):
    """Drafts a takeover block, and appends it once enough root keys have signed it."""

    def __init__(self, context: Context, handover: Handover, read_only_reason: Callable[[Instant], str]) -> None:
        self._context = context
        self._handover = handover
        self._read_only_reason = read_only_reason

    def commands(self) -> Mapping[type, OnCommand]:
        return {DraftTakeover: reply_immediately(self.draft), TakeOver: reply_immediately(self.submit)}

    def draft(self, operation: DraftTakeover, now: Instant, out: Outbox) -> Outcome:
        """Draft the block for the root keys to sign, with a summary of its effect."""
        what = "cannot create a takeover request"
        if reason := self._read_only_reason(now):
            return not_now(what, reason)
        if refusal := self._refusal(what):
            return refusal
        context, chain = self._context, self._context.chain
        if later := self._names(link.swarm for link in ahead(context, now)):
            return Failure.rejected(
                f"{what}: {later[0]} has newer blocks than this node; try again once this node has caught up"
            )
        supports = self._handover.supports()
        if not supports:
            remedy = "upgrade and start the members' nodes, and make sure that none sets `govern = false`"
            return Failure.rejected(f"{what}: no queen is ready to govern; {remedy}")
        try:
            block = draft_takeover(chain, supports)
        except RemoteError as error:
            return Failure.rejected(f"{what}: {error}")
        voters = roots(chain)
        members = chain.members()
        silent = [m.swarm for m in members if m.swarm != context.me.swarm and context.links.of_swarm(m.swarm) is None]
        learning = [m.swarm for m in members if m.state is MemberState.ACTIVE and m.swarm not in supports]
        draft: results.TakeoverDraft = {
            "federation_id": context.federation.hex(),
            "federation_name": chain.genesis.name,
            "height": chain.height + 1,
            "parent": chain.head_hash.hex(),
            "hash": block_hash(block).hex(),
            "block": block.hex(),
            "creator": chain.creator.name,
            "supporters": self._names(supports),
            "learners": self._names(learning),
            "out_of_reach": self._names(silent),
            "needed": voters.rule.needed(voters.total),
            "members": [{"swarm": m.name, "swarm_id": m.swarm.hex()} for m in members],
        }
        return Success(result=draft)

    def submit(self, operation: TakeOver, now: Instant, out: Outbox) -> Outcome:
        """Append the takeover block if a quorum of root keys has signed it."""
        what = "takeover failed"
        if refusal := self._refusal(what):
            return refusal
        context, chain = self._context, self._context.chain
        try:
            block = bytes.fromhex(operation.block)
            rows = [bytes.fromhex(row) for row in operation.signatures]
        except ValueError:
            return Failure.usage(f"{what}: the block and signatures must be hexadecimal")
        try:
            chain.check_block(block)
        except RemoteError as error:
            return Failure.rejected(f"{what}: {error}; {_NEW_REQUEST_HINT}")
        voters, core = roots(chain), chain.core(block_hash(block), view=0)
        signed = self._signed(what, voters, core, rows)
        if isinstance(signed, Failure):
            return signed
        if not voters.is_quorum(signed):
            rest = ", ".join(self._names(v.swarm for v in voters.validators if v.swarm not in signed))
            count = f"{len(signed)} of {voters.total} members have signed, but a takeover requires"
            missing = (
                f"{count} {voters.rule.needed(voters.total)}: ask more of these members to sign the same request:"
                f" {rest}"
            )
            return Failure(kind=FailureKind.NO_QUORUM, message=f"{what}: {missing}")
        try:
            append(context, block, voters.certify(core, signed), out)
        except RemoteError as error:
            return Failure.rejected(f"{what}: {error}; {_NEW_REQUEST_HINT}")
        governing = [validator.swarm for validator in chain.validators().validators]
        return Success(
            result=results.TakenOver(
                height=chain.height, signed_by=self._names(signed), voters=self._names(governing)
            )
        )

    def _signed(
        self, what: str, voters: ValidatorSet, core: Core, rows: Iterable[bytes]
    ) -> dict[SwarmId, bytes] | Failure:
        """Verify the signatures on `core`, and return them keyed by swarm.

        If a signature is invalid, return a failure that identifies it.
        """
        signed: dict[SwarmId, bytes] = {}
        for row in rows:
            swarm, signature = SwarmId(row[:16]), row[16:]
            voter = voters.validator(swarm)
            if voter is None:
                reason = "cannot sign because it is not a member of this federation: remove its signature"
                return Failure.rejected(f"{what}: {swarm.hex()} {reason}")
            if len(row) != _SIGNED or not is_signed(core, voter.key, signature, self._context.verify):
                reason = (
                    "was not made with its root key, or is for a different request: ask its operator to sign again"
                )
                return Failure.rejected(f"{what}: the signature of {self._context.name_of(swarm)} {reason}")
            signed[swarm] = signature
        return signed

    def _refusal(self, what: str) -> Failure | None:
        """Return why a takeover is refused, or None."""
        context, chain = self._context, self._context.chain
        creator = chain.creator
        if chain.governed:
            return Failure.rejected(f"{what}: the queens already govern this federation")
        if creator.swarm == context.me.swarm:
            return Failure.rejected(
                f"{what}: this is the creator's node, which transfers governance automatically; see `zenmesh status`"
            )
        if context.links.of_swarm(creator.swarm) is not None:
            reason = "is reachable: let it transfer governance itself, or stop it permanently"
            return Failure.rejected(f"{what}: {creator.name}, which governs this federation, {reason}")
        return None

    def _names(self, swarms: Iterable[SwarmId | None]) -> list[str]:
        return sorted(self._context.name_of(swarm) for swarm in swarms if swarm is not None)
