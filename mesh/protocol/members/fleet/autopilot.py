"""Keeps a fleet at `--expect` voters, and expires its dead workers. This service is active only with `--autopilot`.

Every change is an ordinary proposal, so it requires a quorum. A voter approves a proposal only if its own
`Observations` justify it. A voter that disagrees casts no vote, because it may agree a moment later. An undecided
proposal expires after `DEADLINE_S`. The short deadline also prevents a dishonest proposer from collecting approvals
from unrelated outages.

Any voter may propose a change. To avoid duplicates, the voters take turns in the order of their swarm IDs.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass

import msgspec

from consensus.governance.actions import Details, read_details
from consensus.governance.autopilot import (
    EXPIRE_WORKERS,
    MAX_WORKERS,
    READMIT_WORKERS,
    REPLACE_VOTER,
    RESTORE_MAJORITY,
    ExpireWorkers,
    ReadmitWorkers,
    ReplaceVoter,
    RestoreMajority,
    can_expire,
    can_return,
    voters_digest,
)
from consensus.governance.proposals import Choice, Proposal, ProposalId, Subject
from consensus.governance.state import AUTOPILOT
from consensus.governance.tally import Status
from consensus.quorum import SMALL_FEDERATION, QuorumSetting
from mesh.protocol.commands import Vote
from mesh.protocol.core.context import Context
from mesh.protocol.core.reachability import reach
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.effects import Excuse
from mesh.protocol.governance.voting import Voting
from mesh.protocol.members.fleet.holder import Holder
from mesh.protocol.members.fleet.notices import StandbyOffered, WorkerReturned
from mesh.protocol.members.fleet.observations import PERIOD, Observations
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.shared_log.service import SharedLog
from wire.errors import Overloaded, RemoteError
from wire.ids import SwarmId
from wire.time import SECOND, Instant, seconds
from zenmesh.codes import Code, Coded

DEADLINE_S = 30
_TURN = seconds(2)  # each voter waits this long for each voter before it
_MOST_DOUBLINGS = 4  # the pause after a failed proposal grows to 8 minutes
_RETURN_LIFE = seconds(60)  # a worker that is still waiting asks again within this time
_CHECKS = 8  # a worker that is not a neighbour is dialled at most this many times per `expire_worker_after`
_CHECKS_PER_PERIOD = 8
_REASON = "by autopilot"


@dataclass(slots=True)
class _Attempt:
    """This voter's progress with one kind of change. `proposal` is its latest proposal."""

    next_try: Instant
    proposal: ProposalId | None = None
    failures: int = 0


