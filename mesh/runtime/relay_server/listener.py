"""A relay's TCP listener. It limits the resources that a connection can use before it is admitted.

A handshake costs the relay a few milliseconds of CPU. Each source network therefore has a handshake budget, and
handshakes that lead to admission do not count against it. A source with no budget left is disconnected immediately.
Only a few connections may wait for admission at a time. Each has a short deadline and a small byte limit. If too many
are waiting, a connection from the source with the most failed handshakes is closed.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any

import trio

from mesh.runtime.hardening.tcp import MeshTCP, source_network_of
from mesh.runtime.tokens import Tokens
from wire.types import KIB, MIB

MAX_WAITING = 32
WAIT_S = 10.0
NON_MEMBER_BYTES = 16 * KIB
PROOF_BYTES = 8 * MIB  # extra bytes for a connection that has presented the token and must prove the membership
BURST, PER_SECOND = 16, 0.2  # budget per source for handshakes that do not end in admission
MAX_PLACES = 4096


@dataclass(slots=True)
class _PendingConnection:
    stream: Any
    budget: Tokens
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    proves: bool = False


class RelayListener(MeshTCP):
    """A TCP transport that closes connections that are not admitted promptly."""

    def __init__(self, max_nodes: int, stats: Counter[str]) -> None:
        super().__init__(max_nodes, stats)
        self._stats = stats
        self._waiting: dict[tuple[str, int], _PendingConnection] = {}  # by remote address, oldest first
        self._budgets: dict[str, Tokens] = {}  # least recently used first

    @property
    def waiting(self) -> int:
        """The number of connections that are not admitted yet."""
        return len(self._waiting)

    def admit(self, remote: tuple[str, int]) -> None:
        """Lift the limits on the connection from `remote`, which has been admitted."""
        if pending := self._waiting.pop(remote, None):
            pending.scope.deadline = pending.stream.allowance = math.inf
            pending.budget.take(-1, trio.current_time())

    def expect_proof(self, remote: tuple[str, int]) -> None:
        """Raise the byte limit of the pending connection from `remote`, so that it can send a membership proof.

        The deadline by which the connection must be admitted stays the same.
        """
        if (pending := self._waiting.get(remote)) and not pending.proves:
            pending.proves = True
            pending.stream.allowance += PROOF_BYTES

    async def _serve(self, stream: Any, handler: Callable[[Any], Awaitable[None]]) -> None:
        remote, now = stream.get_remote_address(), trio.current_time()
        pending = _PendingConnection(stream, self._budget(source_network_of(remote), now))
        try:
            if pending.budget.level < 1 or remote in self._waiting:
                self._stats["connections_refused"] += 1
                return
            pending.budget.take(1, now)
            pending.scope.deadline, stream.allowance = now + WAIT_S, NON_MEMBER_BYTES
            self._waiting[remote] = pending
            if len(self._waiting) > MAX_WAITING:
                self._waiting.pop(min(self._waiting, key=self._credit)).scope.cancel()
            with pending.scope:
                await handler(stream)
            self._stats["strangers_dropped"] += pending.scope.cancelled_caught
        finally:
            if self._waiting.get(remote) is pending:
                del self._waiting[remote]
            await trio.aclose_forcefully(stream.stream)
            stream.gone.set()

    def _credit(self, remote: tuple[str, int]) -> int:
        return round(self._waiting[remote].budget.level)

    def _budget(self, place: str, now: float) -> Tokens:
        budget = self._budgets.pop(place, None) or Tokens(burst=BURST, rate=PER_SECOND, at=now)
        budget.take(0, now)
        self._budgets[place] = budget
        if len(self._budgets) > MAX_PLACES:
            del self._budgets[next(iter(self._budgets))]
        return budget
