"""Tracks the once-only effects that this node's agents are performing, and enforces their timeouts.

Once this node reports that an agent has stopped, the borrower allows another attempt to perform the effect
(`borrower/steps/grants.py`). A grant is therefore kept until the agent has ended the action or the run, even if the
lease ends earlier. Nothing is stored on disk, because agents do not outlive their node.
"""

from __future__ import annotations

from collections.abc import KeysView
from functools import partial
from typing import NamedTuple

from lending.protocol.effects.agent_io import StopRun
from lending.protocol.lender.roster import borrower_of
from lending.protocol.messages.task_messages import EffectRequest
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct
from mesh.protocol.effects import Instruct
from mesh.protocol.outbox import Outbox
from mesh.protocol.trace import TraceKind
from wire.time import MILLISECOND, Instant
from wire.types import MessageType

MAX_RUNS = 1000  # runs whose `done` reports are kept for resending, in case a failing connection lost them
MAX_REPORTS = 4  # reports kept per run, the newest ones


class _Grant(NamedTuple):
    agent: str
    request: EffectRequest


class HeldGrants:
    """Tracks the effect grants that this node's runs hold, by run name and effect key."""

    def __init__(self, context: Context, direct: Direct) -> None:
        self._context = context
        self._direct = direct
        self._held: dict[str, dict[str, _Grant]] = {}
        self._done: dict[str, list[EffectRequest]] = {}

    def has(self, name: str) -> bool:
        """Return True if the run's agent may be performing an effect."""
        return name in self._held

    def holders(self) -> KeysView[str]:
        """Return the names of the runs whose agents may be performing an effect."""
        return self._held.keys()

    def add(self, name: str, agent: str, request: EffectRequest, now: Instant) -> None:
        """Record that an agent has been granted an effect, and start the grant's timeout."""
        self._remove(name, request.key)
        self._held.setdefault(name, {})[request.key] = _Grant(agent, request)
        if request.timeout_ms:
            at = now + request.timeout_ms * MILLISECOND
            self._context.timers.set(("grant", name, request.key), at, partial(self._kill, name, request.timeout_ms))

    def discard(self, name: str, key: str) -> bool:
        """Drop a grant whose completion is reported as a step. Return False if the run does not hold it."""
        return self._remove(name, key) is not None

    def finish(self, name: str, key: str, now: Instant, out: Outbox) -> bool:
        """Report to the borrower that the run has completed the effect `key`. Return True if it held the grant."""
        report = EffectRequest(name.rpartition("@")[0], key, 0, done=True)
        self._done[name] = [*self._done.get(name, ()), report][-MAX_REPORTS:]
        if len(self._done) > MAX_RUNS:
            del self._done[next(iter(self._done))]
        self._direct.send(borrower_of(name), MessageType.EFFECT, report, now, out)
        out.trace(TraceKind.EFFECT, run=report.run, step="completed", key=key)
        return self.discard(name, key)

    def repeat_done(self, name: str, now: Instant, out: Outbox) -> None:
        """Resend a run's latest reports of completed effects. Call this before resending the run's result."""
        for report in self._done.get(name, ()):
            self._direct.send(borrower_of(name), MessageType.EFFECT, report, now, out)

    def release(self, name: str, key: str, now: Instant, out: Outbox) -> None:
        """Release an effect grant after the agent has stopped, and notify the borrower.

        This is used when it is unknown whether the agent completed the effect.
        """
        grant, borrower = self._remove(name, key), borrower_of(name)
        if grant is None:
            return
        out.trace(TraceKind.EFFECT, run=grant.request.run, step="released", key=key)
        report = EffectRequest(grant.request.run, key, grant.request.number, released=True)
        self._direct.send(borrower, MessageType.EFFECT, report, now, out)

    def release_run(self, name: str, now: Instant, out: Outbox) -> None:
        """Release all effect grants of a run, after its agent has stopped working on it."""
        for key in list(self._held.get(name, ())):
            self.release(name, key, now, out)

    def release_agent(self, agent: str, now: Instant, out: Outbox) -> None:
        """Release the grants of an agent that is idle or has exited."""
        for name in [name for name, held in self._held.items() if any(one.agent == agent for one in held.values())]:
            self.release_run(name, now, out)

    def _remove(self, name: str, key: str) -> _Grant | None:
        held = self._held.get(name, {})
        if (grant := held.pop(key, None)) is not None:
            self._context.timers.cancel(("grant", name, key))
            if not held:
                del self._held[name]
        return grant

    def _kill(self, name: str, timeout_ms: int, now: Instant, out: Outbox) -> None:
        why = f"a once-only action exceeded its timeout of {timeout_ms / 1000:g} s, so the agent was killed"
        out.add(Instruct(order=StopRun(run=name, kill_reason=why)))
