"""Property S8: the outcome of a proposal is determined by the blocks alone, and matches an independent tally.

The checker counts proposals and ballots in chain order. A voter's first ballot counts if the proposal is open and the
block's time is before the deadline. Voters and weights come from the block's epoch, never from the ballot. Every node
at a given height must have the same outcomes.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field

from chaos.checkers.base import Checker, PerProcess
from chaos.checkers.consensus.statements import promised
from chaos.simulator.host import Running
from chaos.simulator.reference_chain import least
from chaos.simulator.world import World
from consensus.blocks import MAX_BLOCK, BallotTx, Block, ProposalTx, decode_tx
from consensus.governance.proposals import Choice, ProposalBody, Subject, peek_ballot, peek_proposal
from consensus.governance.state import Outcome
from consensus.governance.tally import Status, Tally
from consensus.quorum import QuorumName
from consensus.validators import ValidatorSet
from wire import cbor

_WAITS = ("expel", "reinstate", "set_weight")  # once approved, these may be delayed to limit changes of voters


@dataclass(slots=True)
class _Open:
    """A proposal that is not decided yet."""

    body: ProposalBody
    ballots: dict[bytes, Choice] = field(default_factory=dict)

    def tally(self, voters: ValidatorSet) -> tuple[Status, Tally]:
        """Return the proposal's status according to the ballots so far, and the tally of their weights."""
        target = cbor.decode(self.body.details) if self.body.action == "expel" else {}
        without = bytes.fromhex(target["swarm"]) if isinstance(target, dict) and "swarm" in target else None
        weights = {voter.swarm: voter.weight for voter in voters.validators if voter.swarm != without}
        total = voters.total - sum(voter.weight for voter in voters.validators if voter.swarm == without)
        approve, reject, abstain = (
            sum(weight for swarm, weight in weights.items() if self.ballots.get(swarm) is choice) for choice in Choice
        )
        counted = Tally(approve=approve, reject=reject, abstain=abstain, total=total)
        policy = self.body.subject is Subject.FEDERATION_POLICY
        enough = least(voters.rule.name if policy else QuorumName.MAJORITY, total)
        if approve >= enough:
            return Status.APPROVED, counted
        return (Status.OPEN if total - reject - abstain >= enough else Status.REJECTED), counted


class Tallied(Checker):
    """Tallies the ballots of each block once, and compares each process's outcomes with that tally."""

    name = "tallied"

    def __init__(self) -> None:
        self._open: dict[bytes, _Open] = {}
        self._closed: dict[bytes, tuple[int, Status, Tally]] = {}
        self._height = 0
        self._seen: PerProcess[list[int]] = PerProcess(lambda: [0])

    def grew(self, world: World, process: Running) -> Iterator[str]:
        chain, seen = process.node.context.chain, self._seen.of(process)
        if process.host.byzantine or not chain.governed or not promised(world):
            return
        world.ledger.follow(chain)
        outcomes = chain.standing.outcomes
        for raw, _ in chain.tail(self._height + 1) if self._height + 1 >= chain.first else ():
            self._height += 1
            self._count(cbor.decode_as(raw, Block, MAX_BLOCK), world.ledger.voters(self._height), outcomes)
        for proposal, outcome in outcomes.items():
            counted = self._closed.get(proposal)
            if outcome.height <= seen[0] or counted == (outcome.height, outcome.status, outcome.tally):
                continue
            what = "open" if counted is None else f"{counted[1]} at block {counted[0]} ({_weights(counted[2])})"
            there = f"{outcome.status} at block {outcome.height} ({_weights(outcome.tally)})"
            yield f"{_name(proposal)} is {there}, but according to its ballots it should be {what}"
        seen[0] = chain.height
        for proposal in chain.standing.open:
            if proposal in self._closed and self._closed[proposal][0] <= chain.height:
                yield (
                    f"{_name(proposal)} is open, but according to its ballots it should be"
                    f" {self._closed[proposal][1]}"
                )

    def _count(self, block: Block, voters: ValidatorSet, outcomes: Mapping[bytes, Outcome]) -> None:
        for proposal, entry in list(self._open.items()):
            if entry.body.deadline_ms <= block.time_ms:
                self._close(proposal, block.height, Status.EXPIRED, entry.tally(voters)[1])
        for tx in map(decode_tx, block.txs):
            if isinstance(tx, ProposalTx):
                body = peek_proposal(tx.proposal)
                self._open[body.proposal] = _Open(body)
            elif isinstance(tx, BallotTx):
                ballot = peek_ballot(tx.ballot)
                if ballot.proposal in self._open:
                    self._open[ballot.proposal].ballots.setdefault(ballot.voter, ballot.choice)
        for proposal, entry in list(self._open.items()):
            status, counted = entry.tally(voters)
            if status is Status.APPROVED and entry.body.action in _WAITS:  # take the delay from the node's outcome
                outcome = outcomes.get(proposal)
                status = status if outcome is not None and outcome.height == block.height else Status.OPEN
            if status is not Status.OPEN:
                self._close(proposal, block.height, status, counted)

    def _close(self, proposal: bytes, height: int, status: Status, tally: Tally) -> None:
        self._closed[proposal] = height, status, tally
        del self._open[proposal]


def _weights(tally: Tally) -> str:
    return f"{tally.approve} for, {tally.reject} against, {tally.abstain} abstaining, out of {tally.total}"


def _name(proposal: bytes) -> str:
    return f"proposal {proposal.hex()[:8]}"
