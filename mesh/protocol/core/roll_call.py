"""Pings the voters to confirm a quorum before running a command that commits this swarm, such as a vote.

In a large federation most links are not pinged regularly, so a member can count as reachable although its last
response is old. That is good enough for `status`, but a node that has just been partitioned off must not accept a
vote. The command therefore waits until the pings show whether a quorum is reachable. To stay within the control API's
timeout, the command fails if this takes longer than `roll_call_patience`.
"""

from __future__ import annotations

from functools import partial

from mesh.protocol.commands import FailureKind, Operation, not_now
from mesh.protocol.core.context import Context
from mesh.protocol.core.reachability import REMEDY, answered_lately, in_reach
from mesh.protocol.core.service import OnCommand
from mesh.protocol.outbox import Outbox
from wire.ids import SwarmId
from wire.time import Instant, seconds

_RECHECK = seconds(0.02)


def after_roll_call(context: Context, handle: OnCommand, *, fresh_pings: bool = False) -> OnCommand:
    """Wrap the command handler `handle` so that it runs only after pings have confirmed that a quorum is reachable.

    If `fresh_pings` is true, only responses to pings that were sent after the command arrived count as confirmation.
    """

    def answered(swarm: SwarmId, asked: Instant, now: Instant) -> bool:
        link = context.links.of_swarm(swarm)
        return link.acked >= asked if fresh_pings and link is not None else answered_lately(context, swarm, now)

    def attempt(request_id: int, operation: Operation, asked: Instant, now: Instant, out: Outbox) -> None:
        voters = context.chain.validators()
        presumed = [voter.swarm for voter in voters.validators if in_reach(context, voter.swarm, now)]
        certain = [swarm for swarm in presumed if answered(swarm, asked, now)]
        if voters.is_quorum(certain) or not voters.is_quorum(presumed):
            handle(request_id, operation, now, out)
            return
        silent = [swarm for swarm in presumed if swarm not in certain]
        if now >= asked + context.config.roll_call_patience:
            why = f"no response from {', '.join(map(context.name_of, silent))}; {REMEDY}"
            out.reply(request_id, not_now("nothing was changed", why, FailureKind.NO_QUORUM))
            return
        for link in context.links.members():
            if link.queen and link.swarm in silent:
                context.links.ask(link.peer, now)
        context.timers.set(("roll call", request_id), now + _RECHECK, partial(attempt, request_id, operation, asked))

    return lambda request_id, operation, now, out: attempt(request_id, operation, now, now, out)
