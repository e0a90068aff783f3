"""Properties L1, L2: once faults end, submitted transactions are decided and proposals close soon after the deadline.

The check applies if the healed hosts form a quorum under the documented rules
(`chaos.simulator.reference_chain.may_decide`), regardless of what the nodes report. Decisions must be made within the
scenario's `settle_s`, and within the upper bound on view changes that `patience` computes. The timeout that follows a
failed view must also stay within the backoff that `patience` assumes.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from chaos.checkers.base import Checker
from chaos.checkers.consensus.patience import MOST_DOUBLINGS, Patience
from chaos.checkers.replication.convergence import expected
from chaos.simulator.host import Host, Running
from chaos.simulator.world import World
from consensus.bft.effects import NoteKind
from consensus.bft.pacemaker import TimeoutBounds
from consensus.membership import MemberState
from mesh.protocol.commands import Operation, Propose
from mesh.protocol.effects import Effect, Persist, Trace
from mesh.protocol.events import InEvent
from mesh.protocol.governance.replica_driver import ReplicaDriver
from mesh.protocol.trace import TraceKind
from wire.time import SECOND

_SLACK = 20 * SECOND  # allows for reconnecting, and for clocks that were wrong when a proposal was made


def calm(world: World, core: Sequence[Host]) -> bool:
    """Return True if no host in `core` is waiting for a decision, or if those hosts do not form a quorum."""
    return not world.quorate(core) or not any(_awaited_by(world, host) for host in expected(world, core))


def _awaited_by(world: World, host: Host) -> list[str]:
    """Describe the proposals and transactions that a host still waits for."""
    if host.process is None:
        return []
    node = host.process.node
    open_ = node.context.chain.standing.open.values()
    left = [f"proposal {entry.proposal.id.hex()[:8]} ({entry.proposal.body.action})" for entry in open_]
    if world.speaks(host) and world.ledger.chain.member_state(host.home.swarm) is MemberState.SUSPENDED:
        left.append("its vote")
    submitted = node.services.find(ReplicaDriver).submitted
    return [*left, f"{submitted} of its own transactions"] if submitted else left


class Progress(Checker):
    """Checks that the healed hosts decide all pending transactions and proposals in time.

    The time limit depends on the number of failed consensus views, which this checker counts.
    """

    name = "prompt"
    councils = True
    every = 16
    judges = (Trace,)

    def __init__(self) -> None:
        self._patience = Patience()
        self._deadline = 0  # the latest deadline of any proposal
        self._limit = 0  # what is pending must be decided by this time
        self._is_waiting = False
        self._late = 0

    def asking(self, world: World, process: Running, request: int, operation: Operation) -> None:
        if isinstance(operation, Propose):
            self._deadline = max(self._deadline, world.now + operation.deadline_s * SECOND)

    def persisted(self, world: World, process: Running, record: Persist) -> None:
        self._patience.kept(process, record)

    def releasing(self, world: World, process: Running, effect: Effect) -> Iterator[str]:
        if not isinstance(effect, Trace) or effect.record.kind is not TraceKind.CONSENSUS:
            return
        fields = effect.record.fields
        if fields["step"] != NoteKind.VIEW_LEFT or process.host.byzantine:
            return
        given, failed = int(str(fields["detail"]).split()[0]), self._patience.failed(process.host)
        base = process.node.services.find(ReplicaDriver).replica.patience
        most = min(TimeoutBounds().cap, base << min(failed, MOST_DOUBLINGS))
        if given > most:
            yield (
                f"the next view's timeout of {given / SECOND:.0f} s is too long for {failed} failed views since the"
                " last decision"
            )

    def stepped(self, world: World, process: Running, event: InEvent) -> None:
        if world.core and world.scenario.govern:
            was_waiting, self._is_waiting = self._is_waiting, not calm(world, world.core)
            if self._is_waiting and not was_waiting:  # nodes also submit later, as when a backup becomes eligible
                self._limit = max(world.now, self._deadline) + self._patience.longest(world, world.core) + _SLACK
            if self._is_waiting:
                self._late = max(self._late, world.now - self._limit)

    def ended(self, world: World, core: Sequence[Host]) -> Iterator[str]:
        if not calm(world, core):
            for host in expected(world, core):
                for what in _awaited_by(world, host):
                    yield f"{host.name} is still waiting for {what}, although a quorum is connected"
        elif self._late and world.quorate(core):
            yield f"the last decision came {self._late / SECOND:.1f} s later than the view timeouts allow"
