"""Admits machines that are in this member's fleet but have no federation yet.

A voter issues a non-voting ticket to each machine that proves that it knows the fleet secret. Non-voting members only
refer the machine to the voters. Rotating the secret therefore takes effect as soon as the voters have the new secret.

Knowing the secret does not let a machine take a member's name. If a machine's name is taken, a suffix is added.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from consensus.governance.autopilot import can_return
from consensus.membership import Member
from consensus.tickets import parse_ticket, peek_grant
from mesh.protocol.commands import Failure, Invite
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import Inbound, OnNotice, Service
from mesh.protocol.members.fleet.holder import Given, Holder
from mesh.protocol.members.fleet.messages import OTHER_SECRET, FleetAnswer, FleetRequest
from mesh.protocol.members.fleet.notices import HostsTried, SecretChanged, WorkerReturned
from mesh.protocol.members.pairing.requests import MakeTicket
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire.ids import PeerId, SwarmId, sha256
from wire.time import Instant, seconds
from wire.types import Channel, MessageType
from zenmesh import results
from zenmesh.codes import Code, Coded

TICKET_S = 120  # a replaced secret can still admit a machine for this long
MAX_GIVEN = 256  # maximum tickets issued per TICKET_S / 2
MAX_WARNINGS = 3  # about reinstalled machines
_SUFFIX = 4
_MAX_NAME = 64


def with_suffix(name: str, peer: PeerId) -> str:
    """Return `name` with a suffix derived from `peer`, for a machine whose name is already taken."""
    return f"{name[: _MAX_NAME - _SUFFIX - 1]}-{sha256(peer.encode()).hex()[:_SUFFIX]}"


def _own_name(member: Member) -> str:
    """Return a member's name without the suffix that `with_suffix` may have added."""
    name = member.name[: -_SUFFIX - 1]
    return name if member.name == with_suffix(name, member.peer) else member.name


class FleetAdmission(Service):
    """Answers FLEET_REQUEST messages, and issues tickets to machines that know the fleet secret."""

    def __init__(self, context: Context, holder: Holder, make_ticket: MakeTicket) -> None:
        self._context = context
        self._holder = holder
        self._make_ticket = make_ticket

    def messages(self) -> Mapping[MessageType, Inbound]:
        return {MessageType.FLEET_REQUEST: Inbound(FleetRequest, self._on_request)}

    def notices(self) -> Mapping[type, OnNotice]:
        return {SecretChanged: self._change_secret, HostsTried: lambda tried, now, out: None}

    def status(self, now: Instant) -> Mapping[str, object]:
        if self._holder.secret is None:
            return {}
        config = self._context.config
        fleet = results.Fleet(expect=config.expect, admits=self._holder.votes, autopilot=config.autopilot)
        return {"fleet": fleet, "fleet_machines": sorted(swarm.hex() for swarm in self._context.fleet_machines)}

    def warnings(self, now: Instant) -> Iterator[str]:
        """Warn about offline members that may have been reinstalled, because another machine with the same name is
        online.

        At most `MAX_WARNINGS` members are reported, because an autoscaler may reuse one name for many workers. Voters
        are reported first.
        """
        if self._holder.secret is None or self._holder.has_autopilot:
            return
        members = self._context.chain.members()
        online = {_own_name(member): member.name for member in members if self._is_online(member)}
        near = set(self._context.neighbours())  # the node cannot tell whether other members are offline
        offline = [member for member in members if member.swarm in near and not self._is_online(member)]
        replaced = [member for member in offline if _own_name(member) in online]
        for member in sorted(replaced, key=lambda one: not one.certified_weight)[:MAX_WARNINGS]:
            home = self._context.config.home_option
            command = f"zenmesh federation expel {member.name} --reason reinstalled --yes{home}"
            yield Coded(
                Code.MEMBER_ABSENT,
                f"{member.name} is offline, and another machine with that name has joined as"
                f" {online[_own_name(member)]}. If the offline machine was reinstalled, run `{command}` on one voter."
                " Any other voters must then vote on the proposal",
            )

    def _is_online(self, member: Member) -> bool:
        return member.swarm == self._context.me.swarm or self._context.links.of_swarm(member.swarm) is not None

    def _change_secret(self, changed: SecretChanged, now: Instant, out: Outbox) -> None:
        self._holder.secret = changed.secret
        self._holder.given.clear()

    def _on_request(self, link: Link, request: FleetRequest, now: Instant, out: Outbox) -> None:
        if not self._holder.is_proven(link, request.proof):
            self._context.counters["fleet_wrong_secrets"] += 1
            out.send(link.peer, Channel.PRIORITY, MessageType.REFUSAL, OTHER_SECRET)
            return
        answer = replace(self._holder.answer_to(link.peer), contacts=self._holder.voter_contacts())
        if answer.votes and (swarm := self._expired_swarm(link)) is not None:
            out.notify(WorkerReturned(swarm))
            answer = replace(answer, reason="this machine's membership has expired, and it is being readmitted")
        elif request.wants_ticket and answer.votes:
            answer = self._with_ticket(answer, link.peer, request.name, now, out)
        out.send(link.peer, Channel.PRIORITY, MessageType.FLEET_ANSWER, answer)

    def _expired_swarm(self, link: Link) -> SwarmId | None:
        """Return the peer's swarm ID if the peer is an expired worker that can be readmitted, otherwise None.

        This covers a machine that was admitted, but whose membership expired before the machine learned of the
        admission.
        """
        if link.swarm is not None:
            return None
        membership = self._context.chain.state.membership
        past = (member.swarm for member in membership.everyone.values() if member.peer == link.peer)
        return next((swarm for swarm in past if can_return(membership, swarm)), None)

    def _with_ticket(self, answer: FleetAnswer, peer: PeerId, name: str, now: Instant, out: Outbox) -> FleetAnswer:
        given = self._holder.given = {one: kept for one, kept in self._holder.given.items() if now < kept.until}
        if peer not in given:
            if len(given) >= MAX_GIVEN:
                return replace(answer, reason="too many machines are joining")
            invitation = self._make_ticket(Invite(no_vote=True, expires_s=TICKET_S), now, out)
            if isinstance(invitation, Failure):
                return replace(answer, reason=invitation.message[:512])
            ticket = parse_ticket(str(invitation.result["ticket"]))
            given[peer] = Given(ticket.text, peek_grant(ticket.grant).ticket_id, now + seconds(TICKET_S / 2))
        return replace(answer, ticket=given[peer].text, your_name=self._name_for(peer, name))

    def _name_for(self, peer: PeerId, name: str) -> str:
        chain = self._context.chain
        if (admitted := chain.member_by_peer(peer)) is not None:  # it crashed before learning that it was admitted
            return admitted.name
        membership = chain.state.membership
        is_reserved = any(
            membership.has_expired(past.swarm) for past in membership.ever_called(name)
        )  # it may return
        return with_suffix(name, peer) if is_reserved or chain.member_by_name(name) else name
