"""Queens that restart inside a view can leave it, even if no node can resend its NEW_VIEW."""

from __future__ import annotations

import pytest

from tests.support.replica_group import Member, ReplicaGroup
from wire.types import MessageType

VOTES = (MessageType.PREPARE, MessageType.COMMIT)


class SecondView:
    """Four queens in view 1, whose leader is now silent. `late` got its NEW_VIEW and voted, but sent no
    VIEW_CHANGE.
    """

    def __init__(self) -> None:
        self.group = group = ReplicaGroup(4)
        by_swarm = {member.swarm: name for name, member in group.members.items()}
        replica = group.members[group.names[0]].replica
        self.first, self.silent = by_swarm[replica.leader().swarm], by_swarm[replica.leader(1).swarm]
        self.honest = [name for name in group.names if name != self.silent]
        self.late = next(name for name in self.honest if name != self.first)
        group.filter = self._lost
        group.put(1, voters=self.honest, at=[name for name in self.honest if name != self.late])
        assert group.run_until(self._voted, limit_s=30)
        group.filter = lambda source, target, kind, body: None if source.name == self.silent else body
        group.crash(self.silent)

    def _lost(self, source: Member, target: Member, kind: MessageType, body: bytes) -> bytes | None:
        """Drop messages so that the first proposal fails, `late` gets no VIEW_CHANGE, and view 1 decides nothing."""
        proposes = kind is MessageType.PRE_PREPARE and self.first in (source.name, target.name)
        changes = kind is MessageType.VIEW_CHANGE and target.name == self.late
        return None if proposes or changes or (kind in VOTES and source.name == self.silent) else body

    def _voted(self) -> bool:
        member = self.group.members[self.late]
        return member.replica.view == 1 and bool(member.replica.records())


@pytest.mark.parametrize("restarted", [(0, 1, 2), (0, 1), (0, 2), (1, 2), (0,), (1,), (2,)])
def test_consensus_resumes_after_any_set_of_queens_restarts(restarted: tuple[int, ...]) -> None:
    scene = SecondView()
    group, names = scene.group, [scene.honest[number] for number in restarted]
    for name in names:
        group.crash(name)
    group.run(1)  # the messages in flight are lost
    for name in names:
        group.restart(name)
    height = max(group.members[name].chain.height for name in scene.honest)
    group.put(2, voters=scene.honest, at=scene.honest)
    assert group.run_until(
        lambda: min(group.members[name].chain.height for name in scene.honest) > height, limit_s=15
    )
