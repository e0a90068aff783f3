"""Decides when this voter proposes to lead the shared log, and which proposals it approves.

There is no election here: the chain orders the proposals (`mesh.protocol.core.shared_leader`). These rules only keep
a working leader in place and replace a silent one quickly. The log is safe whichever voter is named.

No leader is proposed until a member first wants one, so a fleet that has no shared tasks is unaffected.
"""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from itertools import islice

import msgspec

from consensus.governance.actions import SetProtocolVersion, read_details
from consensus.governance.proposals import Choice, ProposalBody, ProposalId, Subject
from consensus.governance.state import CUSTOM_ACTIONS, MAX_OUTCOMES
from mesh.protocol.commands import Vote
from mesh.protocol.core.context import Context
from mesh.protocol.core.reachability import reach
from mesh.protocol.core.shared_leader import LEAD, MAX_VOTERS, Lead, lead_details
from mesh.protocol.governance.voting import Voting
from mesh.protocol.outbox import Outbox
from mesh.protocol.shared_log.messages import LogVoters
from mesh.protocol.shared_log.peers import LogPeers
from mesh.protocol.shared_log.replica import LogReplica
from wire.errors import Overloaded, RemoteError
from wire.time import SECOND, Instant

_DEADLINE_S = 30  # longer than the voters' clocks may differ
_MOST_DOUBLINGS = 6  # each attempt adds blocks to the chain, so attempts that keep failing become rare
_ADOPTION = "set_protocol_version"  # for a fleet that is still waiting for `RulesUpgrade`
_REASON = "approved automatically for the fleet's shared tasks"


