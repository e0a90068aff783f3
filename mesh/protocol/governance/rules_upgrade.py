"""Proposes the current rules in a federation that was created with older ones.

The proposal is an ordinary `set_protocol_version`, so each voter's `[voting]` settings decide its ballot. Proposals
are rare:

- A voter proposes only while it reaches a quorum that runs this release. A voter on the previous release would leave
  the ballot to its operator.
- The voters take turns, and none proposes while such a proposal is undecided.
- After a rejected or expired one, all wait for `PAUSE_MS`. The chain records that, so it outlasts a restart.
"""

from __future__ import annotations

from contextlib import suppress

from consensus.governance.proposals import Choice, Subject
from mesh.protocol.core.context import Context
from mesh.protocol.core.reachability import reach
from mesh.protocol.core.service import Service
from mesh.protocol.core.versions import COMMON_RULES, is_routine_upgrade
from mesh.protocol.governance.deferred import ADOPTION
from mesh.protocol.governance.voting import Voting
from mesh.protocol.lifecycle import Lifecycle
from mesh.protocol.outbox import Outbox
from wire.errors import Overloaded, RemoteError
from wire.ids import SwarmId
from wire.time import Instant, seconds

PERIOD = seconds(5)
TURN = 2 * PERIOD  # longer than a period, because the voters do not check at the same time
PAUSE_MS = 30 * 24 * 3600 * 1000


class RulesUpgrade(Service):
    """Checks periodically whether this voter should propose `COMMON_RULES`, until the federation uses them."""

    def __init__(self, context: Context, voting: Voting) -> None:
        self._context = context
        self._voting = voting
        self._due_since: Instant | None = None

    def begin(self, now: Instant, out: Outbox) -> None:
        self._schedule(now)

    def _schedule(self, now: Instant) -> None:
        context, config = self._context, self._context.config
        is_willing = config.proposes_rules and config.voting.choice(ADOPTION) not in (Choice.REJECT, Choice.ABSTAIN)
        if is_willing and context.chain.standing.protocol_version < COMMON_RULES <= config.rules:
            context.timers.set("rules upgrade", now + PERIOD, self._check)

    def _check(self, now: Instant, out: Outbox) -> None:
        context, voters = self._context, self._upgraded_voters(now)
        could_pass = context.me.swarm in voters and context.chain.validators().is_quorum(voters)
        if not could_pass or not self._is_due(now):
            self._due_since = None
        else:
            self._due_since = now if self._due_since is None else self._due_since
            if now >= self._due_since + sorted(voters).index(context.me.swarm) * TURN:
                self._propose(now, out)
        self._schedule(now)

    def _upgraded_voters(self, now: Instant) -> list[SwarmId]:
        """Return the reachable voters that would vote by themselves."""
        context = self._context
        members = context.chain.state.membership.everyone
        able = reach(context, now).able
        return [swarm for swarm in able if not context.links.runs_previous_release(members[swarm].peer)]

    def _is_due(self, now: Instant) -> bool:
        context, standing = self._context, self._context.chain.standing
        if standing.protocol_version >= COMMON_RULES or context.lifecycle is not Lifecycle.OPERATIONAL:
            return False
        since_ms = context.chain_ms(now) - PAUSE_MS
        decided = [outcome.proposal for outcome in standing.outcomes.values() if outcome.time_ms > since_ms]
        asked = self._voting.undecided() + decided
        return self._voting.refusal("", now) is None and not any(is_routine_upgrade(one.body) for one in asked)

    def _propose(self, now: Instant, out: Outbox) -> None:
        deadline_s = self._context.config.admission_deadline_s  # a voter may leave the ballot to its operator
        with suppress(RemoteError, Overloaded):  # tried again at the next check
            self._voting.open(Subject.FEDERATION_POLICY, ADOPTION, {"version": COMMON_RULES}, deadline_s, now, out)
