"""Admits new members by issuing tickets and handling join requests.

Any member can issue tickets and accept join requests. Requests that need a decision are passed to the `Authority`.
While a request is undecided, the response is PENDING and the joiner retries. Retries are idempotent: an existing
member is ACCEPTED again.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from consensus import invitations
from consensus.admission import JoinRequest, JoinStatus
from consensus.certificates import parse_member_cert
from consensus.governance.state import AUTOPILOT, unknown_rules
from consensus.tickets import Anchor, fleet_ticket_id, make_ticket
from mesh.protocol.commands import Admit, Failure, FailureKind, Invite, Join, Outcome, Success, not_now
from mesh.protocol.core.context import Context
from mesh.protocol.core.reachability import reach
from mesh.protocol.core.service import Inbound, OnCommand, Service, reply_immediately
from mesh.protocol.discovery.relays import Relays
from mesh.protocol.governance.voting import Secrets
from mesh.protocol.members.authority import Authority
from mesh.protocol.members.join_responses import respond, without_decision
from mesh.protocol.members.tickets import Issued, Tickets
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.peers.reach import Reach, ticket_note, widest
from mesh.protocol.peers.relaying import carrier_of
from mesh.protocol.releases import too_old, too_old_text
from mesh.protocol.replication.signing import Signing
from wire.keys import SigningKey
from wire.time import Instant
from wire.types import MessageType
from zenmesh import results
from zenmesh.codes import Code, Coded

GIVE_VOTE = "To grant it a vote, run `zenmesh federation admit NAME` on the voters' nodes"
_JOINER = "the joining node"
_REPLACED = "another node is now this swarm's queen. To replace it, join from a new home with the swarm's root key"


class Admission(Service):
    """Issues tickets, and answers join requests."""

    def __init__(
        self,
        context: Context,
        signing: Signing,
        authority: Authority,
        secrets: Secrets,
        tickets: Tickets,
        relays: Relays,
    ) -> None:
        self._relays = relays
        self._context = context
        self._signing = signing
        self._authority = authority
        self._secrets = secrets
        self._tickets = tickets

    def messages(self) -> Mapping[MessageType, Inbound]:
        return {
            MessageType.JOIN_REQUEST: Inbound(JoinRequest, self.on_request),
            MessageType.TX_SUBMIT: Inbound(bytes, self._authority.on_transaction),
        }

    def commands(self) -> Mapping[type, OnCommand]:
        return {
            Invite: reply_immediately(self.invite),
            Admit: reply_immediately(self._admit),
            Join: reply_immediately(self._join),
        }

    def status(self, now: Instant) -> Mapping[str, object]:
        chain = self._context.chain
        reasons = [(member, chain.against_vote(member.swarm)) for member in chain.members()]
        return {
            "pending_join": None,  # only a joiner has one
            "pending_joins": [results.Applicant(swarm=name) for name in sorted(self._authority.waiting())],
            "without_vote": [
                results.WithoutVote(swarm=member.name, reason=reason, intended=member.no_vote)
                for member, reason in reasons
                if reason
            ],
        }

    def warnings(self, now: Instant) -> Iterator[str]:
        context = self._context
        if context.own_backups() and context.chain.against_vote(context.me.swarm):
            yield Coded(
                Code.BACKUP_NOT_READY,
                "a backup can only take over for a voting swarm: make this swarm a voter, or run `zenmesh backup rm`",
            )

    def _admit(self, command: Admit, now: Instant, out: Outbox) -> Outcome:
        if reason := self._signing.read_only_reason(now):
            return not_now("cannot admit the swarm", reason)
        return self._authority.admit(command.swarm, now, out, command.no_vote)

    def _join(self, command: Join, now: Instant, out: Outbox) -> Outcome:
        name = self._context.chain.genesis.name
        message = f"this node is already a member of {name!r}; run `zenmesh join` to see how to switch federations"
        return Failure.rejected(message)

    # tickets

    def invite(self, command: Invite, now: Instant, out: Outbox, *, fleet: bool = False) -> Outcome:
        """Issue a ticket.

        `fleet` is true if the ticket is for a machine that has proven that it knows the fleet secret.
        """
        if reason := self._signing.read_only_reason(now):
            return not_now("cannot create a ticket", reason)
        context = self._context
        no_vote = command.no_vote or context.chain.state.membership.everyone[context.me.swarm].no_vote
        addresses = [f"{address}/p2p/{context.me.peer}" for address in context.addresses]
        if not addresses:
            message = (
                "this node has no address that others can connect to: specify one with --listen or the `announce`"
                " setting"
            )
            return Failure(kind=FailureKind.FAILED, message=message)
        rules = context.chain.standing.protocol_version
        if command.no_vote and (failure := self._authority.allow_non_voters("cannot create a ticket", now, out)):
            return failure
        expires_ms = context.chain_ms(now) + command.expires_s * 1000
        chain, name = context.chain, context.chain.genesis.name
        relays, addresses = self._relays.for_ticket(expires_ms // 1000 + 1), self._direct_members() + addresses
        seed = self._secrets(32)
        ticket_id = fleet_ticket_id(SigningKey(seed).public) if fleet and rules >= AUTOPILOT else self._secrets(16)
        ticket = make_ticket(
            federation=context.federation,
            federation_name=name,
            inviter=context.me.swarm,
            inviter_term=context.me.term,
            inviter_key=context.me.queen_key,
            seed=seed,
            ticket_id=ticket_id,
            expires_ms=expires_ms,
            addresses=addresses + (self._relayed_members() if relays else []),
            anchor=Anchor(chain.epoch, chain.height, chain.head_hash),
            relays=tuple(relay.text for relay in relays),
            no_vote=no_vote,
        )
        self._tickets.add(Issued(ticket_id, context.me.term, context.chain_ms(now), expires_ms, no_vote), out)
        bound = self._guest_note(no_vote)
        reach, reach_note = self._reach(addresses, bool(relays))
        result: results.Invitation = {
            "ticket": ticket,
            "id": ticket_id.hex(),
            "federation": name,
            "expires_ms": expires_ms,
            "votes": not bound,
            "note": bound or None,
            "wait_note": self._wait_note(now),
            "reach": reach.value,
            "reach_note": reach_note or None,
        }
        return Success(result=result)

    def _wait_note(self, now: Instant) -> str | None:
        seen = reach(self._context, now)
        why = (
            "the new swarm cannot join until a quorum is online, and the ticket must still be valid by then:"
            f" {seen.reason}"
        )
        return why if seen.refusal else None

    def _reach(self, addresses: list[str], has_relays: bool) -> tuple[Reach, str]:
        """Return the networks from which the ticket can currently be used, and an explanatory note."""
        connected = [relay.address for relay in self._relays.connected()]
        farthest = widest(addresses, connected)
        note = ticket_note(farthest)
        if note and has_relays and not connected:
            note = f"no relay is currently connected (run `zenmesh doctor` to see why). Until one is, {note}"
        return farthest, note

    def _relayed_members(self) -> list[str]:
        """Return the relayed addresses of up to two members, for a joiner to use if this node is offline."""
        carried = [link for link in self._context.links.members() if link.queen and carrier_of(link.address)]
        return [f"{link.address}/p2p/{link.peer}" for link in carried][:2]

    def _direct_members(self) -> list[str]:
        """Return two other members' addresses, in case this node is offline or behind NAT when the ticket is used."""
        direct = [link for link in self._context.links.members() if link.queen and carrier_of(link.address) is None]
        return [f"{link.address}/p2p/{link.peer}" for link in direct if not link.inbound][:2]

    def _guest_note(self, no_vote: bool) -> str:
        """Return a note for the inviter if the invited swarm will not get a vote immediately, otherwise ""."""
        chain, me = self._context.chain, self._context.me.swarm
        membership, creator = chain.state.membership, chain.genesis.creator
        if not (no_vote or self._authority.bounds_tickets()):
            return ""
        if invitations.without_vote(membership, me, creator) >= invitations.MAX_WITHOUT_VOTE:
            many = f"the limit of {invitations.MAX_WITHOUT_VOTE} non-voting members"
            return (
                f"the members must vote on admitting the next swarm: {self._context.me.name} has already invited"
                f" {many}"
            )
        if no_vote:
            return "the new swarm can borrow, lend and use shared memory, but cannot vote"
        most = chain.params.max_unvouched_per_inviter
        reason = invitations.against_vote(membership, me, creator, most)
        return f"the new swarm can take part immediately, but cannot vote: {reason}. {GIVE_VOTE}" if reason else ""

    # requests

    def on_request(self, link: Link, request: JoinRequest, now: Instant, out: Outbox) -> None:
        """Respond to a join request from a non-member, or from a member that missed the earlier response."""
        context, peer = self._context, link.peer
        link.greeted_early = link.hello is None  # a joiner ignores any HELLO that we have sent so far
        if link.hello is None and link.swarm is not None:
            context.links.wait_on(link, now)  # an admitted joiner sends no HELLO until it has verified the chain
        if reason := too_old(request.software, _JOINER, context.me.name):
            respond(context, peer, JoinStatus.REJECTED, reason, out)
        elif self._returns(link, request):
            respond(context, peer, JoinStatus.ACCEPTED, "", out)
            out.grew = True  # makes the services treat this link as a member's
        elif request.federation == context.federation and context.swarm_of(peer) is not None:
            respond(context, peer, JoinStatus.ACCEPTED, "", out)  # a backup, whose peer ID is on the chain
        elif reason := self._lacks_rules(request):
            respond(context, peer, JoinStatus.REJECTED, reason, out)
        elif answer := without_decision(context, request, now):
            is_replaced = answer[0] is JoinStatus.ACCEPTED and not (link.swarm or link.has_root_key)
            respond(context, peer, *((JoinStatus.REJECTED, _REPLACED) if is_replaced else answer), out)
        else:
            self._authority.apply(peer, request, now, out)

    def _returns(self, link: Link, request: JoinRequest) -> bool:
        """Whether the peer has a root-signed certificate that makes it an existing member's queen in a later term.

        If so, the peer is recorded as a returning member. It is then treated like any other member, because it needs
        a member link to submit its new term. A reinstalled node does not know its swarm's term yet, so it may only
        read the chain. Raises RemoteError if the certificate is forged.
        """
        context, peer = self._context, link.peer
        if request.certificate is None or request.federation != context.federation or context.swarm_of(peer):
            return False
        cert = parse_member_cert(request.certificate, context.federation, context.verify)
        member = context.chain.member(cert.swarm)
        if member is None or cert.peer != peer:
            return False
        if cert.term <= member.term:
            link.has_root_key = peer not in context.nodes_of(member)  # a replaced node has only its old certificate
            return False
        context.returning[cert.swarm] = peer
        return True

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """Forget the returning nodes whose new terms are now on the chain."""
        chain, returning = self._context.chain, self._context.returning
        for swarm, peer in list(returning.items()):
            if chain.member(swarm) is None or chain.member_by_peer(peer) is not None:
                del returning[swarm]

    def _lacks_rules(self, request: JoinRequest) -> str:
        """Return the refusal of a joining node that could not follow the federation's rules, or "".

        A backup is exempt, because its queen already supports them.
        """
        context = self._context
        if request.certificate is None or request.federation not in (None, context.federation):
            return ""
        if request.rules < AUTOPILOT and not request.software:  # its only sign of age: 0.8 added these rules
            return too_old_text("0.7 or older", _JOINER, context.me.name)
        return unknown_rules(context.chain.standing.protocol_version, request.rules)
