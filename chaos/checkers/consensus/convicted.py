"""Properties S9, L7: no honest swarm is convicted, and a swarm that was seen to equivocate is eventually convicted.

A swarm is QUARANTINED once evidence against it is on the chain. An honest node emits a trace record when it sees two
conflicting statements from one queen. Once the faults have ended and a quorum is connected, that queen must have lost
its voting weight or been replaced. A new queen is not convicted for what the previous key signed. Each piece of
evidence counts only once, so a reinstated swarm starts with a clean record.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from chaos.checkers.base import Checker
from chaos.checkers.consensus.statements import promised
from chaos.simulator.host import Host, Running
from chaos.simulator.world import World
from consensus.membership import MemberState
from mesh.protocol.effects import Effect, Trace
from mesh.protocol.trace import TraceKind


class Convicted(Checker):
    """Checks that a swarm is convicted if an honest node saw it equivocate, and that no honest swarm is convicted."""

    name = "convicted"
    judges = (Trace,)

    def __init__(self) -> None:
        self._evidence: dict[str, dict[str, None]] = {}  # by culprit: the hosts that hold evidence
        self._reported: dict[bytes, None] = {}

    def grew(self, world: World, process: Running) -> Iterator[str]:
        if process.host.byzantine:
            return
        for member in process.node.context.chain.members():
            if member.state is not MemberState.QUARANTINED:
                continue
            self._evidence.get(member.name, {}).pop(process.host.name, None)
            if member.swarm not in self._reported and promised(world):
                self._reported[member.swarm] = None
                if world.owner(member.swarm).honest:
                    yield f"honest member {member.name} is quarantined"

    def releasing(self, world: World, process: Running, effect: Effect) -> None:
        if isinstance(effect, Trace) and effect.record.kind is TraceKind.EQUIVOCATION and process.host.honest:
            culprit = str(effect.record.fields["swarm"])
            if not _in_quarantine(process, culprit):
                self._evidence.setdefault(culprit, {})[process.host.name] = None

    def ended(self, world: World, core: Sequence[Host]) -> Iterator[str]:
        names = {host.name for host in core if host.boots == 1}
        voters = world.ledger.chain.validators()
        for culprit, witnesses in self._evidence.items():
            votes = voters.by_key(world.hosts[culprit].home.queen.public)  # None if the queen was replaced
            if names & set(witnesses) and votes and world.quorate(core):
                yield f"{culprit} can still vote, although {', '.join(witnesses)} saw it equivocate"


def _in_quarantine(process: Running, name: str) -> bool:
    """Return True if the named swarm is quarantined on the chain of `process`."""
    members = process.node.context.chain.members()
    return any(member.name == name and member.state is MemberState.QUARANTINED for member in members)
