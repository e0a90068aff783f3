"""Proposes the current rules in a federation that was created with older ones.

The proposal is an ordinary `set_protocol_version`, so each voter's `[voting]` settings decide its ballot. Proposals
are rare:

- A voter proposes only while it reaches a quorum that runs this release. A voter on the previous release would leave
  the ballot to its operator.
- Rules that would stop the previous release are proposed only when they are needed, and this voter has seen every
  member, backup and relay on this release. They begin without eligible backups, so they also wait for a takeover.
- The voters take turns, and none proposes while such a proposal is undecided.
- After a rejected or expired one, all wait for `PAUSE_MS`. The chain records that, so it outlasts a restart.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from consensus.governance.proposals import Choice, Subject
from mesh.protocol.core.context import Context
from mesh.protocol.core.reachability import in_reach, reach
from mesh.protocol.core.service import Service
from mesh.protocol.core.versions import COMMON_RULES, not_upgraded, proposed_rules, routine_rules, wanted_rules
from mesh.protocol.governance.deferred import ADOPTION
from mesh.protocol.governance.voting import Voting
from mesh.protocol.lifecycle import Lifecycle
from mesh.protocol.outbox import Outbox
from wire.errors import Overloaded, RemoteError
from wire.ids import PeerId, SwarmId
from wire.time import Instant, seconds
from zenmesh.codes import Code, Coded

PERIOD = seconds(5)
TURN = 2 * PERIOD  # longer than a period, because the voters do not check at the same time
PAUSE_MS = 30 * 24 * 3600 * 1000
MAX_NAMED = 8


class RulesUpgrade(Service):
    """Checks periodically whether this voter should propose newer rules, while the federation needs them."""

    def __init__(self, context: Context, voting: Voting) -> None:
        self._context = context
        self._voting = voting
        self._due_since: Instant | None = None

    def begin(self, now: Instant, out: Outbox) -> None:
        self._schedule(now)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        if self._context.timers.when("rules upgrade") is None:
            self._schedule(now)

    def warnings(self, now: Instant) -> Iterator[str]:
        context, wanted = self._context, wanted_rules(self._context)
        is_concerned = context.own_backups() or context.chain.validators().validator(context.me.swarm)
        if not is_concerned or wanted <= max(COMMON_RULES, context.chain.standing.protocol_version):
            return
        names = not_upgraded(context)
        named = ", ".join(names[:MAX_NAMED])
        more = f" and {len(names) - MAX_NAMED} more" if len(names) > MAX_NAMED else ""
        if names:
            yield Coded(
                Code.OLD_RULES,
                f"until the federation adopts rules version {wanted}, a queen cannot write while its backup is down."
                f" The voters adopt it once they have seen these nodes on this release: {named}{more}."
                " Upgrade and start them, or run `zenmesh federation upgrade` on each voter",
            )

    def _schedule(self, now: Instant) -> None:
        context, config = self._context, self._context.config
        is_willing = config.proposes_rules and config.voting.choice(ADOPTION) not in (Choice.REJECT, Choice.ABSTAIN)
        if is_willing and context.chain.standing.protocol_version < wanted_rules(context) <= config.rules:
            context.timers.set("rules upgrade", now + PERIOD, self._check)

    def _check(self, now: Instant, out: Outbox) -> None:
        context, voters = self._context, self._upgraded_voters(now)
        could_pass = context.me.swarm in voters and context.chain.validators().is_quorum(voters)
        version = routine_rules(context)
        for proposal in self._voting.undecided():
            if proposed_rules(proposal.body) == version:  # its proposer may have seen the last node first
                self._voting.reconsider(proposal, now, out)
        if not could_pass or not self._is_due(version, now):
            self._due_since = None
        else:
            self._due_since = now if self._due_since is None else self._due_since
            if now >= self._due_since + sorted(voters).index(context.me.swarm) * TURN:
                self._propose(version, now, out)
        self._schedule(now)

    def _upgraded_voters(self, now: Instant) -> list[SwarmId]:
        """Return the reachable voters that would vote by themselves."""
        context = self._context
        members = context.chain.state.membership.everyone
        able = reach(context, now).able
        return [swarm for swarm in able if not context.links.runs_previous_release(members[swarm].peer)]

    def _is_due(self, version: int, now: Instant) -> bool:
        context, standing = self._context, self._context.chain.standing
        if standing.protocol_version >= version or context.lifecycle is not Lifecycle.OPERATIONAL:
            return False
        if version > COMMON_RULES and self._expects_takeover(now):
            return False
        since_ms = context.chain_ms(now) - PAUSE_MS
        decided = [outcome.proposal for outcome in standing.outcomes.values() if outcome.time_ms > since_ms]
        asked = self._voting.undecided() + decided
        is_asked = any(proposed_rules(one.body) == version for one in asked)
        return self._voting.refusal("", now) is None and not is_asked

    def _expects_takeover(self, now: Instant) -> bool:
        """Whether a voter's queen is unreachable, and one of its backups is not."""
        context = self._context
        voters = (context.chain.state.membership.everyone[swarm] for swarm in context.voters_near())
        away = (member for member in voters if not in_reach(context, member.swarm, now))
        return any(context.links.is_established(PeerId(one.peer)) for member in away for one in member.backups)

    def _propose(self, version: int, now: Instant, out: Outbox) -> None:
        deadline_s = self._context.config.admission_deadline_s  # a voter may leave the ballot to its operator
        with suppress(RemoteError, Overloaded):  # tried again at the next check
            self._voting.open(Subject.FEDERATION_POLICY, ADOPTION, {"version": version}, deadline_s, now, out)
