"""The invariants of each step of a Twins search. They are computed independently of the code under test.

| | it holds that |
|---|---|
| `agreement` | of any two honest chains, one is a prefix of the other |
| `one-vote` | no honest process signs two different messages for one slot |
| `certified` | each commit and prepare certificate is signed by more than two thirds of the queens |
| `honour` | no honest process blames or convicts another |
| `prompt` | once the network is fully connected, a block is decided |
"""

from __future__ import annotations

from collections.abc import Iterable

from chaos.checkers.consensus.statements import core_in, read
from chaos.simulator.reference_chain import quorum
from chaos.twins.queens import TwinQueens
from consensus.bft.effects import Blame, Convict, Effect
from consensus.bft.messages import CONTENT, Phase
from consensus.bft.safety import MAX_RECORD, VoteRecord
from consensus.blocks import open_certificate
from consensus.chain import Chain
from wire import cbor
from wire.errors import RemoteError
from wire.types import MessageType


class Broken(Exception):
    """Raised when an invariant is violated."""

    def __init__(self, checker: str, what: str) -> None:
        super().__init__(f"{checker}: {what}")
        self.checker = checker
        self.what = what


class Judge:
    """Checks what the honest processes send, persist and decide."""

    def __init__(self, council: TwinQueens) -> None:
        self._queens = council
        self._voters = council.founded.validators()
        self._keys = [voter.key for voter in self._voters.validators]
        self._least = quorum(self._voters)

    def said(self, process: int, kind: MessageType, body: bytes, said: dict[object, bytes]) -> None:
        """Check a message that a process has sent.

        `said` contains the process's earlier messages, keyed by consensus slot.
        """
        statement = read(kind, body)
        me = self._queens.homes[process]
        if statement.voter not in (None, me.swarm) or statement.key not in (None, me.queen.public):
            return
        if said.setdefault(statement.slot, body) != body and self._queens.honest(process):
            where = f"{kind.name} in view {statement.view}"
            raise Broken("one-vote", f"{self._name(process)} sent two different messages as {where}")

    def kept(self, process: int, raw: bytes) -> None:
        """Check a record that a process persists."""
        record = cbor.decode_as(raw, VoteRecord, MAX_RECORD)
        if record.message == MessageType.COMMIT:
            self._certified(process, record.certificate or b"", Phase.PREPARE)

    def decided(self, process: int, certificate: bytes) -> None:
        """Check the certificate of a decided block."""
        self._certified(process, certificate, Phase.COMMIT)

    def noted(self, process: int, effect: Effect) -> None:
        """Check that an effect of an honest process does not blame or convict another honest process."""
        if self._queens.honest(process) and isinstance(effect, Blame | Convict):
            accused = self._queens.processes_of(effect.swarm)
            if len(accused) == 1:
                why = effect.error.detail if isinstance(effect, Blame) else "equivocation"
                raise Broken("honour", f"{self._name(process)} blames {self._name(accused[0])}: {why}")

    def agree(self, chains: Iterable[Chain]) -> None:
        """Check that the honest chains in `chains` agree: in each pair, one chain must be a prefix of the other."""
        longest: list[bytes] = []
        for chain in chains:
            blocks = [block for block, _ in chain.all_blocks()]
            shared = min(len(blocks), len(longest))
            if blocks[:shared] != longest[:shared]:
                raise Broken("agreement", "two honest queens decided different blocks at the same height")
            longest = max(blocks, longest, key=len)

    def _certified(self, process: int, certificate: bytes, phase: Phase) -> None:
        if not self._queens.honest(process):
            return
        try:
            _, signers = open_certificate(
                certificate, self._keys, self._queens.federation, self._queens.verify, CONTENT[phase]
            )
        except RemoteError as error:
            raise Broken(
                "certified", f"{self._name(process)} accepted an invalid {phase.name} certificate: {error.detail}"
            ) from None
        weight = sum(self._voters.validators[place].weight for place in signers)
        if weight < self._least:
            height = core_in(certificate).height
            what = f"{phase.name} at height {height} with weight {weight} of {self._voters.total}"
            raise Broken("certified", f"{self._name(process)} accepted {what}, but a quorum requires {self._least}")

    def _name(self, process: int) -> str:
        return f"queen {process}"
