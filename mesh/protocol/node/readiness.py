"""Decides whether this node is ready, so that a rolling update may move on to the next node.

`/readyz` reports the result. To be ready, a node must be operational and able to write. A worker has no further
requirements, so that losing a voter does not take the workers out of service.

A node that has a vote, or was started with `--expect`, must also meet these conditions:

- The fleet has its expected number of voters, and could tolerate losing one more, even one that relays connections.
- The node has synced the shared memory with every reachable voter.
- If the fleet has shared tasks, the node has a copy, and their log has completed the last change of voters.
- No second machine is using the keys of this node or of any voter.

A federation with one or two voters can never tolerate losing a voter. In that case, it is enough that all voters are
reachable.
"""

from __future__ import annotations

from collections.abc import Mapping

from consensus.governance.state import AUTOPILOT
from consensus.membership import Member
from consensus.quorum import SMALL_FEDERATION
from mesh.protocol.core.context import Context
from mesh.protocol.core.reachability import failure_tolerance, reach, relayed_voters
from mesh.protocol.core.service import Service
from mesh.protocol.discovery.clones import Clones
from mesh.protocol.lifecycle import Lifecycle
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.replication.anti_entropy import AntiEntropy
from mesh.protocol.replication.signing import Signing
from mesh.protocol.shared_log.service import SharedLog
from wire.time import SECOND, Instant
from zenmesh import results


class Readiness(Service):
    """Adds `readiness` to `status`."""

    def __init__(self, context: Context, signing: Signing, sync: AntiEntropy, clones: Clones, log: SharedLog) -> None:
        self._log = log
        self._context = context
        self._signing = signing
        self._sync = sync
        self._clones = clones
        # True until the node has a vote, or has found that no voter needs replacing.
        self._awaits_vote = context.config.autopilot and context.config.expect > 0

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        self.chain_grew(now, out)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        context = self._context
        if self._awaits_vote and context.admitted():
            voters = [member.swarm for member in context.chain.members() if member.certified_weight]
            self._awaits_vote = context.me.swarm not in voters and not all(map(context.links.of_swarm, voters))

    def status(self, now: Instant) -> Mapping[str, object]:
        reason = self.obstacle(now)
        return {
            "readiness": results.Readiness(ready=not reason, reason=reason or None, awaits_vote=self._awaits_vote)
        }

    def obstacle(self, now: Instant) -> str:
        """Return why this node is not ready, or "" if it is."""
        context = self._context
        me = context.chain.member(context.me.swarm)
        if me is None or context.lifecycle is not Lifecycle.OPERATIONAL:
            return f"this node is {context.lifecycle.value}"
        if context.backup() is not None:
            return ""
        if reason := self._signing.read_only_reason(now):
            return reason
        is_worker = context.chain.against_vote(me.swarm) and not context.config.expect
        return "" if is_worker or not context.chain.governed else self._voters_obstacle(me, now)

    def _voters_obstacle(self, me: Member, now: Instant) -> str:
        context, seen = self._context, reach(self._context, now)
        electorate, expect = context.chain.state.membership.electorate, context.config.expect
        for member in me, *(m for m in context.chain.members() if m.certified_weight):
            if finding := self._clones.finding_about(member.peer, now):
                return finding
        if seen.has_vote and not me.weight:
            return "this node is waiting to become a voter"
        if electorate < expect:
            return f"the fleet has only {electorate} of {expect} voters"
        away = [m.name for m in context.chain.members() if m.certified_weight and m.swarm not in seen.able]
        if away and not me.weight:
            reason = f"this node has no vote, and these voters are unavailable: {', '.join(away)}"
            if context.config.autopilot and expect and context.chain.standing.protocol_version >= AUTOPILOT:
                delay_s = context.config.replace_voter_after / SECOND
                reason += f". Autopilot replaces a voter that has been unreachable for {delay_s:g} s"
            return reason
        # One or two voters never tolerate a failure, so waiting would not help.
        if seen.refusal or not (failure_tolerance(context, now) or (me.weight and electorate < SMALL_FEDERATION)):
            cause = f", and these voters are unavailable: {', '.join(away)}" if away else ""
            cause += f", and {relayed}" if (relayed := relayed_voters(context, now)) else ""
            return f"no voter can be stopped: a decision requires {seen.needed} of {seen.total} voting weight{cause}"
        links = ((swarm, context.links.of_swarm(swarm)) for swarm in seen.able)
        behind = [
            context.name_of(swarm) for swarm, link in links if link and not self._sync.has_synced_with(link.peer)
        ]
        if behind:
            return f"this node is still syncing with {', '.join(behind)}"
        return "" if self._log.has_copy and self._log.is_settled else "the voters are still copying the shared tasks"
