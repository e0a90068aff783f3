"""Tracks *warm* conversations, whose agent process stays paused between turns with its workspace in place.

    turn ends ──pause──► files and history are packed ──► warm ──the next turn of this checkpoint──► resumed
                                                            └──anything else──► killed; the workspace is kept

A warm agent is still available: the node may give it any task. `run/lines.py` pauses and stops the process. This
module lets the rest of the node *recall* a workspace, which makes its agent stop the process and cache the files.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

import trio

from lending.workspaces.kept_workspaces import Key


@dataclass(eq=False)
class Hold:
    """Records that an agent is keeping a conversation's workspace in its directories between turns.

    The callback `wake` wakes the agent when it must release the workspace.
    """

    key: Key
    wake: Callable[[], None]
    is_recalled: bool = False
    released: trio.Event = field(default_factory=trio.Event)
    owner: str = ""  # see `RunTask.owner`


class WarmWorkspaces:
    """Tracks which workspaces are held by the warm agents of a node."""

    def __init__(self) -> None:
        self.allowed = True
        self._holds: list[Hold] = []

    def hold(self, key: Key, wake: Callable[[], None], owner: str = "") -> Hold:
        """Record that an agent is keeping the workspace `key` in its directories."""
        self._holds.append(hold := Hold(key, wake, is_recalled=not self.allowed, owner=owner))
        return hold

    def release(self, hold: Hold) -> None:
        """Release the hold, once the workspace is cached or the next turn has taken it. This is idempotent."""
        self._holds = [other for other in self._holds if other is not hold]
        hold.released.set()

    async def recall(self, key: Key) -> None:
        """Ask the agent that holds the workspace `key` to release it, and wait until the workspace is released.

        This is needed when a different agent receives the conversation's next turn.
        """
        for hold in [hold for hold in self._holds if hold.key == key]:
            _recall(hold)
            await hold.released.wait()

    def recall_of(self, covers: Callable[[str], bool]) -> None:
        """Stop the warm processes whose owner matches the predicate `covers`."""
        for hold in self._holds:
            if covers(hold.owner):
                _recall(hold)

    def recall_all(self) -> None:
        """End all warm processes."""
        for hold in self._holds:
            _recall(hold)

    def allow(self, allowed: bool) -> None:
        """Allow or forbid warm agents. Forbidding them also ends all warm processes."""
        self.allowed = allowed
        if not allowed:
            self.recall_all()


def _recall(hold: Hold) -> None:
    hold.is_recalled = True
    hold.wake()
