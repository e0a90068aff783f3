"""Makes a fleet's automatic decisions. They are ordinary proposals, so the chain needs no special rule.

A voter with the secret *marks* such a proposal by deriving its ID from the secret (`Secret.proposal_id`). The other
voters with the secret recognize the mark and approve the proposal. There are two kinds of marked proposal.

`admit` admits a machine that has proven that it knows the secret. This proposal is needed only if the machine's
inviter has reached the invitation limit. An admission with a ticket from `zenmesh invite` is never marked, so the
limit still applies to a member's own invitees.

`set_weight` grants voting rights to a member that was started with `--expect`. It is proposed only until the number
of voters first reaches the `--expect` value. These proposals are decided one at a time. If a member later loses its
voting rights, they are not granted again automatically. So the secret cannot undo a decision, and someone who steals
the secret cannot wait for a vacancy. A member with clock skew becomes a voter only once the clocks agree, because as
the second voter it would block all decisions.

With `--autopilot`, `mesh.protocol.members.fleet.autopilot` fills the vacancies that arise later.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress

from msgspec import Struct

from consensus.clock import WINDOW_MS
from consensus.governance.actions import Admit, SetWeight, read_details
from consensus.governance.proposals import Choice, Proposal, ProposalId, Subject
from mesh.protocol.commands import Vote
from mesh.protocol.core.context import Context
from mesh.protocol.core.reachability import reach
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.governance.voting import Voting
from mesh.protocol.members.fleet.holder import Holder
from mesh.protocol.members.fleet.notices import WouldVote
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire import cbor
from wire.errors import Overloaded, RemoteError
from wire.ids import SwarmId
from wire.time import Instant, seconds
from zenmesh.codes import Code, Coded

_REASON = "approved automatically using the fleet's shared secret"
_CLOCKS_AGAIN = seconds(0.25)


class _MostVoters(Struct, frozen=True, array_like=True):
    """The record of the highest number of voters that this node has seen."""

    count: int


class FleetVotes(Service):
    """Proposes voting rights for a new fleet's members, and votes on the fleet's automatic proposals."""

    name = "fleet"

    def __init__(self, context: Context, holder: Holder, voting: Voting) -> None:
        self._context = context
        self._holder = holder
        self._voting = voting
        self._most_voters = 0
        self._willing: dict[SwarmId, None] = {}  # connected members that are willing to vote
        self._proposed: dict[SwarmId, ProposalId] = {}  # each is proposed only once, so that a rejection is final

    def notices(self) -> Mapping[type, OnNotice]:
        return {WouldVote: self._on_willing}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.MOST_VOTERS:
            self._most_voters = max(self._most_voters, cbor.decode_as(body, _MostVoters).count)
        return kind in (RecordKind.MOST_VOTERS, RecordKind.FOUNDER)  # the choice of a founder is over

    def records(self) -> list[tuple[RecordKind, bytes]]:
        record = cbor.encode_struct(_MostVoters(self._most_voters))
        return [(RecordKind.MOST_VOTERS, record)] if self._most_voters else []

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        # The link of a member that has left no longer names its swarm, so check all willing members.
        self._willing = {swarm: None for swarm in self._willing if self._context.links.of_swarm(swarm) is not None}

    def warnings(self, now: Instant) -> Iterator[str]:
        expect, voters = self._context.config.expect, self._voters()
        if voters < expect <= self._most_voters and self._holder.votes:
            names = sorted(self._context.name_of(swarm) for swarm in self._willing if not self._has_vote(swarm))
            remedy = f"Start another machine with `--expect {expect}`, then run `zenmesh status` here again"
            if names:  # sorted, so that every voter names the same member
                command = f"zenmesh federation admit {names[0]}{self._context.config.home_option}"
                remedy = f"To make {names[0]} a voter, run this on the voters' nodes: `{command}`"
            if self._holder.has_autopilot:
                remedy = f"A machine that runs with --expect {expect} --autopilot will become the next voter"
            yield Coded(
                Code.VOTERS_MISSING, f"--expect specifies {expect} voters, but only {voters} remain. {remedy}"
            )

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        if self._holder.secret is None:
            return
        if (voters := self._voters()) > self._most_voters:
            self._most_voters = voters
            out.persist(RecordKind.MOST_VOTERS, cbor.encode_struct(_MostVoters(voters)))
        self._context.timers.set("fleet votes", now, self._act)

    def _on_willing(self, notice: WouldVote, now: Instant, out: Outbox) -> None:
        self._willing[notice.swarm] = None
        self._context.timers.set("fleet votes", now, self._act)

    def _act(self, now: Instant, out: Outbox) -> None:
        """Vote on the fleet's automatic proposals, and propose the next voter if one is needed.

        Either step can fail temporarily, so another check is scheduled shortly afterwards.
        """
        context, secret = self._context, self._holder.secret
        if secret is None or not self._holder.votes:
            return
        marked = [entry for entry in context.chain.standing.open.values() if secret.marks(entry.proposal.body)]
        weights = [entry.proposal for entry in marked if entry.proposal.body.action == "set_weight"]
        due = [
            (entry.proposal, choice)
            for entry in marked
            if context.me.swarm not in entry.ballots and (choice := self._choice_on(entry.proposal, weights))
        ]
        candidates = [] if weights else self._candidates()
        next_voter = min(filter(self._clock_agrees, candidates), default=None)
        if self._holder.has_autopilot and reach(context, now).away:
            next_voter = None  # the larger quorum could require the missing voter, so autopilot replaces it first
        for proposal, choice in due:
            self._voting.vote(Vote(proposal=proposal.id.hex(), choice=choice, reason=_REASON), now, out)
        if next_voter is not None and self._voting.refusal("cannot grant a vote", now) is None:
            details, deadline_s = {"swarm": next_voter.hex(), "weight": 1}, context.config.admission_deadline_s
            with suppress(RemoteError, Overloaded):
                self._proposed[next_voter] = self._voting.open(
                    Subject.FEDERATION_POLICY, "set_weight", details, deadline_s, now, out, secret.proposal_id
                )
        if due or next_voter is not None:
            context.timers.set("fleet votes", now + context.config.submit_retry, self._act)
        elif candidates:
            context.timers.set("fleet votes", now + _CLOCKS_AGAIN, self._act)

    def _choice_on(self, proposal: Proposal, weights: list[Proposal]) -> str:
        """Return this queen's vote on one of the fleet's automatic proposals, or "" to cast none for now.

        `weights` lists the fleet's open `set_weight` proposals, oldest first.
        """
        body = proposal.body
        details = read_details(body.subject, body.action, body.details)
        if isinstance(details, Admit) and details.no_vote:
            return Choice.APPROVE.name
        if not isinstance(details, SetWeight) or details.weight != 1 or not self._context.config.expect:
            return ""
        if not self._has_room() or self._has_vote(SwarmId(bytes.fromhex(details.swarm))):
            return Choice.REJECT.name
        return Choice.APPROVE.name if proposal == weights[0] else ""

    def _candidates(self) -> list[SwarmId]:
        """Return the members that this node may currently propose as voters."""
        decided = self._context.chain.standing.outcomes
        if not self._has_room() or any(proposal not in decided for proposal in self._proposed.values()):
            return []
        return [swarm for swarm in self._willing if swarm not in self._proposed and not self._has_vote(swarm)]

    def _clock_agrees(self, swarm: SwarmId) -> bool:
        link = self._context.links.of_swarm(swarm)
        return link is not None and link.clock_offset_ms is not None and abs(link.clock_offset_ms) <= WINDOW_MS

    def _has_room(self) -> bool:
        """Whether the fleet is still being founded: its number of voters has never reached `--expect`.

        With autopilot, the peak number of voters is read from the chain, so that all voters agree on it. Without
        autopilot, this node uses the highest number that it has recorded itself.
        """
        most = self._context.chain.state.membership.peak if self._holder.has_autopilot else self._most_voters
        return most < self._context.config.expect

    def _has_vote(self, swarm: SwarmId) -> bool:
        member = self._context.chain.member(swarm)
        return member is not None and member.certified_weight > 0

    def _voters(self) -> int:
        return sum(1 for member in self._context.chain.members() if member.certified_weight)