class Autopilot(Service):
    """Proposes and approves the replacement of voters, and the expiry and return of workers."""

    def __init__(self, context: Context, holder: Holder, voting: Voting, log: SharedLog) -> None:
        self._log = log
        self._context = context
        self._holder = holder
        self._voting = voting
        self.observed = Observations(context)
        self._attempts: dict[str, _Attempt] = {}  # by action
        self._returned: dict[SwarmId, Instant] = {}  # expired workers that have proven the secret, and when
        self._checked: dict[SwarmId, Instant] = {}  # absent workers that are not neighbours, and their last dial

    def notices(self) -> Mapping[type, OnNotice]:
        return {
            StandbyOffered: lambda offer, now, out: self.observed.offered(offer.swarm, now),
            WorkerReturned: self._on_returned,
        }

    def begin(self, now: Instant, out: Outbox) -> None:
        if self._context.config.autopilot:
            self._context.timers.set("autopilot", now + PERIOD, self._tick)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        if self._is_active() and self._context.chain.standing.open:
            self._context.timers.set("autopilot votes", now, self._vote)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        if link.swarm is None or not link.queen:
            return
        member = self._context.chain.member(link.swarm)
        if member is not None and can_expire(member):
            self.observed.absent.pop(link.swarm, None)
        if self._checked.pop(link.swarm, None) is not None and not link.inbound:
            out.disconnect(
                link.peer,
                "closing a connection that was opened only to check that the node is running",
                Excuse.NO_ROOM,
            )

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        if link.swarm is not None and link.queen:
            self.observed.disconnected(link.swarm)

    def warnings(self, now: Instant) -> Iterator[str]:
        context, config = self._context, self._context.config
        if config.autopilot and self._holder.votes and context.chain.standing.protocol_version < AUTOPILOT:
            yield Coded(
                Code.OLD_RULES,
                f"--autopilot has no effect until the federation uses rules version {AUTOPILOT}: if the voters do"
                f" not adopt it by themselves, run `zenmesh federation upgrade{config.home_option}` on each voter",
            )
        if self._is_active() and not self.observed.stable:
            for swarm in self._lost_voters():
                yield Coded(
                    Code.VOTERS_MISSING,
                    f"the voter {context.name_of(swarm)} is unavailable, and no machine can replace it: start a"
                    f" machine with --expect {config.expect} --autopilot",
                )

    def _is_active(self) -> bool:
        return self._holder.has_autopilot and self._holder.votes

    def _on_returned(self, returned: WorkerReturned, now: Instant, out: Outbox) -> None:
        self._returned[returned.swarm] = now

    # steps

    def _tick(self, now: Instant, out: Outbox) -> None:
        self._context.timers.set("autopilot", now + PERIOD, self._tick)
        if not self._is_active():
            self.observed.clear()
            return
        self.observed.update(now)
        self._check_distant_workers(now, out)
        if self._voting.refusal("", now) is not None:
            return
        changes = dict(self._needed_changes(now))
        self._attempts = {action: one for action, one in self._attempts.items() if action in changes}
        for action, details in changes.items():
            self._propose(action, details, now, out)
        self._vote(now, out)

    def _check_distant_workers(self, now: Instant, out: Outbox) -> None:
        """Dial seemingly absent workers that are not this node's neighbours, to see whether they are running.

        This node keeps no link to such workers, so without this check it would propose expiring even the healthy
        ones.
        """
        context, limit = self._context, self._context.config.expire_worker_after
        near = set(context.neighbours())
        overdue = [swarm for swarm in self._absent_workers(limit // 2) if swarm not in near]
        self._checked = {swarm: self._checked[swarm] for swarm in overdue if swarm in self._checked}
        due = [swarm for swarm in overdue if now >= self._checked.get(swarm, now - limit) + limit // _CHECKS]
        for swarm in sorted(due, key=lambda swarm: self._checked.get(swarm, 0))[:_CHECKS_PER_PERIOD]:
            self._checked[swarm] = now
            context.dialer.visit([context.chain.state.membership.everyone[swarm].peer], out)

    def _propose(self, action: str, details: Details, now: Instant, out: Outbox) -> None:
        """Propose a membership change if it is this voter's turn. The retry delay doubles after each failure."""
        context, secret = self._context, self._holder.secret
        assert secret is not None, "autopilot requires a fleet secret"
        attempt = self._attempts.get(action)
        outcome = context.chain.standing.outcomes.get(attempt.proposal or b"") if attempt else None
        if attempt is None or (outcome is not None and outcome.status is Status.APPROVED and not outcome.void):
            ahead = sum(swarm < context.me.swarm for swarm in reach(context, now).able)
            attempt = self._attempts[action] = _Attempt(now + ahead * _TURN)
        if now < attempt.next_try:
            return
        if attempt.failures:
            details = self._varied(details, attempt.failures)
        with suppress(RemoteError, Overloaded):  # tried again in the next period
            attempt.proposal = self._voting.open(
                Subject.FEDERATION_POLICY,
                action,
                msgspec.to_builtins(details),
                DEADLINE_S,
                now,
                out,
                secret.proposal_id,
            )
            attempt.next_try = now + (DEADLINE_S * SECOND << min(attempt.failures, _MOST_DOUBLINGS))
            attempt.failures += 1

    def _varied(self, details: Details, failures: int) -> Details:
        """Return a randomized variant of a failed membership change, for the next attempt.

        The change may have failed because other voters disagree about one of the members involved. When expiring
        workers, the variant covers a smaller random subset of them. When replacing a voter, it picks the outgoing and
        incoming voters at random.
        """
        rng = self._context.rng
        match details:
            case ExpireWorkers(swarms=swarms):
                return ExpireWorkers(swarms=tuple(rng.sample(swarms, max(1, len(swarms) >> failures))))
            case ReplaceVoter(old=old, voters=voters):
                old = old and rng.choice(self._lost_voters()).hex()
                return ReplaceVoter(old=old, new=rng.choice(self._successors()).hex(), voters=voters)
            case _:
                return details

    def _vote(self, now: Instant, out: Outbox) -> None:
        context = self._context
        if not self._is_active():
            return
        self.observed.update(now)
        for entry in list(context.chain.standing.open.values()):
            if context.me.swarm not in entry.ballots and self.approves(entry.proposal, now):
                vote = Vote(proposal=entry.proposal.id.hex(), choice=Choice.APPROVE.name, reason=_REASON)
                self._voting.vote(vote, now, out)

    # decisions

    def approves(self, proposal: Proposal, now: Instant) -> bool:
        """Whether this voter's own observations justify an open proposal."""
        body, config, secret = proposal.body, self._context.config, self._holder.secret
        if secret is None or not secret.marks(body):
            return False
        if body.deadline_ms > self._context.chain_ms(now) + 2_000 * DEADLINE_S:
            return False
        match read_details(body.subject, body.action, body.details):
            case ReplaceVoter(old=old, new=new, voters=voters):
                is_current = voters == voters_digest(self._context.chain.state.membership)
                is_free = self._has_vacancy() if old is None else bytes.fromhex(old) in self._lost_voters()
                return is_current and is_free and bytes.fromhex(new) in self._successors()
            case ExpireWorkers(swarms=swarms):
                return set(map(bytes.fromhex, swarms)) <= set(self._absent_workers(config.expire_worker_after))
            case ReadmitWorkers():
                return True  # as with an admission, the proposer has verified that they know the secret
            case RestoreMajority(voters=voters) if self._restoring_only_ends_epoch():
                return voters == voters_digest(self._context.chain.state.membership)
            case details:
                return isinstance(details, RestoreMajority) and self._needs_majority_rule()

    def _needed_changes(self, now: Instant) -> Iterator[tuple[str, Details]]:
        """Yield the action and details of each change that this voter would propose now."""
        membership, limit = self._context.chain.state.membership, self._context.config.expire_worker_after
        lost, successors = self._lost_voters(), self._successors()
        if successors and (lost or self._has_vacancy()):
            old = lost[0].hex() if lost else None
            yield REPLACE_VOTER, ReplaceVoter(old=old, new=successors[0].hex(), voters=voters_digest(membership))
        # Wait a little longer than required. The other voters then agree, and one proposal covers many workers.
        if self._absent_workers(limit + limit // 10):
            yield EXPIRE_WORKERS, ExpireWorkers(swarms=_batch(self._absent_workers(limit)))
        self._returned = {
            swarm: at
            for swarm, at in self._returned.items()
            if now < at + _RETURN_LIFE and can_return(membership, swarm)
        }
        if self._returned:
            yield READMIT_WORKERS, ReadmitWorkers(swarms=_batch(list(self._returned)))
        # A voter that may have lost votes abstains until the next epoch, and a stable fleet would never begin one.
        if self._needs_majority_rule() or (self._context.abstains and self._restoring_only_ends_epoch()):
            yield RESTORE_MAJORITY, RestoreMajority(voters=voters_digest(membership))

    def _lost_voters(self) -> list[SwarmId]:
        """Return the voters that have been absent for long enough to be replaced."""
        config, absent = self._context.config, self.observed.absent
        voters = (member.swarm for member in self._context.chain.members() if member.certified_weight)
        return [swarm for swarm in voters if config.expect and absent.get(swarm, 0) >= config.replace_voter_after]

    def _successors(self) -> list[SwarmId]:
        """Return the standby machines that may become voters, in descending order of time spent healthy.

        There are none until the shared log has completed the previous change of voters.
        """
        config, stable = self._context.config, self.observed.stable
        needed = min(config.stabilization, config.replace_voter_after)
        ready = [swarm for swarm in stable if stable[swarm] >= needed]
        return sorted(ready, key=lambda swarm: -stable[swarm]) if self._log.is_settled else []

    def _has_vacancy(self) -> bool:
        """Whether an established fleet has fewer voters than `--expect`, and can add a voter now.

        Return False while any voter is absent: adding a voter enlarges the quorum, which could then depend on the new
        voter. Also return False while the fleet is being founded, because `FleetVotes` adds the initial voters.
        """
        membership = self._context.chain.state.membership
        is_complete = not any(m.certified_weight and m.swarm in self.observed.absent for m in membership.members())
        return is_complete and membership.electorate < self._context.config.expect <= membership.peak

    def _absent_workers(self, duration: int) -> list[SwarmId]:
        absent = self.observed.absent
        workers = (member.swarm for member in self._context.chain.members() if can_expire(member))
        return [swarm for swarm in workers if absent.get(swarm, -1) >= duration]

    def _needs_majority_rule(self) -> bool:
        """Whether the fleet should switch from the two-thirds quorum rule to a simple majority.

        The fleet switches if it used to have more than three voters, but now has exactly three and `--expect` is 3.
        It never switches if the federation's `quorum` parameter is `byzantine`.
        """
        membership = self._context.chain.state.membership
        is_small = membership.electorate == self._context.config.expect == SMALL_FEDERATION
        return is_small and membership.peak > SMALL_FEDERATION and membership.setting is QuorumSetting.AUTO

    def _restoring_only_ends_epoch(self) -> bool:
        """Whether RESTORE_MAJORITY would begin a new epoch without changing the voters or the quorum rule.

        Return False for four voters: if the same block removed one of them, the rule would become a simple majority.
        """
        membership = self._context.chain.state.membership
        keeps_rule = membership.peak == membership.electorate != SMALL_FEDERATION + 1
        return keeps_rule and membership.setting is QuorumSetting.AUTO


def _batch(swarms: list[SwarmId]) -> tuple[str, ...]:
    return tuple(swarm.hex() for swarm in swarms[:MAX_WORKERS])