class Nomination:
    """This voter's part in naming a leader."""

    def __init__(self, context: Context, voting: Voting, replica: LogReplica, peers: LogPeers) -> None:
        self._context = context
        self._voting = voting
        self._replica = replica
        self._peers = peers
        self.proposed: deque[ProposalId] = deque(maxlen=16)  # since this node started
        self._named_at: Instant = context.started
        self._due_since: Instant | None = None
        self._next_try: Instant = context.started
        self._attempts = 0  # this voter's proposals since it last saw a working leader
        self._silent_terms = 0  # consecutive terms in which it saw none

    def obstacle(self) -> str:
        """Return why no leader can be named, or ""."""
        is_too_large = len(self._context.chain.validators()) > MAX_VOTERS
        return f"shared tasks support at most {MAX_VOTERS} voters" if is_too_large else ""

    def leader_changed(self, now: Instant) -> None:
        self._silent_terms = self._silent_terms + 1 if self._replica.heard_at is None else 0
        self._replica.heard_at, self._named_at, self._due_since, self._next_try = None, now, None, now

    def has_ballots_due(self) -> bool:
        return any(self._is_marked(entry.proposal.body) for entry in self._context.chain.standing.open.values())

    def act(self, is_wanted: bool, is_leading: bool, now: Instant, out: Outbox) -> None:
        """Propose and vote as necessary.

        `is_wanted` is true if this node should fill a vacancy. `is_leading` is true if it has a majority in its term.
        """
        if self._context.me.peer not in self._peers.chain_voters() or self._peers.secret() is None:
            return
        is_vacant = not is_leading and self._is_vacant(now)
        if not is_vacant and self._replica.heard_at is not None:
            self._attempts = 0
        is_due = (is_vacant and is_wanted) or (is_leading and self._is_nearly_forgotten())
        if not is_due or not self._could_pass(now):
            self._due_since = None
        elif self._is_my_turn(now):
            self._propose(now, out)
        for entry in list(self._context.chain.standing.open.values()):
            if self._context.me.swarm not in entry.ballots and self._approves(entry.proposal.body, is_leading, now):
                vote = Vote(proposal=entry.proposal.id.hex(), choice=Choice.APPROVE.name, reason=_REASON)
                self._voting.vote(vote, now, out)

    def _could_pass(self, now: Instant) -> bool:
        """Whether a proposal could be approved."""
        voters = self._peers.chain_voters()
        linked = [peer for peer in voters if peer == self._context.me.peer or self._peers.is_linked(peer)]
        is_majority = LogVoters(voters).have_majority(linked)
        return is_majority and self._voting.refusal("", now) is None and not self.obstacle()

    def _is_vacant(self, now: Instant) -> bool:
        """Whether the named leader appears to be gone. A leader that has stepped down never resumes its term."""
        leader, profile = self._replica.leader, self._context.config.profile
        if leader is None or leader.peer == self._context.me.peer or leader.peer not in self._peers.chain_voters():
            return True
        heard_at, patience = self._replica.heard_at, profile.missed_probes * profile.probe
        if not self._peers.is_linked(leader.peer):
            patience = profile.probe
        elif heard_at is None:
            patience <<= min(max(0, self._silent_terms - 1), _MOST_DOUBLINGS)
        return now >= (self._named_at if heard_at is None else heard_at) + patience

    def _is_nearly_forgotten(self) -> bool:
        """Whether the leader must be named again, because the chain keeps only its recent decisions."""
        leader, outcomes = self._replica.leader, self._context.chain.standing.outcomes
        return leader is not None and leader.proposal not in islice(reversed(list(outcomes)), MAX_OUTCOMES // 2)

    def _is_my_turn(self, now: Instant) -> bool:
        """The voters take turns, and one that would first have to copy the log lets the others go first."""
        context, leader = self._context, self._replica.leader
        self._due_since = now if self._due_since is None else self._due_since
        rivals = [swarm for swarm in reach(context, now).able if leader is None or swarm != leader.swarm]
        if leader is not None and leader.swarm == context.me.swarm:
            turn = 0
        else:
            turn = sum(swarm < context.me.swarm for swarm in rivals)
            turn += len(rivals) if leader is not None and not self._replica.is_current else 0
        return now >= max(self._next_try, self._due_since + turn * context.config.profile.rank_delay)

    def _propose(self, now: Instant, out: Outbox) -> None:
        context, secret, leader = self._context, self._peers.secret(), self._replica.leader
        assert secret is not None, "only a voter with the secret proposes"
        if context.chain.standing.protocol_version < CUSTOM_ACTIONS:
            subject, action, details = Subject.FEDERATION_POLICY, _ADOPTION, {"version": CUSTOM_ACTIONS}
        else:
            lead = Lead(after=0 if leader is None else leader.term, founders=self._founders())
            subject, action, details = Subject.CUSTOM, LEAD, msgspec.json.decode(msgspec.json.encode(lead))
        with suppress(RemoteError, Overloaded):  # tried again at the next heartbeat
            opened = self._voting.open(subject, action, details, _DEADLINE_S, now, out, secret.proposal_id)
            self.proposed.append(opened)
            self._next_try = now + (_DEADLINE_S * SECOND // 4 << min(self._attempts, _MOST_DOUBLINGS // 2))
            self._attempts += 1

    def rules_changed(self, now: Instant) -> None:
        self._next_try, self._attempts = now, 0

    def _founders(self) -> tuple[str, ...]:
        """Return the voters of the empty log. If a log exists but its founders are forgotten, there are none."""
        if self._replica.leader is not None:
            return self._replica.leader.founders
        return () if self._replica.storage.last else self._peers.chain_voters()

    def _is_marked(self, body: ProposalBody) -> bool:
        secret = self._peers.secret()
        return secret is not None and body.action in (LEAD, _ADOPTION) and secret.marks(body)

    def _approves(self, body: ProposalBody, is_leading: bool, now: Instant) -> bool:
        leader = self._replica.leader
        if not self._is_marked(body):
            return False
        if (lead := lead_details(body)) is None:
            details = read_details(body.subject, body.action, body.details)
            return details == SetProtocolVersion(version=CUSTOM_ACTIONS) and not self.obstacle()
        if leader is None:
            return not lead.founders or not self._replica.storage.last
        is_free = body.proposer == leader.swarm or (not is_leading and self._is_vacant(now))
        return is_free and lead == Lead(after=leader.term, founders=leader.founders)
