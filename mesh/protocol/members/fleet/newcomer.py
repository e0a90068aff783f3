"""The state machine of a node that has a fleet secret but no federation yet.

The node dials every machine that it discovers, and every machine that its peers report. If it meets a voter, it
requests a ticket and passes the ticket to a `Joiner`. It retries whenever a join fails, so no operator is needed. If
it meets no member and was started with `--expect`, it takes part in the `Election` of a founder. In both cases it
finishes by emitting `Joined`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace

from consensus.chain import Chain
from consensus.fields import is_name
from consensus.secret import Secret
from consensus.tickets import parse_ticket
from mesh.protocol.commands import Failure, FailureKind, GetPeers, GetStatus, Join, Operation, Outcome, Success
from mesh.protocol.config import MeshConfig
from mesh.protocol.core.context import WallReading
from mesh.protocol.discovery.clones import LASTS, fleet_clone_advice
from mesh.protocol.effects import Effect, Excuse, Joined, Trust
from mesh.protocol.events import (
    AddressesChanged,
    CloneHeard,
    Command,
    DialFailed,
    InEvent,
    MessageReceived,
    Notice,
    PeerDown,
    PeerFound,
    PeerUp,
    WallClock,
)
from mesh.protocol.lifecycle import Lifecycle
from mesh.protocol.members.applicant import Applicant, Progress, Target, peers, status
from mesh.protocol.members.fleet.contacts import Contacts
from mesh.protocol.members.fleet.election import Chosen, Election
from mesh.protocol.members.fleet.messages import (
    ADVERTISED,
    OTHER_SECRET,
    FleetAnswer,
    FleetRequest,
)
from mesh.protocol.members.fleet.notices import Follow, HostsTried, SecretChanged
from mesh.protocol.members.fleet.waiting import MOST_NAMED, Wait, wait_of
from mesh.protocol.members.intent import P2P, JoinIntent
from mesh.protocol.members.joiner import Joiner
from mesh.protocol.messages import Hello, Refusal
from mesh.protocol.outbox import Outbox
from mesh.protocol.releases import too_old
from mesh.protocol.trace import TraceKind
from wire import cbor
from wire.errors import DecodeError, RemoteError, UsageError
from wire.frame import unpack_message
from wire.ids import PeerId
from wire.time import Instant, seconds
from wire.types import REGISTRY, Channel, MessageType
from zenmesh import results

LOOK = seconds(1.5)  # time to discover an existing federation: a node answers mDNS within 1.2 s
PERIOD = seconds(1)  # between two requests on a link
JOIN_PATIENCE = seconds(30)  # after this long without progress, another voter is asked
_LOOPBACK = ("/ip4/127.", "/ip6/::1/")


@dataclass(frozen=True, slots=True, kw_only=True)
class Signer:
    """Callbacks for the steps that require the root key.

    `named` returns an `Applicant` with the given swarm name, and `found` returns a signed genesis.
    """

    named: Callable[[str], Applicant]
    found: Callable[[], bytes]


@dataclass(slots=True)
class _Attempt:
    """One attempt to get a ticket from a voter and to join with that ticket."""

    voter: PeerId
    until: Instant
    joiner: Joiner | None = None


class FleetNewcomer:
    """The state machine that founds or joins a fleet's federation.

    `has_seeds` is true if the node was configured with bootstrap peers.

    `follows` is set if the node has abandoned a federation for a recovered one. The node then never founds a
    federation, and joins only that one, or the one that a newer recovery secret identifies.
    """

    def __init__(
        self,
        config: MeshConfig,
        applicant: Applicant,
        signer: Signer,
        saved: Chosen,
        wall: WallReading,
        now: Instant,
        *,
        has_seeds: bool = False,
        follows: Follow | None = None,
    ) -> None:
        assert config.secret is not None, "a fleet newcomer requires a secret"
        self._config = config
        self._secret = config.secret
        self._applicant = applicant
        self._signer = signer
        self._wall = wall
        self._started = self._now = now
        self._look_until = now + LOOK
        self._next_request = now
        self._needs_seed = has_seeds  # until a bootstrap peer proves the secret, or turns out to be this node
        self._silent: Mapping[str, str] = {}
        self._contacts = Contacts(config, applicant.peer)
        self._addresses: tuple[str, ...] = ()
        self._attempt: _Attempt | None = None
        self._fetched: Chain | None = None  # the blocks that earlier attempts have verified
        self._asked: dict[PeerId, Instant] = {}  # when the last attempt at each voter ended
        self._setback = ""  # why the last join attempt failed
        self._nearby: dict[str, None] = {}  # the names of the federations on the LAN
        self._own_keys_at: dict[str, Instant] = {}  # when this node's peer ID was last found at each address
        self._is_done = False
        self._follows = follows
        if follows is not None:
            address, _, peer = follows.address.rpartition(P2P)
            self._contacts.learn(PeerId(peer), [address], is_seed=True)
        self.election = Election(applicant.peer, config.expect, self._secret.id, saved)

    def begin(self, now: Instant) -> list[Effect]:
        return self.tick(now)

    def handle(self, event: InEvent, now: Instant) -> list[Effect]:
        out = Outbox()
        if isinstance(event, Command):
            out.reply(event.request_id, self._execute(event.operation, now))
        elif not self._is_done:  # the runtime may deliver more events before it replaces this machine
            self._handle(event, now, out)
            self._step(now, out)
        return out.effects

    def tick(self, now: Instant) -> list[Effect]:
        out = Outbox()
        if self._attempt is not None and self._attempt.joiner is not None and not self._is_done:
            self._relay(self._attempt.joiner.tick(now), out)
        self._step(now, out)
        return out.effects

    def next_deadline(self) -> Instant | None:
        if self._is_done:
            return None
        due = [self._next_request, self._contacts.next_dial()]
        if self._now < self._look_until:
            due.append(self._look_until)
        if self._attempt is not None and self._attempt.joiner is not None:
            due.append(self._attempt.joiner.next_deadline())
        return min(at for at in due if at is not None)

    def check_gossip(self, forwarder: PeerId, topic: str, message: bytes) -> bool:
        return False

    def stop(self, now: Instant) -> list[Effect]:
        return []

    def clean_mark(self) -> bytes:
        return b""

    # events

    def _handle(self, event: InEvent, now: Instant, out: Outbox) -> None:
        contacts = self._contacts
        match event:
            case PeerFound(source=source, peer=peer, addresses=addresses, attributes=attributes):
                if source != "mdns" or ADVERTISED in attributes:
                    contacts.learn(peer, addresses, is_seed=source == "bootstrap")
                if peer == self._applicant.peer:
                    self._needs_seed = False
                    self._note_own_keys(addresses, now)
                if is_name(name := attributes.get("zm.fedname", "")) and len(self._nearby) < MOST_NAMED:
                    self._nearby[name] = None
            case PeerUp(peer=peer, address=address, inbound=inbound):
                if not contacts.up(peer, address, inbound, now):
                    out.disconnect(peer, "too many links", Excuse.NO_ROOM)
                elif not inbound:
                    self._request(peer, out)
            case PeerDown(peer=peer, reason=reason):
                contacts.down(peer, reason, now)
            case DialFailed(peer=peer, cause=cause, final=True):
                if peer in contacts.known and not contacts.known[peer].linked:
                    contacts.down(peer, cause, now)
            case MessageReceived(peer=peer) if peer in contacts.known and contacts.known[peer].linked:
                try:
                    self._receive(event, now, out)
                except RemoteError as error:
                    out.disconnect(peer, error.detail)
            case AddressesChanged(addresses=addresses):
                self._addresses = addresses
            case WallClock(ms=ms):
                self._wall = WallReading(ms, now)
            case Notice(body=CloneHeard(address=address)):
                self._note_own_keys([address], now)
            case Notice(body=HostsTried(silent=silent)):
                self._silent = silent
            case Notice(body=SecretChanged(secret=Secret() as secret)):
                self._start_over(secret, now, out)
            case _:
                pass

    def _note_own_keys(self, addresses: Iterable[str], now: Instant) -> None:
        found = self._own_keys_at | {one: now for one in addresses if not one.startswith(_LOOPBACK)}
        self._own_keys_at = dict(sorted(found.items(), key=lambda item: item[1])[-MOST_NAMED:])

    def _receive(self, event: MessageReceived, now: Instant, out: Outbox) -> None:
        peer, attempt = event.peer, self._attempt
        if self._contacts.known[peer].too_old:
            return  # the link is being closed
        if event.channel is not Channel.PRIORITY:
            if attempt is not None and attempt.joiner is not None and attempt.voter == peer:
                self._relay(attempt.joiner.handle(event, now), out)
            return
        code, payload = unpack_message(event.message)
        if code == MessageType.REFUSAL and cbor.decode_as(payload, Refusal).code == OTHER_SECRET.code:
            self._contacts.known[peer].has_other_secret = True
            out.disconnect(peer, OTHER_SECRET.reason)
        elif code == MessageType.HELLO:  # a member sends it once it has admitted this node
            self._check_release(peer, cbor.decode_as(payload, Hello), out)
        elif code == MessageType.FLEET_REQUEST:
            self._hear(peer, cbor.decode_as(payload, FleetRequest, REGISTRY[MessageType(code)].limit), now, out)
        elif code == MessageType.FLEET_ANSWER:
            self._hear(peer, cbor.decode_as(payload, FleetAnswer, REGISTRY[MessageType(code)].limit), now, out)

    def _check_release(self, peer: PeerId, hello: Hello, out: Outbox) -> None:
        """Disconnect from a member that is too old. It is redialled, so the join continues once it is upgraded."""
        if reason := too_old(hello.software, hello.name if is_name(hello.name) else "the member"):
            known = self._contacts.known[peer]
            known.too_old, known.said, self._setback = reason, None, ""
            out.disconnect(peer, reason)

    def _hear(self, peer: PeerId, said: FleetRequest | FleetAnswer, now: Instant, out: Outbox) -> None:
        known = self._contacts.known[peer]
        if not self._secret.proves(said.proof, peer, self._applicant.peer):
            known.has_other_secret = True
            out.send(peer, Channel.PRIORITY, MessageType.REFUSAL, OTHER_SECRET)
            return
        is_new = known.said is None
        self._contacts.hear(peer, said, now)
        if is_new and isinstance(said, FleetRequest):
            out.add(Trust(peer=peer, trusted=True))  # more machines may be waiting than the limit on non-member links
            self._next_request = now  # the new peer needs a response, and the other peers need its address
        if isinstance(said, FleetAnswer) and self._attempt is not None and self._attempt.voter == peer:
            self._take_ticket(self._attempt, said, now, out)

    def _start_over(self, secret: Secret, now: Instant, out: Outbox) -> None:
        """Restart discovery with a new secret, and discard the state that is based on the old secret."""
        self._secret, self._attempt, self._look_until = secret, None, now + LOOK
        self.election = Election(self._applicant.peer, self._config.expect, secret.id, self.election.chosen)
        for peer, known in self._contacts.known.items():
            known.said, known.failures, known.next_dial = None, 0, now
            if known.linked:
                out.disconnect(peer, "this node's secret has changed")

    # steps

    def _step(self, now: Instant, out: Outbox) -> None:
        self._now = now
        if self._is_done:
            return
        self._contacts.tick(now, out)
        before = self.election.chosen
        if self._may_found and self.election.step(self._contacts.heard(), self._has_looked(now), out):
            self._found(out)
            return
        self._ask_a_voter(now, out)
        if now >= self._next_request or self.election.chosen != before:
            self._next_request = now + PERIOD
            for peer, known in self._contacts.known.items():
                if known.said is not None or (known.linked and not known.inbound):
                    self._request(peer, out)

    @property
    def _may_found(self) -> bool:
        return self._config.expect > 0 and self._follows is None

    def _can_admit(self, said: FleetRequest | FleetAnswer) -> bool:
        if not isinstance(said, FleetAnswer) or not said.votes:
            return False
        follows = self._follows
        return follows is None or said.federation == follows.federation or self._secret.recovers_to(said.federation)

    def _found(self, out: Outbox) -> None:
        nearby = (
            f"; other federations on this LAN that do not have this secret: {', '.join(self._nearby)}"
            if self._nearby
            else ""
        )
        out.trace(
            TraceKind.JOIN, outcome="founded", reason=f"this machine is founding the fleet's federation{nearby}"
        )
        self._finish(Joined(genesis=self._signer.found(), certificate=b"", anchor=None), out)

    def _has_looked(self, now: Instant) -> bool:
        """Whether the search for an existing federation is over, so this node may found a new federation.

        A node with bootstrap peers must first hear from one of them, because that peer may already have a federation.
        """
        self._needs_seed &= not any(one.is_seed and one.said for one in self._contacts.known.values())
        return not self._needs_seed and now >= self._look_until and not self._contacts.awaits_first_answer()

    def _request(self, peer: PeerId, out: Outbox) -> None:
        attempt, chosen = self._attempt, self.election.chosen
        request = FleetRequest(
            proof=self._secret.proof(self._applicant.peer, peer),
            name=self._applicant.name,
            expect=self._config.expect,
            serial=chosen.serial,
            pledge=chosen.pledge,
            addresses=self._addresses[:16],
            contacts=self._contacts.to_share() if self._contacts.known[peer].said is not None else (),
            wants_ticket=attempt is not None and attempt.voter == peer and attempt.joiner is None,
        )
        out.send(peer, Channel.PRIORITY, MessageType.FLEET_REQUEST, request)

    def _ask_a_voter(self, now: Instant, out: Outbox) -> None:
        """Ask the least recently asked voter for a ticket, unless a join attempt is still in progress.

        An attempt that has failed or timed out is ended first.
        """
        heard = self._contacts.heard()
        if (attempt := self._attempt) is not None:
            state, reason = attempt.joiner.progress if attempt.joiner else ("asking", "")
            if attempt.joiner is not None:
                attempt.until = attempt.joiner.advanced_at + JOIN_PATIENCE
            if state in ("pending", "rejected"):
                self._setback = reason
            if state != "rejected" and attempt.voter in heard and now < attempt.until:
                return
            self._give_up(attempt, now if attempt.voter in heard else now - PERIOD)  # a dial has its own pause
        voters = [peer for peer, one in heard.items() if self._can_admit(one.said)]
        voter = min(voters, key=lambda peer: self._asked.get(peer, 0), default=None)
        if voter is not None and (voter not in self._asked or now >= self._asked[voter] + PERIOD):
            self._attempt = _Attempt(voter, now + JOIN_PATIENCE)
            self._request(voter, out)

    def _give_up(self, attempt: _Attempt, now: Instant) -> None:
        self._attempt = None
        if attempt.joiner is not None:
            self._fetched = attempt.joiner.fetched
        self._asked = {peer: at for peer, at in self._asked.items() if peer in self._contacts.known}
        self._asked[attempt.voter] = now

    def _take_ticket(self, attempt: _Attempt, answer: FleetAnswer, now: Instant, out: Outbox) -> None:
        """Start joining with the ticket in `answer`, through the voter that issued it.

        The join must go through that voter, because no other member knows that this machine has proven that it knows
        the fleet secret.
        """
        if answer.reason:
            self._setback = answer.reason
            self._give_up(attempt, now)
        if attempt.joiner is not None or not answer.ticket or answer.your_name is None:
            return
        try:
            ticket = replace(parse_ticket(answer.ticket), addresses=())
        except UsageError as error:
            raise DecodeError("received a malformed ticket") from error
        address = next(iter(self._contacts.known[attempt.voter].places.addresses), "/")
        intent = JoinIntent(ticket=ticket, peer=f"{address}{P2P}{attempt.voter}")
        applicant = self._signer.named(answer.your_name)
        attempt.joiner = Joiner(self._config, applicant, intent, self._wall, now, self._fetched)
        self._relay(attempt.joiner.handle(PeerUp(peer=attempt.voter, address=address, inbound=False), now), out)

    def _relay(self, effects: list[Effect], out: Outbox) -> None:
        for effect in effects:
            if isinstance(effect, Joined):
                self._finish(effect, out)
            else:
                out.add(effect)

    def _finish(self, joined: Joined, out: Outbox) -> None:
        """Emit `Joined`, and close every link except the one to the voter that issued the ticket.

        The links are closed because the full node replaces this state machine next, and has not vetted the connected
        peers.
        """
        self._is_done = True
        voter = self._attempt.voter if self._attempt else None
        for peer, known in self._contacts.known.items():
            if known.linked and peer != voter:
                out.disconnect(peer, "this node has joined a federation")
        out.add(joined)

    # commands

    def _execute(self, operation: Operation, now: Instant) -> Outcome:
        targets = {
            peer: Target(one.places, linked=one.linked, dialing=one.dialing, error=one.error)
            for peer, one in self._contacts.known.items()
        }
        wait = self._wait(now)
        if isinstance(operation, GetPeers):
            return Success(result=results.Peers(peers=peers(targets)))
        if isinstance(operation, Join):
            return Failure.rejected(
                "this node is joining with a fleet secret. To join with a ticket instead, stop it first with `zenmesh"
                " down`"
            )
        if not isinstance(operation, GetStatus):
            return Failure(kind=FailureKind.NOT_MEMBER, message=f"this node has no federation yet: {wait.reason}")
        shown = status(
            self._applicant,
            Progress("pending", wait.reason),
            targets,
            wants_in=True,
            federation=None,
            addresses=self._addresses,
            uptime=now - self._started,
        )
        lifecycle = Lifecycle.CONNECTING if self._attempt else Lifecycle.DISCOVERING
        return Success(result=shown | {"lifecycle": lifecycle.value, "waiting_for": wait.whom})

    def _wait(self, now: Instant) -> Wait:
        wait = wait_of(self._contacts, self.election if self._may_found else None, self._silent)
        setback = self._setback and f"last response: {self._setback}"
        return Wait("; ".join(filter(None, (wait.reason, setback, self._describe_copies(now)))), wait.whom)

    def _describe_copies(self, now: Instant) -> str:
        """Return a warning if another address appears to host a node with this node's keys, otherwise "".

        This suggests a copied home but does not prove it, because the address may lead back to this node through NAT
        or a load balancer.
        """
        places = [one for one, at in self._own_keys_at.items() if now < at + LASTS and one not in self._addresses]
        if not places:
            return ""
        return (
            f"a node with this node's keys is running at {', '.join(sorted(places))}. If that is another machine, the"
            f" machines have copies of the same home and count as a single node:"
            f" {fleet_clone_advice(self._config.home)}"
        )
