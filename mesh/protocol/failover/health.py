"""Reports each member's health state, the time of its last change, and its accusers, for `status` and `members`.

    active ──silent for `missed_probes` periods──► suspected, by this node
    suspected ──accused by more than half of the weight──► failed, wherever that is known
    failed ──a SUSPEND on the chain──► suspended
    contradicted itself ──a QUARANTINE on the chain──► quarantined
    its certificate has ended ──an EXPIRE on the chain──► expired

The first three states are this node's own view (`mesh.protocol.failover.detector`), so two nodes may differ. The
others come from the chain and are the same everywhere. A member without a vote is only active or suspected, because
nobody accuses it. Health is not tracked while the creator governs.

The time and the accusers of a suspension or quarantine come from the block that ordered it. Each block is read only
once, so `status` does not search the chain.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from operator import attrgetter
from typing import assert_never

from consensus.accusations import Accusation
from consensus.blocks import MAX_BLOCK, Block, QuarantineTx, SuspendTx, decode_tx
from consensus.chain import Chain
from consensus.membership import Member, MemberState
from mesh.protocol.core.context import Context
from mesh.protocol.failover.detector import Detector, Health
from mesh.protocol.governance.proofs import name_of
from wire import cbor, cose
from wire.ids import PublicKey, SwarmId
from wire.time import Instant
from zenmesh import results


@dataclass(frozen=True, slots=True)
class Verdict:
    """A suspension or quarantine on the chain, with its block's time and its accusers."""

    time_ms: int
    accusers: tuple[SwarmId, ...] = ()


class Verdicts:
    """The latest suspension or quarantine of each swarm, read from the chain."""

    def __init__(self, chain: Chain) -> None:
        self._chain = chain
        self._height = 0  # the last height read
        self._suspended: dict[SwarmId, Verdict] = {}
        self._quarantined: dict[PublicKey, Verdict] = {}  # by the queen key that equivocated

    def read(self) -> None:
        """Read the new blocks that changed the membership."""
        for raw in self._chain.changes(self._height):
            block = cbor.decode_as(raw, Block, MAX_BLOCK)
            for tx in block.txs:
                self._take(tx, block.time_ms)
        self._height = self._chain.height

    def _take(self, raw: bytes, time_ms: int) -> None:
        match decode_tx(raw):
            case SuspendTx(accusations=accusations):
                bodies = [cbor.decode_as(cose.parse(raw).payload, Accusation) for raw in accusations]
                accusers = tuple(SwarmId(body.accuser) for body in bodies)
                self._suspended[SwarmId(bodies[0].accused)] = Verdict(time_ms, accusers)
            case QuarantineTx(first=first):
                self._quarantined[cose.parse(first).kid] = Verdict(time_ms)
            case _:
                pass

    def against(self, member: Member) -> Verdict | None:
        """Return the verdict on a SUSPENDED or QUARANTINED member.

        Return None if this node does not have the block that contains the verdict.
        """
        if member.state is MemberState.SUSPENDED:
            return self._suspended.get(member.swarm)
        keys = [term.queen_key for term in member.terms.values()]  # of all terms: the key may have changed since
        said = [self._quarantined[key] for key in keys if key in self._quarantined]
        return max(said, key=attrgetter("time_ms"), default=None)


HealthOf = Callable[[Member, Instant], results.Health | None]


class HealthBook:
    """Reports each member's health for the CLI and the API."""

    def __init__(self, context: Context, detector: Detector) -> None:
        self._context = context
        self._detector = detector
        self._verdicts = Verdicts(context.chain)

    def of(self, member: Member, now: Instant) -> results.Health | None:
        """Return a member's health state, the wall time at which it entered that state, and its accusers.

        Return None if health is not tracked.
        """
        match member.state:
            case MemberState.SUSPENDED | MemberState.QUARANTINED:
                self._verdicts.read()
                found = self._verdicts.against(member)
                word = Health[member.state.name]
                return self._row(word, None, ()) if found is None else self._row(word, found.time_ms, found.accusers)
            case MemberState.EXPIRED:
                return self._row(Health.EXPIRED, member.not_after_ms, ())
            case MemberState.ACTIVE | MemberState.LEARNER | MemberState.TAKING_OVER if self._context.chain.governed:
                health, since = self._detector.condition(member.swarm, now)
                if health is Health.ACTIVE and member.state is MemberState.TAKING_OVER:
                    health = Health.TAKING_OVER
                since_ms = None if since is None else self._context.wall_ms(since)
                return self._row(health, since_ms, self._detector.accusers(member.swarm, now))
            case MemberState.ACTIVE | MemberState.LEARNER | MemberState.TAKING_OVER:
                return None
            case MemberState.LEFT | MemberState.EXPELLED:
                return None
            case _:
                assert_never(member.state)

    def counts(self, now: Instant) -> dict[Health, int]:
        """Return the number of members in each state."""
        rows = [self.of(member, now) for member in self._context.chain.members()]
        return {health: sum(row is not None and row["state"] == health for row in rows) for health in Health}

    def _row(self, health: Health, since_ms: int | None, accusers: tuple[SwarmId, ...]) -> results.Health:
        accused_by = sorted(name_of(self._context.chain, accuser) for accuser in accusers)
        return {"state": health.value, "since_ms": since_ms, "accused_by": accused_by}
