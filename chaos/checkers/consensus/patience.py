"""Computes an upper bound on the time that view changes may take before the next block is decided.

Each failed view doubles the timeout of the next view. The bound allows one failed view for each voter that is unable
to act as leader. It allows two more views to account for the view change itself and for wrong clocks.
"""

from __future__ import annotations

from collections.abc import Sequence

from chaos.checkers.consensus.statements import persisted_statement
from chaos.simulator.host import Host, Running
from chaos.simulator.world import World
from consensus.bft.pacemaker import TimeoutBounds
from mesh.protocol.effects import Persist, RecordKind
from mesh.protocol.governance.replica_driver import ReplicaDriver
from wire.types import MessageType

MOST_DOUBLINGS = 16
_MORE = 2


class Patience:
    """Counts each host's failed consensus views, to bound the time until the next decision.

    Call `kept()` for every record that becomes durable.
    """

    def __init__(self) -> None:
        self._failed: dict[str, int] = {}

    def kept(self, process: Running, record: Persist) -> None:
        """Count a durable VIEW_CHANGE as a failed view. A durable block resets the count."""
        name = process.host.name
        if record.kind is RecordKind.BLOCK:
            self._failed[name] = 0
        kept = persisted_statement(record)
        if kept is not None and kept[1].kind is MessageType.VIEW_CHANGE:
            self._failed[name] = self._failed.get(name, 0) + 1

    def failed(self, host: Host) -> int:
        """Return the number of views that failed since `host` last saw a decision."""
        return self._failed.get(host.name, 0)

    def longest(self, world: World, core: Sequence[Host]) -> int:
        """Return an upper bound on the time that view changes may take before the hosts in `core` decide a block."""
        failed = max((self.failed(host) for host in core if host.process is not None), default=0)
        able = [h.home.swarm for h in core if h.process and h.honest and not h.rotten and world.speaks(h)]
        voters = world.ledger.chain.validators().validators
        return _views(core, failed, sum(voter.swarm not in able for voter in voters))

    def more(self, world: World, core: Sequence[Host], gone: int) -> int:
        """Return the extra time to allow for the next decision after views have failed.

        Each failed view increases the view timeout. The result is `longest()` minus the time that it would take to
        skip the stopped voters if no view had failed. `gone` is the number of stopped voters.
        """
        return max(0, self.longest(world, core) - _views(core, 0, gone))


def _views(core: Sequence[Host], failed: int, unable: int) -> int:
    base = max(
        (host.process.node.services.find(ReplicaDriver).replica.patience for host in core if host.process), default=0
    )
    doublings = (min(failed + number, MOST_DOUBLINGS) for number in range(unable + _MORE))
    return sum(min(TimeoutBounds().cap, base << power) for power in doublings)
