"""Exchanges fleet information between members.

Members use the exchange to prove that they are in the fleet (`machines`), to ask to become voters, and to compare
their settings (`mismatches`). Expired workers use it to ask for readmission. The exchange also detects two
federations that were founded with the same secret, and spreads what a recovered federation has imported.

When a member dials a non-member, it sends FLEET_ANSWER before HELLO, on the same channel. The order matters if the
peer belongs to another federation: the peer closes the link on receiving HELLO, so it must respond to FLEET_ANSWER
first. A member that has moved to another federation keeps its peer ID, so the same order applies to a member that has
refused the previous link, and to a member of this node's earlier federation.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from msgspec.structs import replace

from consensus.governance.autopilot import can_return
from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import SuccessorMet
from mesh.protocol.core.reachability import quorate, reach
from mesh.protocol.core.service import Inbound, OnNotice, Service
from mesh.protocol.effects import Dial, RecordKind
from mesh.protocol.events import PeerFound, PeerUp
from mesh.protocol.members.fleet.following import has_newer_tasks
from mesh.protocol.members.fleet.holder import Holder
from mesh.protocol.members.fleet.machines import FleetMachines
from mesh.protocol.members.fleet.messages import ADVERTISED, FleetAnswer, ImportedLog
from mesh.protocol.members.fleet.notices import (
    MemberAnswered,
    SecretChanged,
    StandbyOffered,
    WorkerReturned,
    WouldVote,
)
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.shared_log.service import SharedLog
from wire import cbor
from wire.ids import PeerId
from wire.time import Instant, seconds
from wire.types import Channel, MessageType
from zenmesh.codes import Code, Coded

MEET_AGAIN = seconds(30)
REMEMBERED = seconds(300)  # a running machine is rediscovered within this time
MAX_MET = 64


class _Met(NamedTuple):
    """A member of another federation that has proven that it knows this fleet's secret."""

    peer: PeerId
    said: FleetAnswer
    address: str
    at: Instant
    ours: int  # the live members of this federation at that time, to compare with `said.members`


