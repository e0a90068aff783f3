"""Hand-written traces of a governed federation of four: blocks, votes, certificates and stub chains.

    GovernedHarness(OneVote).play(Says("s1", PREPARE_A), Says("s1", PREPARE_B))

The real `SafetyRules` sign the statements. One queen may have several instances of them, to equivocate.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

from chaos.checkers import Checker
from chaos.scenarios.scenario import Scenario
from chaos.simulator.host import Host
from chaos.simulator.world import World
from consensus.bft.messages import CONTENT, Phase
from consensus.bft.safety import SafetyRules, Signed
from consensus.blocks import (
    BallotTx,
    Core,
    ProposalTx,
    block_hash,
    decode_tx,
    encode_tx,
    make_certificate,
    sign_core,
)
from consensus.genesis import Params
from consensus.governance.actions import check_details, encode_details
from consensus.governance.proposals import (
    BallotBody,
    Choice,
    ProposalBody,
    Subject,
    peek_proposal,
    seal_ballot,
    seal_proposal,
)
from consensus.governance.state import GovernanceState
from mesh.protocol.effects import RecordKind, Send
from tests.support.hand_made import CheckerHarness, Happening, Persists, Releases
from wire.frame import pack_message
from wire.ids import Digest, sha256
from wire.types import Channel, ContentType, MessageType

SWARMS = 4
SCENARIO = Scenario(seed=1, swarms=SWARMS, govern=True)
_COLONY = World(SCENARIO).colony
HOMES = {home.name: home for home in _COLONY.homes}
CHAIN = _COLONY.verified
FEDERATION = _COLONY.federation
HEIGHT, EPOCH = CHAIN.height + 1, CHAIN.epoch
NOW_MS = CHAIN.time_ms + 1_000
VOTERS = CHAIN.validators()
PEER = HOMES["s2"].peer


class StubChain:
    """A stub chain. `pages` holds its (block, certificate) pairs, from height 1 on."""

    def __init__(self, harness: CheckerHarness) -> None:
        self._harness = harness
        self.pages: list[tuple[bytes, bytes]] = list(CHAIN.all_blocks())
        self.governed = True
        self.standing = GovernanceState(params=Params(), governed=True)
        self.states: list[Any] = []
        self.first = 1

    @property
    def height(self) -> int:
        return len(self.pages)

    @property
    def head_hash(self) -> Digest:
        return block_hash(self.pages[-1][0])

    @property
    def state_hash(self) -> Digest:
        return self._harness.world.ledger.chain.state_hash

    def blocks(self, from_height: int, _: int) -> list[tuple[bytes, bytes]]:
        return self.pages[from_height - 1 :][:1]

    def tail(self, from_height: int) -> list[tuple[bytes, bytes]]:
        return self.pages[from_height - 1 :]

    def members(self) -> list[Any]:
        return self.states

    def validators(self) -> Any:
        return VOTERS


class GovernedHarness(CheckerHarness):
    """A harness whose actors hold stub chains."""

    def __init__(self, checker: type[Checker]) -> None:
        super().__init__(checker, SCENARIO)

    def boot(self, host: Host) -> None:
        super().boot(host)
        self.actors[host.name].chain = StubChain(self)


def proposal(number: int, deadline_ms: int = NOW_MS + 60_000, proposer: str = "s1") -> tuple[bytes, bytes]:
    details = check_details(
        Subject.PRIORITY_CHANGE, "set_priority", {"kind": "task", "target": f"t{number}", "priority": "high"}
    )
    id_ = sha256(b"proposal %d" % number)[:16]
    body = ProposalBody(
        federation=FEDERATION,
        proposal=id_,
        proposer=HOMES[proposer].swarm,
        term=1,
        subject=Subject.PRIORITY_CHANGE,
        action="set_priority",
        details=encode_details(details),
        created_ms=NOW_MS,
        deadline_ms=deadline_ms,
    )
    return id_, encode_tx(ProposalTx(seal_proposal(body, HOMES[proposer].queen)))


def ballot(tx: bytes, voter: str, choice: Choice = Choice.APPROVE, weight: int = 1) -> bytes:
    """Return a ballot transaction for the proposal in `tx`."""
    body = decode_tx(tx)
    assert isinstance(body, ProposalTx)
    asked = peek_proposal(body.proposal)
    cast = BallotBody(FEDERATION, asked.proposal, sha256(body.proposal), HOMES[voter].swarm, 1, choice, weight, "")
    return encode_tx(BallotTx(seal_ballot(cast, HOMES[voter].queen)))


def block(*txs: bytes, time_ms: int = NOW_MS) -> bytes:
    return CHAIN.draft(txs, time_ms).block


def core(raw: bytes, view: int = 0, epoch: int = EPOCH) -> Core:
    return Core(FEDERATION, epoch, view, HEIGHT, block_hash(raw))


def certificate(voted: Core, *signers: str, phase: Phase = Phase.COMMIT) -> bytes:
    """Make a certificate, even without a quorum."""
    places = sorted((VOTERS.position(HOMES[name].swarm) or 0, name) for name in signers)
    content: ContentType = CONTENT[phase]
    signed = [sign_core(voted, HOMES[name].queen, content) for _, name in places]
    return make_certificate(voted, [place for place, _ in places], signed, SWARMS)


def mind(name: str) -> SafetyRules:
    rules = SafetyRules(HOMES[name].queen, FEDERATION, HOMES[name].swarm)
    rules.begin_epoch(EPOCH)
    return rules


@dataclass(frozen=True, slots=True)
class Keeps:
    """Trace event: a queen's signed statement becomes durable."""

    host: str
    signed: Signed

    def shown(self, harness: CheckerHarness) -> Iterator[str]:
        assert self.signed.record is not None, "it was signed for the first time"
        return Persists(self.host, self.signed.record, RecordKind.VOTE).shown(harness)


@dataclass(frozen=True, slots=True)
class Says:
    """Trace event: a queen sends a signed statement."""

    host: str
    signed: Signed

    def shown(self, harness: CheckerHarness) -> Iterator[str]:
        return sent(self.host, self.signed.message, self.signed.body).shown(harness)


@dataclass(frozen=True, slots=True)
class Holds:
    """Trace event: a host appends a block to its chain."""

    host: str
    raw: bytes
    proof: bytes
    state: dict[str, object] = field(default_factory=dict)

    def shown(self, harness: CheckerHarness) -> Iterator[str]:
        chain = harness.actors[self.host].chain
        chain.pages.append((self.raw, self.proof))
        for name, value in self.state.items():
            setattr(chain, name, value)
        return harness.checker.grew(harness.world, harness.process(self.host))


def sent(host: str, kind: MessageType, body: bytes) -> Happening:
    return Releases(host, Send(peer=PEER, channel=Channel.PRIORITY, message=pack_message(kind, body)))


def member(name: str, state: object) -> object:
    return SimpleNamespace(name=name, swarm=HOMES[name].swarm, state=state)
