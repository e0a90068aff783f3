"""Injected bugs in counting ballots: late ballots are counted, or a ballot's self-declared weight is trusted."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

from chaos.canaries.catalog import WITH_A_FORK, canary
from chaos.canaries.patching import plant
from chaos.simulator.host import Running
from consensus.blocks import BallotTx, Block, decode_tx
from consensus.chain import Chain
from consensus.governance.proposals import peek_ballot
from consensus.governance.state import OpenProposal
from consensus.governance.tally import Status, count, judge
from consensus.state import BlockApplication, State
from consensus.validators import ValidatorSet
from mesh.protocol.governance.voting import Voting
from wire.ids import Digest, SwarmId

_BOAST = 1_000
_BOASTER = "s1"


def _step_by(chain: Chain, kind: type[BlockApplication]) -> None:
    """Make `chain` apply its blocks with another `BlockApplication` class."""

    def next_step(chain: Chain, time_ms: int) -> BlockApplication:
        step = kind(chain.state, chain.height + 1, max(time_ms, chain.time_ms + 1), chain._context)
        step.expire()
        return step

    def judged(chain: Chain, block: Block, digest: Digest) -> State:
        if digest not in chain._judged:
            step = next_step(chain, block.time_ms)
            for raw in block.txs:
                step.transact(raw)
            step.tally()
            chain._judged[digest] = step.done()
        return chain._judged[digest]

    plant(chain.next_step, next_step)
    plant(chain._judge, judged)


class _LateDeadlineStep(BlockApplication):
    """Checks deadlines only after it has counted the block's ballots."""

    def expire(self) -> None:
        pass

    def tally(self) -> None:
        super().tally()
        super().expire()


@canary("ballot-after-the-deadline", "ballots are counted after the deadline", swarms=WITH_A_FORK, govern=True)
def ballot_after_deadline(process: Running) -> None:
    """Injected bug: a ballot is counted even after its proposal's deadline."""
    _step_by(process.node.context.chain, _LateDeadlineStep)


class _ClaimedWeightStep(BlockApplication):
    """A faulty `BlockApplication` that trusts the weight stated in each ballot instead of the voter's real weight."""

    def transact(self, raw: bytes) -> None:
        super().transact(raw)
        body = decode_tx(raw)
        if isinstance(body, BallotTx):
            ballot = peek_ballot(body.ballot)
            _CLAIMS[ballot.proposal, SwarmId(ballot.voter)] = ballot.weight

    def tally(self) -> None:
        for entry in list(self.standing.open.values()):
            voters = self._as_claimed(entry)
            tally = count(entry.ballots, voters)
            if judge(tally, entry.proposal.body.subject, voters) is Status.APPROVED:
                self._effect(entry, tally)
        super().tally()

    def _as_claimed(self, entry: OpenProposal) -> ValidatorSet:
        """Return the voters, with each voter's weight replaced by the weight stated in its ballot.

        The total voting weight is unchanged.
        """
        voters = self.before.validators
        claimed = tuple(
            replace(v, weight=_CLAIMS.get((entry.proposal.id, v.swarm), v.weight)) for v in voters.validators
        )
        return replace(voters, validators=claimed, silent=voters.total - sum(v.weight for v in claimed))


_CLAIMS: dict[tuple[bytes, SwarmId], int] = {}  # claimed weights, shared by all nodes


@canary("weight-from-the-message", "a ballot is counted with the weight that it claims", govern=True)
def weight_from_message(process: Running) -> None:
    """Injected bug: ballots are counted with the weight they claim, and one queen claims an inflated weight."""
    _step_by(process.node.context.chain, _ClaimedWeightStep)
    if process.host.name == _BOASTER:
        voting: Any = process.node.services.find(Voting)
        deciding = voting._driver
        heavy = SimpleNamespace(validator=lambda swarm: SimpleNamespace(weight=_BOAST))
        cast = voting._cast

        def boast(*arguments: object) -> None:
            voting._driver = SimpleNamespace(replica=SimpleNamespace(validators=heavy), submit=deciding.submit)
            try:
                cast(*arguments)
            finally:
                voting._driver = deciding

        voting._cast = boast