class FleetMeetings(Service):
    """Exchanges FLEET_ANSWER messages with other members, including members of other federations."""

    name = "fleet-meetings"

    def __init__(self, context: Context, holder: Holder, machines: FleetMachines, log: SharedLog) -> None:
        self._context = context
        self._machines = machines
        self._holder = holder
        self._log = log
        self._dialled: dict[PeerId, Instant] = {}
        self._met: dict[PeerId, _Met] = {}
        self._had_expired = False

    def messages(self) -> Mapping[MessageType, Inbound]:
        return {MessageType.FLEET_ANSWER: Inbound(FleetAnswer, self._on_answer)}

    def notices(self) -> Mapping[type, OnNotice]:
        return {PeerFound: self._found, PeerUp: self._peer_up, SecretChanged: self._secret_changed}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.IMPORTED_LOG:
            self._holder.imported = cbor.decode_as(body, ImportedLog)
        return kind is RecordKind.IMPORTED_LOG

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        imported = self._holder.imported
        return [] if imported is None else [(RecordKind.IMPORTED_LOG, cbor.encode_struct(imported))]

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        self._met.pop(link.peer, None)
        self._tell(link.peer, out)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        had_expired, self._had_expired = self._had_expired, self._context.has_expired()
        for link in self._context.links.members() if self._had_expired and not had_expired else ():
            self._tell(link.peer, out)

    def status(self, now: Instant) -> Mapping[str, object]:
        """Report the federation that has replaced this one.

        Lost voters that return together still have a quorum. They stay, but clients must not be routed to them.
        """
        for met in self._met.values():
            if now < met.at + REMEMBERED and self._is_successor(met):
                return {"superseded_by": met.said.federation_name}
        return {}

    def warnings(self, now: Instant) -> Iterator[str]:
        """Warn once about each other federation with the same secret.

        The warnings in both federations recommend keeping the federation that has more members online, unless one of
        them has replaced the other in a recovery.
        """
        context = self._context
        if context.has_expired():
            yield Coded(
                Code.WORKER_EXPIRED, f"this swarm's membership expired while it was unreachable: {self._way_back()}"
            )
        recent = sorted((met for met in self._met.values() if now < met.at + REMEMBERED), key=_usefulness)
        for met in {met.said.federation: met for met in recent}.values():
            said = met.said
            twice = f"a second federation, which includes {said.name}, was founded with the same secret"
            words = ["zenmesh", "join", met.address, "--abandon", "--secret-file", context.config.secret_file]
            root_key = "" if context.config.has_root_key else " --root-key FILE"
            options = f"{root_key}{context.config.home_option}"
            join = f"`{shlex.join(words)}{options}`"
            command = f"run this on each machine in this federation: {join}"
            imported = self._imported_by(said.federation)
            is_recovered = self._is_successor(met) or (imported and imported.federation == context.federation)
            if self._is_successor(met) and self._has_repeated_recovery(met):
                yield Coded(
                    Code.OTHER_FEDERATION,
                    f"the recovery was repeated from a newer copy of the shared tasks, as {said.federation_name}. To"
                    f" move there without the tasks and shared writes that only this federation has, run {join}",
                )
            elif is_recovered and has_newer_tasks(context, self._log, imported):
                yield Coded(
                    Code.OTHER_FEDERATION,
                    f"this node has shared tasks that the recovered federation {said.federation_name} may not have"
                    " imported, so it does not move there automatically. Their keys would run again there. To keep"
                    " them, stop submitting tasks, and repeat the recovery on this machine with `zenmesh federation"
                    f" create --abandon --name NAME{options}`. That loses the tasks and shared writes that only"
                    f" {said.federation_name} has. To move without them, run {join}",
                )
            elif self._is_successor(met):
                yield Coded(
                    Code.OTHER_FEDERATION,
                    f"this node's recovery secret is for the federation {said.federation_name}. The node moves there"
                    " by itself only if its own federation has no quorum, its root key is in its home, and it has no"
                    f" backups. To move it manually, run {join}",
                )
            elif self._is_chosen(context.federation) or met.peer in context.may_follow:
                yield Coded(
                    Code.OTHER_FEDERATION,
                    f"{said.name} has not followed this node from the federation {said.federation_name}: run `zenmesh"
                    " status` on that machine for the command to join",
                )
            elif (said.members, said.federation) > (met.ours, context.federation):
                yield Coded(Code.OTHER_FEDERATION, f"{twice}. To merge the federations, {command}")
            elif reach(context, now).refusal:
                yield Coded(
                    Code.OTHER_FEDERATION, f"{twice}. If this federation's voters are permanently lost, {command}"
                )
            else:
                yield Coded(
                    Code.OTHER_FEDERATION,
                    f"{twice}. To merge the federations, run `zenmesh status` on each machine in the other"
                    " federation. It shows the command for joining this federation",
                )

    def _is_successor(self, met: _Met) -> bool:
        """During a second recovery, the secret still identifies the federation that this node has just abandoned.

        A peer that was left behind is therefore a successor only if it has repeated the recovery from a newer copy.
        """
        is_left_behind = met.peer in self._context.may_follow and not self._has_repeated_recovery(met)
        return self._is_chosen(met.said.federation) and not is_left_behind

    def _has_repeated_recovery(self, met: _Met) -> bool:
        ours, theirs = self._holder.imported, met.said.imported
        return (
            ours is not None
            and theirs is not None
            and ours.federation == theirs.federation
            and not ours.includes(theirs.federation, theirs.last_term, theirs.last)
        )

    def _imported_by(self, federation: bytes) -> ImportedLog | None:
        """Return what another federation has imported. Its newest members may not know."""
        answers = (met.said for met in self._met.values() if met.said.federation == federation)
        return next((said.imported for said in answers if said.imported is not None), None)

    def _is_chosen(self, federation: bytes) -> bool:
        return self._holder.secret is not None and self._holder.secret.recovers_to(federation)

    def _way_back(self) -> str:
        if not can_return(self._context.chain.state.membership, self._context.me.swarm):
            return "another member has taken this swarm's name, so this swarm can only join again with a new home"
        if self._holder.secret is None:
            return "restart it with --secret-file to rejoin"
        return "this node will rejoin once it can reach a quorum of voters that use --autopilot and the same secret"

    def _secret_changed(self, changed: SecretChanged, now: Instant, out: Outbox) -> None:
        self._met.clear()
        self._context.timers.set("fleet secret", now, self._tell_members)  # by then, the holder has the new secret

    def _tell_members(self, now: Instant, out: Outbox) -> None:
        for link in self._context.links.members():
            self.linked(link, now, out)

    def _found(self, found: PeerFound, now: Instant, out: Outbox) -> None:
        """Dial a fleet machine that mDNS found in another federation.

        Bootstrap hosts are dialled by the dialer instead.
        """
        context, federation = self._context, found.attributes.get("zm.fed")
        if self._holder.secret is None or ADVERTISED not in found.attributes:
            return
        self._dialled = {peer: at for peer, at in self._dialled.items() if now < at + MEET_AGAIN}
        is_due = found.peer not in self._dialled and len(self._dialled) < MAX_MET
        if is_due and federation not in (None, context.federation.hex()) and context.swarm_of(found.peer) is None:
            self._dialled[found.peer] = now
            out.add(Dial(peer=found.peer, addresses=found.addresses))

    def _peer_up(self, up: PeerUp, now: Instant, out: Outbox) -> None:
        context = self._context
        contact = context.dialer.contacts().get(up.peer)
        has_refused = contact is not None and bool(contact.refusal)
        will_refuse = context.swarm_of(up.peer) is None or context.has_expired() or has_refused
        if up.peer in context.may_follow if up.inbound else will_refuse:
            self._tell(up.peer, out)

    def _tell(self, peer: PeerId, out: Outbox) -> None:
        if self._holder.secret is not None:
            out.send(peer, Channel.PRIORITY, MessageType.FLEET_ANSWER, self._holder.answer_to(peer))

    def _on_answer(self, link: Link, said: FleetAnswer, now: Instant, out: Outbox) -> None:
        self._machines.add_proof(link.peer, said.proof, out)
        if link.queen and said.federation == self._context.federation:
            out.notify(MemberAnswered(link.peer, said))
        if not self._holder.is_proven(link, said.proof):
            return
        if said.federation == self._context.federation:
            if link.swarm is not None and said.imported is not None and self._holder.imported is None:
                self._holder.imported = said.imported
                out.persist(RecordKind.IMPORTED_LOG, cbor.encode_struct(said.imported))
            if said.contacts:
                for contact in () if quorate(self._context, now) else said.contacts:
                    out.notify(PeerFound(source="bootstrap", peer=PeerId(contact.peer), addresses=contact.addresses))
            elif link.swarm is not None and link.queen and said.expect and not said.votes:
                out.notify(StandbyOffered(link.swarm) if said.standby else WouldVote(link.swarm))
            elif link.swarm is None:
                self._help_to_return(link.peer, out)
            return
        if link.inbound:
            self._tell(link.peer, out)
        self._met.pop(link.peer, None)
        if len(self._met) >= MAX_MET:
            del self._met[next(iter(self._met))]
        address = f"{_address_of(link, said)}/p2p/{link.peer}"
        met = self._met[link.peer] = _Met(link.peer, said, address, now, self._context.live_population())
        if self._is_successor(met):
            self._holder.imported_by_successor = self._imported_by(said.federation)
            out.notify(SuccessorMet(said.federation, address))

    def _help_to_return(self, peer: PeerId, out: Outbox) -> None:
        """If `peer` is an expired worker, start its readmission or refer it to the voters.

        A node that cannot readmit the worker sends it the voters' addresses. The worker may not know any current
        voter, and as a non-member it cannot look up addresses itself.
        """
        membership = self._context.chain.state.membership
        for member in membership.everyone.values():
            if member.peer != peer or not membership.has_expired(member.swarm):
                continue
            if self._holder.has_autopilot and self._holder.votes:
                out.notify(WorkerReturned(member.swarm))
            elif contacts := self._holder.voter_contacts():
                referral = replace(self._holder.answer_to(peer), contacts=contacts)
                out.send(peer, Channel.PRIORITY, MessageType.FLEET_ANSWER, referral)


def _usefulness(met: _Met) -> tuple[bool, Instant]:
    return met.said.votes, met.at


def _address_of(link: Link, said: FleetAnswer) -> str:
    """Return the peer's listen address. An inbound link reveals its host, but not its listening port."""
    host = "/".join(link.address.split("/")[:3])
    own = [address for address in said.addresses if address.startswith(f"{host}/")] or said.addresses
    return own[0] if link.inbound and own else link.address
