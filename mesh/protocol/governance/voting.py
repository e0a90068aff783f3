"""Creates this queen's proposals and casts its ballots.

A proposal is sent to every validator immediately, so that each can decide its vote while the proposal is being
ordered. A queen either votes automatically according to its `VotingPolicy`, or asks its operator (`Deliberate`,
`zenmesh vote`) until the proposal is decided (`Conclude`).

A ballot is persisted before it is sent. A queen signs only one ballot per proposal and term: a retry sends the same
bytes, even after a restart. A queen that is temporarily unable to vote casts its ballot later. It votes only on
proposals that are open or valid for the next block. Any other proposal may already be closed, and the queen may no
longer have a record of how it voted.

A custom action that needs newer rules is proposed in two steps, as `deferred.py` describes.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Literal

from msgspec.structs import replace

from consensus.blocks import BallotTx, ProposalTx, decode_tx, encode_tx
from consensus.governance.actions import (
    AllocateAgents,
    SetProtocolVersion,
    SetWeight,
    check_details,
    encode_details,
    excluded_voter,
    full_name,
    read_details,
)
from consensus.governance.autopilot import AUTOPILOT_ACTIONS
from consensus.governance.proposals import (
    MAX_REASONING,
    BallotBody,
    Choice,
    Proposal,
    ProposalBody,
    ProposalId,
    Subject,
    choice_named,
    open_ballot,
    open_proposal,
    peek_ballot,
    seal_ballot,
    seal_proposal,
)
from consensus.governance.state import CUSTOM_ACTIONS, NON_VOTERS, OpenProposal
from consensus.governance.tally import Status
from consensus.membership import Member, MemberState
from mesh.protocol.commands import Failure, FailureKind, Outcome, Propose, Success, Vote, not_now
from mesh.protocol.config import DEFAULT_DURATION_S
from mesh.protocol.core.agent_limit import max_agents_of
from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import VotesWait, VotingChanged
from mesh.protocol.core.reachability import how_to_vote_again, quorum_loss, reach, remain_a_quorum
from mesh.protocol.core.roll_call import after_roll_call
from mesh.protocol.core.service import OnCommand, OnNotice, Service, reply_immediately
from mesh.protocol.core.shared_leader import LEAD
from mesh.protocol.core.versions import is_routine_upgrade, old_rules, unsupported_version_reason
from mesh.protocol.effects import Conclude, Deliberate, RecordKind
from mesh.protocol.governance import decisions, deferred
from mesh.protocol.governance.decision_waiters import DecisionWaiters
from mesh.protocol.governance.proofs import choice_name
from mesh.protocol.governance.replica_driver import Reach, ReplicaDriver
from mesh.protocol.governance.swarm_names import swarms_in, with_swarm_ids
from mesh.protocol.governance.write_policy import with_positions
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.own_log_check import FORGOTTEN
from mesh.protocol.trace import TraceKind
from wire.errors import Overloaded, RemoteError, UsageError
from wire.ids import SwarmId
from wire.time import Instant, seconds
from zenmesh import results
from zenmesh.codes import Code, Coded

Secrets = Callable[[int], bytes]  # returns that many unpredictable bytes
Mark = Callable[[ProposalBody], ProposalId]
Callback = Callable[[Instant, Outbox], None]

MAX_HEARD = 1024  # proposals that are not on the chain yet
MAX_SHOWN = 8  # open proposals in `status`
NOTIFY_AFTER = seconds(40)  # long enough for a hook to vote, and limits how many notifications a member can cause
LOG_POLL = seconds(0.05)  # the first interval between checks for a deferred proposal in its proposer's log
LOG_TIMEOUT = seconds(15)
_AUTOMATIC = (*AUTOPILOT_ACTIONS, LEAD)  # other services vote on these


class Voting(Service):
    """Handles this queen's proposals and ballots.

    The `obstacle` callback returns the reason why the queen cannot propose or vote now, or "" if it can.
    """

    name = "ballots"
    only_kind = RecordKind.BALLOT

    def __init__(
        self,
        context: Context,
        driver: ReplicaDriver,
        waiters: DecisionWaiters,
        obstacle: Callable[[Instant], str],
        secrets: Secrets,
    ) -> None:
        self._context = context
        self._driver = driver
        self._waiters = waiters
        self._obstacle = obstacle
        self._secrets = secrets
        self._heard: dict[ProposalId, Proposal] = {}  # not on the chain yet
        self._ballots: dict[ProposalId, bytes] = {}  # ours, as transactions
        self._left: dict[ProposalId, ProposalId] = {}  # proposals left to the operator, and the IDs shown to it
        self._untold: set[ProposalId] = set()  # proposals that the operator has not been notified of
        self._will_tell = False
        self._seen: tuple[int, bool] = (-1, False)  # the chain's height, and whether we could vote there
        # An approving ballot waits for this, but for at most `LOG_TIMEOUT`, so that nothing can block an expulsion.
        self.is_ready_for: Callable[[ProposalBody, Instant], bool] = lambda body, now: True

    def commands(self) -> Mapping[type, OnCommand]:
        return {Propose: after_roll_call(self._context, self.propose), Vote: self._on_vote}

    def status(self, now: Instant) -> Mapping[str, object]:
        rows: list[results.WaitingProposal] = [
            {
                "proposal": row["proposal"],
                "proposer": row["proposer"],
                "subject": row["subject"],
                "action": row["action"],
                "details": row["details"],
                "waits_for": row["waits_for"],
                "left_s": row["left_s"],
                "own_vote": self._own_part(entry.proposal.id),
            }
            for row, entry in self._open_rows(now)
            if row["left_s"]
        ]
        for row in rows:
            if rules := decisions.rules_needed_by(self._context, ProposalId.fromhex(row["proposal"])):
                row["adopts_rules"] = rules
        return {"proposals": sorted(rows, key=lambda row: row["own_vote"] != "due")[:MAX_SHOWN]}

    def notices(self) -> Mapping[type, OnNotice]:
        return {VotingChanged: lambda changed, now, out: self.chain_grew(now, out)}

    def warnings(self, now: Instant) -> list[str]:
        chain = self._context.chain
        if chain.governed and not chain.standing.bounds_invitations:
            return [Coded(Code.OLD_RULES, old_rules(self._context))]
        return []

    # the journal

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is not RecordKind.BALLOT:
            return False
        transaction = decode_tx(body)
        if (
            isinstance(transaction, BallotTx)
            and (ballot := peek_ballot(transaction.ballot)).term == self._context.me.term
        ):
            self._ballots[ballot.proposal] = body
        return True

    def records(self) -> list[tuple[RecordKind, bytes]]:
        return [(RecordKind.BALLOT, ballot) for ballot in self._ballots.values()]

    def recall(self, ballot: bytes, out: Outbox) -> None:
        """Restore a ballot that this queen signed but lost from its disk, so that it does not cast a conflicting one.

        `ballot` is a peer's copy of the lost ballot. Raises RemoteError if it is forged.
        """
        context = self._context
        body, signer = open_ballot(ballot, context.federation, context.verify)
        own = context.me.swarm, context.me.term, context.me.queen_key.public
        decided = body.proposal in context.chain.standing.outcomes or body.proposal in context.chain.replays
        if (body.voter, body.term, signer) != own or body.proposal in self._ballots or decided:
            return
        transaction = encode_tx(BallotTx(ballot))
        out.persist(RecordKind.BALLOT, transaction)
        self._ballots[body.proposal] = transaction

    # commands

    def refusal(self, what: str, now: Instant) -> Failure | None:
        """Return why this node cannot propose or vote now, or None if it can."""
        if reason := self._obstacle(now):
            return not_now(what, reason)
        if reason := reach(self._context, now).refusal:
            return not_now(what, reason, FailureKind.NO_QUORUM)
        return None

    def propose(self, request_id: int, command: Propose, now: Instant, out: Outbox) -> None:
        """Create a proposal, and reply once it is on the chain.

        If the command sets `wait`, reply once it is decided instead.
        """
        if refusal := self.refusal("cannot create the proposal", now):
            out.reply(request_id, refusal)
            return
        reason = self._no_vote()
        if not reason and command.action == "admit":
            reason = quorum_loss(self._context, now)
        chain = self._context.chain
        needs_adoption = command.subject == Subject.CUSTOM and chain.standing.protocol_version < CUSTOM_ACTIONS
        if reason:
            out.reply(request_id, Failure.rejected(f"cannot create the proposal: {reason}"))
            return
        try:
            subject = Subject(command.subject)
            if needs_adoption:
                self._defer(request_id, command, now, out)
                return
            details = command.details if subject is Subject.CUSTOM else with_swarm_ids(chain, command.details)
            opened = self.open(subject, command.action, details, command.deadline_s, now, out)
        except (UsageError, ValueError) as error:
            out.reply(request_id, Failure.usage(f"cannot create the proposal: {error}"))
        except (RemoteError, Overloaded) as error:
            out.reply(request_id, Failure.rejected(f"cannot create the proposal: {error}"))
        else:
            self._waiters.promise(request_id, opened, command, now)

    def _defer(self, request_id: int, command: Propose, now: Instant, out: Outbox) -> None:
        """Defer a custom action that the federation's current rules version does not allow.

        The action is published in this swarm's log, and the rules upgrade that it requires is proposed in its place.
        """
        context = self._context
        body = self._draft(Subject.CUSTOM, command.action, command.details, command.deadline_s, now)
        body = replace(body, proposal=deferred.id_for(body))
        adoption = replace(
            body,
            proposal=deferred.paired_id(body.proposal),
            subject=Subject.FEDERATION_POLICY,
            action=deferred.ADOPTION,
            details=encode_details(SetProtocolVersion(version=CUSTOM_ACTIONS)),
        )
        is_published = partial(deferred.is_published, context, body.proposal)

        def propose_rules(then: Instant, out: Outbox) -> None:
            try:
                if not is_published():
                    raise Overloaded("this node cannot write to its log now: see `zenmesh status`")
                self._submit(adoption, then, out)
            except (RemoteError, Overloaded) as error:
                out.notify(deferred.log_entry(body.proposal, None))
                out.reply(request_id, Failure.rejected(f"cannot create the proposal: {error}"))
            else:
                self._waiters.promise(request_id, body.proposal, command, then)

        out.notify(deferred.log_entry(body.proposal, seal_proposal(body, context.me.queen_key)))
        self._await_log(request_id, is_published, propose_rules, now, out)

    def _await_log(
        self, key: object, is_ready: Callable[[], object], then: Callback, now: Instant, out: Outbox
    ) -> None:
        """Call `then` once `is_ready` returns a true value, or after `LOG_TIMEOUT`."""

        def check(at: Instant, out: Outbox) -> None:
            if is_ready() or at - now >= LOG_TIMEOUT:
                then(at, out)
            else:
                self._context.timers.set(("deferred", key), at + max(LOG_POLL, (at - now) // 4), check)

        check(now, out)

    def open(
        self,
        subject: Subject,
        action: str,
        details: Mapping[str, object],
        deadline_s: int,
        now: Instant,
        out: Outbox,
        mark: Mark | None = None,
    ) -> ProposalId:
        """Submit a new proposal and return its ID.

        The ID is random by default. If `mark` is given, it is called to derive the ID from the proposal's body.

        Raises UsageError if the details are invalid for the action, RemoteError if no later block can include the
        proposal, or Overloaded if too many transactions are pending.
        """
        body = self._draft(subject, action, details, deadline_s, now)
        if mark is not None:
            body = replace(body, proposal=mark(body))
        self._submit(body, now, out)
        return body.proposal

    def _draft(
        self, subject: Subject, action: str, details: Mapping[str, object], deadline_s: int, now: Instant
    ) -> ProposalBody:
        context = self._context
        created_ms = context.chain_ms(now)
        return ProposalBody(
            federation=context.federation,
            proposal=self._secrets(16),
            proposer=context.me.swarm,
            term=context.me.term,
            subject=subject,
            action=action,
            details=encode_details(with_positions(context, check_details(subject, action, details))),
            created_ms=created_ms,
            deadline_ms=created_ms + deadline_s * 1_000,
        )

    def _submit(self, body: ProposalBody, now: Instant, out: Outbox) -> None:
        context = self._context
        raw = seal_proposal(body, context.me.queen_key)
        transaction = encode_tx(ProposalTx(raw))
        context.chain.check_transaction(transaction, context.chain_ms(now))
        self._driver.submit(transaction, now, out, Reach.ALL)
        self._trace(body, "proposed", out)
        self._consider(Proposal(body, raw), now, out)

    def _on_vote(self, request_id: int, command: Vote, now: Instant, out: Outbox) -> None:
        handle = reply_immediately(self.vote)
        handle = handle if command.keep else after_roll_call(self._context, handle)

        def is_ready() -> bool:
            return self._is_readable(command.proposal) and self._is_prepared(command, now)

        self._await_log(request_id, is_ready, partial(handle, request_id, command), now, out)

    def _is_prepared(self, command: Vote, now: Instant) -> bool:
        found = [one for one in self.undecided() if command.proposal and one.id.hex().startswith(command.proposal)]
        with suppress(UsageError):
            if len(found) == 1 and choice_named(command.choice) is Choice.APPROVE:
                body = found[0].body
                return excluded_voter(body) == self._context.me.swarm or self.is_ready_for(body, now)
        return True

    def _is_readable(self, prefix: str) -> bool:
        """Whether every deferred proposal with this ID prefix is present in its proposer's log, and valid."""
        return all(
            deferred.deferred_by(self._context, one)
            for one in self.undecided()
            if deferred.is_adoption(one) and deferred.public_id(one).hex().startswith(prefix)
        )

    def vote(self, command: Vote, now: Instant, out: Outbox) -> Outcome:
        """Cast the operator's vote on an open proposal. Repeating the same vote resends the ballot."""
        if (size := len(command.reason.encode())) > MAX_REASONING:
            return Failure.usage(f"the reason is {size} bytes, which exceeds the limit of {MAX_REASONING}")
        if obstacle := self._obstacle(now):
            return not_now("no vote was cast", obstacle)
        if (no_quorum := reach(self._context, now).refusal) and not command.keep:
            why = f"{no_quorum}. Use `zenmesh vote --keep` to store the vote until there is a quorum"
            return not_now("no vote was cast", why, FailureKind.NO_QUORUM)
        try:
            choice = choice_named(command.choice)
            if (decided := self._decided_so(command.proposal, choice)) is not None:
                return Success(result=_voted(decided, choice, command))
            proposal, shown = self._find_open(command.proposal)
        except UsageError as error:
            return Failure.usage(f"no vote was cast: {error}")
        said = self._own_choice(proposal.id)
        reason = self._no_vote()
        if not reason and self._driver.abstaining:
            reason = f"{FORGOTTEN}. {how_to_vote_again(self._context)}"
        if said not in (None, choice):
            reason = f"this swarm has already voted {said.name} on this proposal, and votes cannot be changed"
        if proposal.body.deadline_ms <= self._context.chain_ms(now):
            reason = "the proposal's deadline has passed"
        if excluded_voter(proposal.body) == self._context.me.swarm:
            reason = "a swarm cannot vote on its own expulsion"
        try:
            if not reason and choice is Choice.APPROVE:
                reason = unsupported_version_reason(self._context, proposal.body)
                reason = reason or self._ends_quorum(proposal.body, now)
            if not reason and said is None:
                self._cast(proposal, shown, choice, command.reason, now, out)
            elif not reason:
                self._store_deferred_ballot(proposal, shown, choice, command.reason, out)
                self._repeat(proposal.id, now, out)
        except (RemoteError, Overloaded) as error:
            reason = str(error)
        if reason:
            return Failure.rejected(f"no vote was cast: {reason}")
        result = _voted(shown.id, choice, command)
        if rules := decisions.adopted_rules(self._context, proposal):
            result["adopts_rules"] = rules
        if command.keep:
            result["kept"] = bool(no_quorum)
        return Success(result=result)

    def give_vote(self, member: Member, now: Instant, out: Outbox) -> Outcome:
        """Propose giving `member` voting rights, and vote in favour of that proposal."""
        context, what = self._context, "cannot grant a vote"
        if reason := self._no_vote() or quorum_loss(context, now):
            return Failure.rejected(f"{what}: {reason}")
        if failure := self.sponsor(what, "set_weight", {"swarm": member.swarm.hex(), "weight": 1}, now, out):
            return failure
        result: results.Admitted = {
            "admitted": member.name,
            "state": "approved" if context.chain.against_vote(member.swarm) else "admitted",
            "height": context.chain.height,
        }
        return Success(result=result)

    def sponsor(
        self, what: str, action: str, details: Mapping[str, object], now: Instant, out: Outbox
    ) -> Failure | None:
        """Create a FEDERATION_POLICY proposal and vote for it.

        If this swarm is the only voter, its vote is enough to pass the proposal. Return None on success, or a failure
        whose message starts with `what`.
        """
        deadline_s = self._context.config.admission_deadline_s
        try:
            opened = self.open(Subject.FEDERATION_POLICY, action, details, deadline_s, now, out)
        except (RemoteError, Overloaded) as error:
            return Failure.rejected(f"{what}: {error}")
        outcome = self.vote(Vote(proposal=opened.hex(), choice=Choice.APPROVE.name), now, out)
        return outcome if isinstance(outcome, Failure) else None

    def allow_non_voters(self, what: str, now: Instant, out: Outbox) -> Failure | None:
        """Ensure that the federation's rules allow non-voting members, or return a failure.

        If this swarm can decide alone, the rules version is upgraded immediately.
        """
        context = self._context
        if context.chain.standing.protocol_version >= NON_VOTERS:
            return None
        if not context.chain.decides_alone(context.me.swarm):
            why = (
                "non-voting members require a newer rules version: each voter must run `zenmesh federation upgrade`"
                " once"
            )
            return Failure.rejected(f"{what}: {why}")
        details = {"version": NON_VOTERS}
        return self.refusal(what, now) or self.sponsor(what, "set_protocol_version", details, now, out)

    # events

    def heard(self, transaction: bytes, now: Instant, out: Outbox) -> None:
        """If a transaction from another member is a proposal, vote on it automatically or ask the operator."""
        body = decode_tx(transaction)
        if isinstance(body, ProposalTx):
            proposal, _ = open_proposal(body.proposal, self._context.federation, self._context.verify)
            self._consider(proposal, now, out)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """Re-evaluate the open proposals after new blocks, and stop tracking the decided proposals."""
        chain = self._context.chain
        if not chain.governed:
            return
        seen = chain.height, self._driver.voting
        if seen == self._seen:
            return
        before, self._seen = self._seen[0], seen
        standing = chain.standing
        self._trace_since(before, out)
        for entry in standing.open.values():
            self._heard.pop(entry.proposal.id, None)
        for proposal in self.undecided():
            if proposal.body.deadline_ms > chain.time_ms:
                self._consider(proposal, now, out)
            else:
                self._forget(proposal.id, out)  # it expired before it was ordered
                if deferred.is_adoption(proposal):
                    self._discard_deferred(deferred.public_id(proposal), out)
        for proposal_id in [one for one in (*self._ballots, *self._left) if one in standing.outcomes]:
            self._forget(proposal_id, out)
        self._follow_adoptions(now, out)

    def _follow_adoptions(self, now: Instant, out: Outbox) -> None:
        """Submit or discard each deferred proposal whose rules upgrade (its adoption) has been decided.

        The proposal is submitted if the upgrade was approved and the proposal is still awaiting submission. Otherwise
        it is discarded.
        """
        context, standing = self._context, self._context.chain.standing
        due = deferred.awaiting_submission(standing, context.chain.time_ms)
        for adoption in [one.proposal for one in standing.outcomes.values() if deferred.is_adoption(one.proposal)]:
            id_ = deferred.public_id(adoption)
            if adoption in due:
                is_readable = partial(deferred.deferred_by, context, adoption)
                self._await_log(id_, is_readable, partial(self._submit_deferred, adoption), now, out)
            else:
                self._discard_deferred(id_, out)

    def _discard_deferred(self, proposal: ProposalId, out: Outbox) -> None:
        """Remove a deferred proposal from this swarm's log.

        This queen's stored ballot is dropped too, unless the proposal is open or waiting to be ordered.
        """
        if proposal not in self._context.chain.standing.open and proposal not in self._heard:
            self._ballots.pop(proposal, None)
        if deferred.is_published(self._context, proposal):
            out.notify(deferred.log_entry(proposal, None))

    def _submit_deferred(self, adoption: Proposal, now: Instant, out: Outbox) -> None:
        proposal = deferred.deferred_by(self._context, adoption)
        if proposal is not None and self._driver.voting and self._votable(proposal, now):
            with suppress(RemoteError, Overloaded):  # it is submitted again after the next block
                self._driver.submit(encode_tx(ProposalTx(proposal.raw)), now, out, Reach.ALL)
                self._consider(proposal, now, out)

    # helpers

    def _trace_since(self, height: int, out: Outbox) -> None:
        """Emit a trace record for each proposal that was opened or decided after the block height `height`.

        No records are emitted at startup.
        """
        for entry in self._context.chain.standing.open.values():
            if entry.height > height >= 0:
                self._trace(entry.proposal.body, "OPEN", out)
        for outcome in reversed(list(self._context.chain.standing.outcomes.values())):
            if outcome.height <= height or height < 0:
                return
            void = {"void": outcome.void} if outcome.void else {}
            self._trace(outcome.proposal.body, outcome.status.value, out, height=outcome.height, **void)

    def _trace(self, body: ProposalBody, step: str, out: Outbox, **facts: str | int) -> None:
        names = swarms_in(self._context.chain, body)
        out.trace(TraceKind.PROPOSAL, proposal=body.proposal.hex(), action=body.action, step=step, **names, **facts)

    def undecided(self) -> list[Proposal]:
        """Return the proposals that are open or waiting to be ordered."""
        ordered = [entry.proposal for entry in self._context.chain.standing.open.values()]
        return [*ordered, *self._heard.values()]

    def _forget(self, proposal: ProposalId, out: Outbox) -> None:
        """Drop a proposal that is decided or can no longer be ordered."""
        if proposal in self._left:
            out.add(Conclude(proposal=self._left[proposal].hex()))
        for known in (self._heard, self._ballots, self._left):
            known.pop(proposal, None)
        self._untold.discard(proposal)

    def _find_open(self, beginning: str) -> tuple[Proposal, Proposal]:
        """Find an open proposal by ID prefix. Raises UsageError unless exactly one matches.

        Return (proposal to vote on, proposal to show to the user). Normally these are the same. If the match is a
        deferred proposal, the user sees that proposal, but the vote is cast on the rules upgrade that it requires.
        """
        if beginning and not self._is_readable(beginning):  # another proposal must not receive the vote instead
            raise UsageError(
                f"proposal {beginning!r} is missing from its proposer's log, or the logged copy was altered"
            )
        pairs = [(one, one) for one in self.undecided()]
        pairs += [(one, shown) for one in self.undecided() if (shown := deferred.deferred_by(self._context, one))]
        found = [(one, shown) for one, shown in pairs if beginning and shown.id.hex().startswith(beginning)]
        if not found:
            decided = [outcome.status.value for outcome in decisions.outcomes_by_prefix(self._context, beginning)]
            also = f" (it is {decided[0]})" if len(decided) == 1 else ""
            raise UsageError(f"no open proposal has an ID starting with {beginning!r}{also}: see `zenmesh proposals`")
        if len(found) > 1:
            raise UsageError(
                f"the ID prefix {beginning!r} matches {len(found)} open proposals: specify a longer prefix"
            )
        return found[0]

    def _decided_so(self, beginning: str, choice: Choice) -> ProposalId | None:
        """Return the proposal with this ID prefix if it is already decided and its outcome matches `choice`."""
        wanted = {Choice.APPROVE: Status.APPROVED, Choice.REJECT: Status.REJECTED}.get(choice)
        found = decisions.outcomes_by_prefix(self._context, beginning)
        return found[0].proposal.id if len(found) == 1 and found[0].status is wanted else None

    def _own_choice(self, proposal: ProposalId) -> Choice | None:
        """Return this queen's vote, from the chain or from its own disk."""
        entry = self._context.chain.standing.open.get(proposal)
        if entry is not None and self._context.me.swarm in entry.ballots:
            return entry.ballots[self._context.me.swarm]
        mine = self._ballots.get(proposal)
        body = None if mine is None else decode_tx(mine)
        return peek_ballot(body.ballot).choice if isinstance(body, BallotTx) else None

    def _ends_quorum(self, body: ProposalBody, now: Instant) -> str:
        """Return an error message if the proposal would leave the reachable voters without a quorum, otherwise "".

        This can happen if the proposal removes a reachable member's vote while other voters are offline.
        """
        context, seen = self._context, reach(self._context, now)
        details = read_details(body.subject, body.action, body.details)
        if not isinstance(details, SetWeight) or details.weight or seen.refusal or not seen.away:
            return ""
        swarm = SwarmId(bytes.fromhex(details.swarm))
        if swarm not in seen.able or remain_a_quorum(context, {swarm: MemberState.LEFT}, now):
            return ""
        return (
            f"the remaining voters would have no quorum without {', '.join(seen.away)}: start their nodes, or demote"
            " them first"
        )

    def _own_part(self, proposal: ProposalId) -> Literal["due", "kept", "counted", "none"]:
        """Return the state of this queen's vote on a proposal, as shown in `status`."""
        context = self._context
        entry = context.chain.standing.open.get(proposal)
        if (
            entry is None
            or not context.queen
            or self._no_vote()
            or excluded_voter(entry.proposal.body) == context.me.swarm
        ):
            return "none"
        if context.me.swarm in entry.ballots:
            return "counted"
        if proposal in self._ballots:
            return "kept"
        return "none" if entry.proposal.body.action in _AUTOMATIC else "due"  # not the operator's decision

    def _tell_operator(self, now: Instant, out: Outbox) -> None:
        due = {proposal for proposal in self._untold if self._own_part(proposal) == "due"}
        self._untold.intersection_update(self._heard)
        self._will_tell = False
        if rows := [row for row, entry in self._open_rows(now) if entry.proposal.id in due]:
            out.notify(VotesWait(rows))

    def _open_rows(self, now: Instant) -> list[tuple[results.OpenProposal, OpenProposal]]:
        entries = self._context.chain.standing.open.values()
        return list(zip(decisions.open_proposals(self._context, now), entries, strict=True))

    def _no_vote(self) -> str:
        """Return why this swarm cannot vote, or "" if it can."""
        if self._driver.replica.validators.validator(self._context.me.swarm) is not None:
            return ""
        member = self._context.chain.member(self._context.me.swarm)
        if reason := self._context.chain.against_vote(self._context.me.swarm):
            name = self._context.me.name
            return (
                f"{name} has no vote yet: {reason}. To grant it one, run `zenmesh federation admit {name}` on the"
                " voters' nodes"
            )
        state = "not a member" if member is None else member.state.name
        return f"{self._context.me.name} cannot vote: it is {state}, and only ACTIVE members can vote"

    def reconsider(self, proposal: Proposal, now: Instant, out: Outbox) -> None:
        """Apply the voting policy again to a proposal that was left to the operator."""
        if proposal.id in self._left and self._own_choice(proposal.id) is None:
            self._decide(proposal, now, out)

    def _consider(self, proposal: Proposal, now: Instant, out: Outbox) -> None:
        """Vote on a proposal by this queen's policy, or ask the operator if the policy does not decide it."""
        standing = self._context.chain.standing
        if proposal.id in standing.outcomes or not self._votable(proposal, now):
            return
        if proposal.id not in standing.open and proposal.id not in self._heard:
            if len(self._heard) >= MAX_HEARD:
                del self._heard[next(iter(self._heard))]
            self._heard[proposal.id] = proposal
        if deferred.is_adoption(proposal) and proposal.id not in self._left:
            is_readable = partial(deferred.deferred_by, self._context, proposal)
            self._await_log(proposal.id, is_readable, partial(self._decide, proposal), now, out)
        else:
            self._decide(proposal, now, out)

    def _decide(self, proposal: Proposal, now: Instant, out: Outbox, *, may_wait: bool = True) -> None:
        standing = self._context.chain.standing
        if not self._driver.voting or not (proposal.id in standing.open or proposal.id in self._heard):
            return
        if proposal.body.action in _AUTOMATIC and self._own_choice(proposal.id) is None:
            return  # only this voter's observations can justify it, so neither the policy nor the hook applies
        shown = deferred.deferred_by(self._context, proposal) or proposal
        choice, reason = self._policy_on(shown.body), "by policy"
        if choice is Choice.APPROVE and decisions.adopted_rules(self._context, proposal):
            choice = self._context.config.voting.rules.get(deferred.ADOPTION, choice)
        if choice is None:
            choice, reason = self._answered(proposal), "repeating this swarm's vote on an identical proposal"
        try:
            if choice is Choice.APPROVE and unsupported_version_reason(self._context, proposal.body):
                choice = None
            if self._own_choice(proposal.id) is not None:
                self._repeat(proposal.id, now, out)
            elif choice is Choice.APPROVE and may_wait and not self.is_ready_for(proposal.body, now):
                if self._context.timers.when(("deferred", proposal.id)) is None:
                    is_ready = partial(self.is_ready_for, proposal.body, now)
                    self._await_log(proposal.id, is_ready, partial(self._decide, proposal, may_wait=False), now, out)
            elif choice is not None:
                self._cast(proposal, shown, choice, reason, now, out)
            elif proposal.id not in self._left:
                self._left[proposal.id] = shown.id
                out.add(Deliberate(proposal=decisions.question(self._context, proposal)))
                self._untold.add(proposal.id)
            if proposal.id in self._untold and proposal.id in standing.open and not self._will_tell:
                self._will_tell = True
                self._context.timers.set("votes wait", now + NOTIFY_AFTER, self._tell_operator)
        except (RemoteError, Overloaded):
            self._context.counters["ballots_refused"] += 1

    def _policy_on(self, body: ProposalBody) -> Choice | None:
        """Return this queen's automatic vote, or None to leave it to the operator."""
        policy, action = self._context.config.voting, full_name(body)
        if not policy.is_routine(action):
            return policy.choice(action)
        details = read_details(body.subject, body.action, body.details)
        if isinstance(details, SetProtocolVersion):
            return Choice.APPROVE if is_routine_upgrade(self._context, body) else None
        if not isinstance(details, AllocateAgents):
            return Choice.APPROVE
        chain, borrower = self._context.chain, SwarmId(bytes.fromhex(details.borrower))
        limits, most = chain.standing.policy_of(borrower), max_agents_of(self._context, borrower)
        longest_ms = DEFAULT_DURATION_S * 1000 if limits.max_duration_ms is None else limits.max_duration_ms
        within = (
            details.count <= most
            and details.duration_ms <= longest_ms
            and (limits.allowed_types is None or details.agent_type in limits.allowed_types)
        )
        return Choice.APPROVE if within else None

    def _answered(self, proposal: Proposal) -> Choice | None:
        """Return this queen's vote on an open proposal that is identical to `proposal`, or None if there is none.

        The caller casts the same vote on `proposal`. This matters when several operators admit the same swarm
        concurrently: each creates a separate proposal, and their votes would otherwise be split so that none passes.
        """
        if proposal.body.subject is not Subject.FEDERATION_POLICY or deferred.is_adoption(proposal):
            return None  # two identical allocations are still separate requests
        asked = proposal.body.action, proposal.body.details
        for voted in self._ballots:
            entry = self._context.chain.standing.open.get(voted)
            equal = self._heard.get(voted) if entry is None else entry.proposal
            if (
                equal is not None
                and not deferred.is_adoption(equal)
                and (equal.body.action, equal.body.details) == asked
            ):
                return self._own_choice(voted)
        return None

    def _votable(self, proposal: Proposal, now: Instant) -> bool:
        """Return True if the proposal is open or valid for the next block, and was not decided before."""
        if proposal.id in self._context.chain.replays:
            return False
        if proposal.id in self._context.chain.standing.open:
            return True
        try:
            transaction = encode_tx(ProposalTx(proposal.raw))
            self._context.chain.check_transaction(transaction, self._context.chain_ms(now))
        except RemoteError:
            return False
        return True

    def _cast(
        self, proposal: Proposal, shown: Proposal, choice: Choice, reason: str, now: Instant, out: Outbox
    ) -> None:
        """Sign a ballot, persist it, and submit it. A rejected ballot is neither persisted nor sent."""
        transaction, sending = self._sign_ballot(proposal, choice, reason), Outbox()
        self._driver.submit(transaction, now, sending)
        out.persist(RecordKind.BALLOT, transaction)
        self._store_deferred_ballot(proposal, shown, choice, reason, out)
        out.extend(sending)
        self._ballots[proposal.id] = transaction
        self._trace(proposal.body, choice.name, out)

    def _store_deferred_ballot(
        self, proposal: Proposal, shown: Proposal, choice: Choice, reason: str, out: Outbox
    ) -> None:
        """If `shown` is a proposal that is waiting for a rules upgrade, sign and persist a ballot on it in advance.

        `_repeat` submits the ballot once the upgrade has been approved.
        """
        if shown is not proposal and shown.id not in self._ballots:
            self._ballots[shown.id] = self._sign_ballot(shown, choice, reason)
            out.persist(RecordKind.BALLOT, self._ballots[shown.id])

    def _sign_ballot(self, proposal: Proposal, choice: Choice, reason: str) -> bytes:
        context = self._context
        voter = self._driver.replica.validators.validator(context.me.swarm)
        body = BallotBody(
            federation=context.federation,
            proposal=proposal.id,
            proposal_hash=proposal.hash,
            voter=context.me.swarm,
            term=context.me.term,
            choice=choice,
            weight=voter.weight if voter else 0,
            reasoning=reason.encode()[:MAX_REASONING].decode(errors="ignore"),
        )
        return encode_tx(BallotTx(seal_ballot(body, context.me.queen_key)))

    def _repeat(self, proposal: ProposalId, now: Instant, out: Outbox) -> None:
        """Resubmit our ballot unless it is already on the chain.

        The node may have restarted before it could send the ballot.
        """
        entry = self._context.chain.standing.open.get(proposal)
        mine = self._ballots.get(proposal)
        if mine is not None and (entry is None or self._context.me.swarm not in entry.ballots):
            self._driver.submit(mine, now, out)


def _voted(proposal: bytes, choice: Choice, command: Vote) -> results.Voted:
    return {"proposal": proposal.hex(), "choice": choice_name(choice), "reason": command.reason or None}
