"""Property S15: a node in a minority refuses to propose, vote or leave.

Such a request may succeed only if the node could reach a quorum of the epoch's voters, counting itself, at some point
between the request and the reply. It is not enough to check at the time of the reply, because the node may have
fetched a block that started a new epoch by then.

A peer counts as unreachable once it has been silent for the profile's `contact_window`. A separate checker,
`certified`, verifies that no block is decided without a quorum.
"""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checkers.base import Checker, PerProcess
from chaos.simulator.host import Running
from chaos.simulator.reference_chain import quorum
from chaos.simulator.world import World
from consensus.validators import Validator
from mesh.protocol.commands import Leave, Operation, Propose, Resign, Success, Vote
from mesh.protocol.effects import Effect, Reply
from mesh.protocol.events import InEvent, MessageReceived
from wire.ids import PeerId

_PROMISES = (Propose, Vote, Leave, Resign)


class MinorityRefuses(Checker):
    """Checks that a node without a quorum refuses to propose, vote or leave.

    For each process, the checker records the requests that the process received and when it last heard from each
    peer. Times are measured on the process's own clock.
    """

    name = "alone"
    judges = (Reply,)

    def __init__(self) -> None:
        self._heard: PerProcess[dict[PeerId, int]] = PerProcess(dict)
        self._alone: PerProcess[dict[int, str]] = PerProcess(dict)  # requests that have had no quorum so far
        self._any = False  # True once `_alone` got an entry; most runs have none

    def stepped(self, world: World, process: Running, event: InEvent) -> None:
        if isinstance(event, MessageReceived):
            self._heard.of(process)[event.peer] = process.host.clocks.monotonic(world.now)
        alone = self._alone.of(process) if self._any else None
        if alone and not self._lacks(world, process):
            alone.clear()

    def asking(self, world: World, process: Running, request: int, operation: Operation) -> None:
        is_kept = isinstance(operation, Vote) and operation.keep
        if isinstance(operation, _PROMISES) and not is_kept and self._lacks(world, process):
            self._alone.of(process)[request] = type(operation).__name__.lower()
            self._any = True

    def releasing(self, world: World, process: Running, effect: Effect) -> Iterator[str]:
        what = self._alone.of(process).pop(effect.request_id, None) if isinstance(effect, Reply) else None
        if what is None or not isinstance(effect, Reply) or not isinstance(effect.outcome, Success):
            return
        lacks = self._lacks(world, process)
        if lacks and not process.host.byzantine:
            yield f"the node accepted {what} without a quorum: only {lacks} is reachable"

    def _lacks(self, world: World, process: Running) -> str:
        """Check whether `process` can reach a quorum of voters, and return "" if it can.

        Otherwise, return a description of the weight that it can reach, such as "2 of 5 voting weight".
        """
        context = process.node.context
        heard, now = self._heard.of(process), process.host.clocks.monotonic(world.now)
        voters = context.chain.validators()
        weight = 0
        for voter in voters.validators:
            at = heard.get(_node_of(world, voter))
            near = at is not None and now - at <= context.config.profile.contact_window
            weight += voter.weight if near or voter.swarm == context.me.swarm else 0
        return f"{weight} of {voters.total} voting weight" if weight < quorum(voters) else ""


def _node_of(world: World, voter: Validator) -> PeerId:
    """Return the node that holds a voter's key: the swarm's first queen or a backup."""
    hosts = (host for host in world.hosts.values() if host.home.swarm == voter.swarm)
    return next((host.peer for host in hosts if host.home.queen.public == voter.key), world.owner(voter.swarm).peer)
