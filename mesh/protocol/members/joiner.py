"""The joiner: the state machine of a node that is not a member yet and is requesting admission.

The joiner dials the peers that the ticket or the user specifies, or the peers that mDNS finds. It also dials through
any relays in the ticket. It sends JOIN_REQUEST, and repeats it after each PENDING, until it is accepted or rejected.
An unreachable peer is redialled indefinitely, with backoff. If the user specified members to `ask` and their
federation requires a ticket, the joiner starts a pairing to get a ticket. A failed pairing is retried.

A peer that responds with ACCEPTED must provide the chain, starting at the genesis. The hash of the genesis must equal
the federation ID. Only a certified block that admits this swarm completes the join. The joiner then emits `Joined`,
and the interpreter replaces it with the node. If no federation has been specified, the joiner waits for a `Join`
command and rejects commands that require a federation.

A member that is too old ends the join. One that omits `software` from its responses reveals its release only in the
HELLO that follows the admission. The join can be repeated once that member is upgraded.
"""

from __future__ import annotations

from typing import assert_never

from consensus.admission import JoinRequest, JoinResponse, JoinStatus
from consensus.certificates import peek_cert
from consensus.chain import Chain
from consensus.fields import is_name
from consensus.genesis import parse_genesis
from consensus.tickets import Anchor, Ticket, seal_join
from mesh.protocol.commands import Failure, FailureKind, GetPeers, GetStatus, Join, Operation, Outcome, Success
from mesh.protocol.config import MeshConfig
from mesh.protocol.core.context import WallReading
from mesh.protocol.discovery.relays import relay_list
from mesh.protocol.discovery.state_sync import asked
from mesh.protocol.effects import Dial, Effect, Instruct, Joined, RecordKind
from mesh.protocol.events import (
    AddressesChanged,
    Command,
    DamageFound,
    DialFailed,
    GossipReceived,
    InEvent,
    MessageReceived,
    Notice,
    PeerDown,
    PeerFound,
    PeerUp,
    StreamOffence,
    WallClock,
)
from mesh.protocol.members.applicant import Applicant, Progress, Target, peers, status, unreached
from mesh.protocol.members.intent import EXPIRED, P2P, JoinIntent, parse_intent
from mesh.protocol.members.pairing.orders import CodeKnown, Pair, PairingFailed
from mesh.protocol.messages import ChainBlocks, Hello, StateSyncMode
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.addresses import KnownAddresses, Trust
from mesh.protocol.peers.relay_address import RelayAddress, parse_relays
from mesh.protocol.peers.relay_credentials import Credentials
from mesh.protocol.peers.relay_io import RelaysChanged, RelaysConfigured, RelayState, UseRelays
from mesh.protocol.peers.relaying import carrier_of, relayed_address
from mesh.protocol.releases import SOFTWARE, too_old
from mesh.protocol.trace import TraceKind
from wire import cbor
from wire.errors import DecodeError, RemoteError, UsageError
from wire.frame import unpack_message
from wire.ids import FederationId, PeerId, sha256
from wire.time import SECOND, Instant
from wire.types import Channel, MessageType
from zenmesh import results

_REQUEST_PATIENCE = 10 * SECOND
_MAX_TARGETS = 64
_UNNAMED = "waiting for `zenmesh backup add` to be run on the queen's node with this node's request file"


class Joiner:
    """The state machine that performs one join. Like `Node`, it implements `Machine`.

    `fetched` holds the chain downloaded so far. To resume the download in a later attempt, pass it to the new
    `Joiner`.
    """

    def __init__(
        self,
        config: MeshConfig,
        applicant: Applicant,
        intent: JoinIntent | None,
        wall: WallReading,
        now: Instant,
        fetched: Chain | None = None,
    ) -> None:
        self.fetched = self._earlier = fetched
        self.advanced_at = now  # when `fetched` last grew
        self._config = config
        self._applicant = applicant
        self._intent = intent
        self._wall = wall
        self._started = now
        self._targets: dict[PeerId, Target] = {}
        self._addresses: tuple[str, ...] = ()
        self._progress = Progress()
        self._federation = intent.federation if intent else None
        self._founded_ms = 0  # set when the federation was not known in advance
        self._links: dict[PeerId, None] = {}
        self._named: set[PeerId] = set()  # specified by the ticket or the user, so their rejection is final
        self._pairing: PeerId | None = None  # the member that is asked for a ticket now
        self._configured = config.relays
        self._used: tuple[tuple[RelayAddress, ...], Ticket | None] = (), None
        self._relays: tuple[RelayState, ...] = ()
        if intent is not None:
            self._begin(intent)

    @property
    def progress(self) -> tuple[str, str]:
        """The state of the join and the reason for it. Used by commands that join without a running node."""
        state, reason = self._progress.state, self._progress.reason
        return state, (state == "asking" and unreached(self._targets, self._relays, keeps_trying=False)) or reason

    def begin(self, now: Instant) -> list[Effect]:
        return self.tick(now)

    def handle(self, event: InEvent, now: Instant) -> list[Effect]:
        out = Outbox()
        try:
            self._handle(event, now, out)
        except RemoteError as error:
            self._progress.counters[f"offence_{error.offence}"] += 1
            if isinstance(event, MessageReceived):
                self._mistrust(event.peer)
                self._retry(event.peer, error.detail, now)
                out.disconnect(event.peer, error.detail)
        return out.effects

    def tick(self, now: Instant) -> list[Effect]:
        """Send the dials and join requests that are due."""
        out = Outbox()
        self._use_relays(out)
        if not self._is_asking():
            return out.effects
        for peer, target in self._targets.items():
            if target.dialing or now < target.next_try:
                continue
            if target.linked:
                target.next_try = now + _REQUEST_PATIENCE
                out.send(peer, Channel.JOIN, MessageType.JOIN_REQUEST, self._request())
            elif target.addresses:
                target.dialing, target.dialled = True, tuple(target.addresses)
                out.add(Dial(peer=peer, addresses=target.dialled + self._relay_routes()))
            elif routes := self._relay_routes():  # their failures are never final
                target.next_try = now + self._config.join_retry
                out.add(Dial(peer=peer, addresses=routes))
        return out.effects

    def next_deadline(self) -> Instant | None:
        if not self._is_asking():
            return None
        routes = self._relay_routes()
        due = [t.next_try for t in self._targets.values() if not t.dialing and (t.linked or t.addresses or routes)]
        return min(due, default=None)

    def _is_asking(self) -> bool:
        return self._intent is not None and self._progress.state != "rejected" and self._pairing is None

    def check_gossip(self, forwarder: PeerId, topic: str, message: bytes) -> bool:
        return False

    def stop(self, now: Instant) -> list[Effect]:
        return []

    def clean_mark(self) -> bytes:
        return b""

    # events

    def _handle(self, event: InEvent, now: Instant, out: Outbox) -> None:
        match event:
            case PeerUp(peer=peer, inbound=inbound):
                self._links[peer] = None
                target = self._targets.get(peer)
                if target is not None:
                    target.linked, target.dialing, target.next_try = True, False, now
                    target.failures = target.chain_due = 0
                    target.tried.clear()
                elif inbound:
                    out.disconnect(peer, "this node is not in a federation yet")
                out.effects += self.tick(now)
            case PeerDown(peer=peer):
                self._links.pop(peer, None)
                self._retry(peer, "the connection closed before a response arrived", now)
            case DialFailed(peer=peer, address=address, cause=cause, final=final):
                out.trace(TraceKind.DIAL_FAILED, peer=peer, address=address, cause=cause)
                self._note_failure(peer, address, cause)
                if final:
                    self._unreachable(peer)
                    self._retry(peer, cause, now)
            case PeerFound(source="dial", peer=peer, addresses=addresses):
                # another peer answers at a target's address; it may be a member too
                self._add_target(peer, list(addresses), now)
                out.effects += self.tick(now)
            case PeerFound(peer=peer, addresses=addresses, attributes=attributes):
                self._found(peer, addresses, attributes.get("zm.fed", ""), now)
                out.effects += self.tick(now)
            case MessageReceived(peer=peer, channel=Channel.JOIN, message=message):
                self._on_response(peer, message, now, out)
            case MessageReceived(peer=peer, channel=Channel.PRIORITY, message=message):
                self._on_hello(peer, message, out)
            case MessageReceived(peer=peer, message=message):
                self._on_blocks(peer, message, now, out)
            case AddressesChanged(addresses=addresses):
                self._addresses = addresses
            case WallClock(ms=ms):
                self._wall = WallReading(ms, now)
            case Command(request_id=request_id, operation=operation):
                out.reply(request_id, self._execute(operation, now))
                out.effects += self.tick(now)
            case Notice(body=RelaysChanged(states=states)):
                self._relays_changed(states, out)
            case Notice(body=RelaysConfigured(texts=texts)):
                self._configured = texts
                self._use_relays(out)
            case Notice(body=CodeKnown(member=member, code=code)) if self._pairing:
                self._await_admission(member, code)
            case Notice(body=PairingFailed(reason=reason)) if self._pairing:
                self._pair_later(self._targets[self._pairing], reason, now)
            case GossipReceived() | StreamOffence() | DamageFound() | Notice():
                self._progress.counters["ignored"] += 1
            case _:
                assert_never(event)

    def _ticket_relays(self) -> list[RelayAddress]:
        return parse_relays(self._intent.ticket.relays) if self._intent and self._intent.ticket else []

    def _use_relays(self, out: Outbox) -> None:
        used = (*parse_relays(self._configured), *self._ticket_relays())
        ticket = self._intent.ticket if used and self._intent else None
        if (used, ticket) != self._used:
            self._used = used, ticket
            credentials = Credentials.of_guest(self._applicant.peer, ticket) if ticket else Credentials()
            out.add(Instruct(order=UseRelays(relays=used, credentials=credentials)))

    def _relay_routes(self) -> tuple[str, ...]:
        return tuple(relayed_address(state.relay.peer) for state in self._relays if state.connected)

    def _relays_changed(self, states: tuple[RelayState, ...], out: Outbox) -> None:
        """Update the relay states, and immediately dial the targets through each newly connected relay.

        This avoids waiting for dials to private addresses, which can be slow to fail.
        """
        before, self._relays = self._relay_routes(), states
        if self._progress.state != "rejected" and (
            routes := tuple(route for route in self._relay_routes() if route not in before)
        ):
            out.effects += [
                Dial(peer=peer, addresses=routes) for peer, one in self._targets.items() if not one.linked
            ]

    def _note_failure(self, peer: PeerId, address: str, cause: str) -> None:
        if target := self._targets.get(peer):
            current = (*target.addresses, *self._relay_routes())
            target.tried = {one: why for one, why in target.tried.items() if one in current} | {address: cause}

    def _found(self, peer: PeerId, addresses: tuple[str, ...], federation: str, now: Instant) -> None:
        """Add a discovered peer as a target if it belongs to the federation that we want to join.

        When searching the LAN without a specific federation, any federation qualifies.
        """
        intent = self._intent
        wanted = self._federation.hex() if self._federation else None
        if intent is None or peer == self._applicant.peer or not federation:
            return
        if (intent.lan and wanted in (None, federation)) or (wanted is not None and federation == wanted):
            self._add_target(peer, list(addresses), now)

    def _add_target(self, peer: PeerId, addresses: list[str], now: Instant, *, named: bool = False) -> None:
        if self._intent is not None and self._intent.ask and not named:
            return  # only the keys that the user has named are trusted
        target = self._targets.get(peer)
        if target is None:
            if len(self._targets) >= _MAX_TARGETS and not self._make_room():
                return
            target = self._targets[peer] = Target(KnownAddresses(self._config.max_addresses))
        target.named = target.named or named
        target.linked = target.linked or peer in self._links
        if target.places.learn(addresses, Trust.NAMED if named else Trust.HEARD) or not target.error:
            target.next_try = min(target.next_try, now)

    def _make_room(self) -> bool:
        """Evict one idle target that was found on the LAN, and return whether there was one.

        A target that has failed is evicted first. If none has failed, the oldest target is evicted.
        """
        idle = [peer for peer, target in self._targets.items() if target.idle and not target.named]
        failed = [peer for peer in idle if self._targets[peer].error]
        for peer in (failed or idle)[:1]:
            del self._targets[peer]
        return bool(idle)

    def _unreachable(self, peer: PeerId) -> None:
        if target := self._targets.get(peer):
            target.places.fail(target.dialled)
            target.failures += 1

    def _retry(self, peer: PeerId, cause: str, now: Instant) -> None:
        target = self._targets.get(peer)
        if target is not None and (target.linked or target.dialing):
            target.linked = target.dialing = False
            target.error = cause
            target.next_try = now + self._backoff(target.failures)

    def _backoff(self, failures: int) -> int:
        """Return the pause before the next dial. It doubles with each failure after the first."""
        doublings = min(max(failures - 1, 0), 16)
        return min(self._config.join_retry << doublings, self._config.refused_cap)

    def _mistrust(self, peer: PeerId) -> None:
        """Discard the invalid chain that `peer` sent, and restart the download block by block, without state sync."""
        target = self._targets.get(peer)
        if target is not None and target.chain is not None:
            target.chain, target.plain, self.fetched = None, True, None

    def _on_response(self, peer: PeerId, message: bytes, now: Instant, out: Outbox) -> None:
        code, payload = unpack_message(message)
        target = self._targets.get(peer)
        if code != MessageType.JOIN_RESPONSE or target is None:
            raise DecodeError("expected a response to this node's JOIN_REQUEST")
        response = cbor.decode_as(payload, JoinResponse)
        if self._refuse_if_too_old(peer, response.software, "the member", out):
            return
        target.next_try = now + min(max(response.retry_after_ms, 200), 30_000) * 1000
        out.trace(TraceKind.JOIN, outcome=JoinStatus(response.status).name, reason=response.reason, peer=peer)
        if self._needs_ticket(response):
            self._pair(peer, target, out)
            return
        introduced = False
        if self._federation is None and response.genesis is not None:
            self._federation, introduced = FederationId(sha256(response.genesis)), True
            self._founded_ms = parse_genesis(response.genesis).created_ms
            target.next_try = now  # the federation ID is now known, so repeat the request with a certificate
        match JoinStatus(response.status):
            case JoinStatus.ACCEPTED:
                self._accepted(peer, target, response.genesis, now, out)
            case JoinStatus.PENDING if introduced:
                pass  # this only answers our query for its federation
            case JoinStatus.PENDING if self._progress.state == "rejected":
                pass  # a late response from a member that is out of date
            case JoinStatus.PENDING:
                self._progress.state = "pending"
                self._progress.reason = _UNNAMED if self._applicant.backup else response.reason
            case JoinStatus.REJECTED if peer not in self._named and self._named:
                target.error = response.reason  # a peer found on the LAN may not end the user's join
            case JoinStatus.REJECTED:
                self._progress.state, self._progress.reason = "rejected", response.reason
            case JoinStatus.WRONG_FEDERATION:
                target.error = response.reason
        out.effects += self.tick(now)

    def _on_hello(self, peer: PeerId, message: bytes, out: Outbox) -> None:
        """Check the release in a HELLO. All other message types are ignored."""
        code, payload = unpack_message(message)
        if code != MessageType.HELLO or peer not in self._targets:
            self._progress.counters["ignored"] += 1
            return
        hello = cbor.decode_as(payload, Hello)
        self._refuse_if_too_old(peer, hello.software, hello.name if is_name(hello.name) else "the member", out)

    def _refuse_if_too_old(self, peer: PeerId, software: str, name: str, out: Outbox) -> bool:
        """Stop asking a member that is too old. The join fails, unless another connected member can complete it."""
        if not (reason := too_old(software, name)):
            return False
        self._pairing = None if self._pairing == peer else self._pairing
        del self._targets[peer]
        out.disconnect(peer, reason)
        may_end = peer in self._named or not self._named  # a peer found on the LAN may not end the user's join
        if may_end and not any(one.linked and (one.named or not self._named) for one in self._targets.values()):
            self._progress.state, self._progress.reason = "rejected", reason
        return True

    def _accepted(self, peer: PeerId, target: Target, genesis: bytes | None, now: Instant, out: Outbox) -> None:
        """Request the chain from a peer that has accepted us, to verify that we were really admitted."""
        if genesis is None or self._federation is None or FederationId(sha256(genesis)) != self._federation:
            raise DecodeError("the response contains the genesis of a different federation")
        if target.chain is None:
            target.chain = self._start_chain(genesis)
        if now >= target.chain_due:  # duplicate responses are large, and would congest a slow link
            self._ask_chain(peer, target.chain, now, out)

    def _start_chain(self, genesis: bytes) -> Chain:
        """Create the chain for this join from `genesis` and the ticket's anchor block.

        Blocks fetched by an earlier join attempt are reused if they are consistent with the anchor.
        """
        anchor, earlier = self._anchor(), self._earlier
        chain, self._earlier = Chain.from_genesis(genesis, anchor=anchor), None
        if anchor and earlier and earlier.federation_id == chain.federation_id and earlier.satisfies(anchor):
            chain.adopt(earlier)
            self.fetched = chain
        return chain

    def _on_blocks(self, peer: PeerId, message: bytes, now: Instant, out: Outbox) -> None:
        """Append the blocks in a CHAIN_BLOCKS message, and finish the join if they include this swarm's admission.

        All other message types are ignored.
        """
        code, payload = unpack_message(message)
        target = self._targets.get(peer)
        if code != MessageType.CHAIN_BLOCKS or target is None or target.chain is None:
            self._progress.counters["ignored"] += 1
            return
        chain = target.chain
        news = cbor.decode_as(payload, ChainBlocks)
        grew = [record for record in news.blocks if chain.append(record.block, record.certificate, record.state)]
        target.chain_due = now
        if grew:
            self.fetched, self.advanced_at = chain, now
        if chain.anchored and chain.whole and self._applicant.belongs(chain):
            if (
                relays := self._ticket_relays()
            ):  # persist the relays: the ticket is deleted now, and they may be the only route to the members
                out.persist(RecordKind.RELAYS, cbor.encode_struct(relay_list(relays)))
            joined = self._joined(chain)
            # The ticket is used up, and the new node starts without a chain to present to the relays.
            if used := self._used[0]:
                credentials = Credentials.of_member(self._applicant.peer, chain, joined.certificate)
                out.add(Instruct(order=UseRelays(relays=used, credentials=credentials)))
            out.add(joined)
        elif grew and news.height > chain.height:
            self._ask_chain(peer, chain, now, out)
        else:
            target.error = "it reports that this swarm is a member, but " + (
                "its chain does not include this swarm"
                if chain.anchored
                else "its chain does not reach the ticket's anchor block"
            )
            self._progress.reason = f"{peer}: {target.error}"

    def _joined(self, chain: Chain) -> Joined:
        """Build the `Joined` effect.

        If an existing member is rejoining in a new term, the effect uses the current chain head as the trust anchor.
        The new node does not act until it has fetched the chain up to that anchor. Otherwise it could see only the
        earliest blocks, and wrongly conclude that its swarm is the only member.
        """
        member, genesis = chain.member(self._applicant.swarm), chain.genesis.raw
        if self._applicant.backup or member is None:
            return Joined(genesis=genesis, certificate=b"", anchor=self._anchor())
        certificate = self._applicant.certify(chain.federation_id, max(self._known_ms(), chain.time_ms), member)
        returns = peek_cert(certificate).term > member.term
        anchor = Anchor(chain.epoch, chain.height, chain.head_hash) if returns else self._anchor()
        return Joined(genesis=genesis, certificate=certificate, anchor=anchor)

    def _ask_chain(self, peer: PeerId, chain: Chain, now: Instant, out: Outbox) -> None:
        self._targets[peer].chain_due = now + _REQUEST_PATIENCE
        leaps = StateSyncMode.NONE if self._targets[peer].plain else StateSyncMode.FAR
        out.send(peer, Channel.MESH, MessageType.CHAIN_REQUEST, asked(chain, leaps, chain.anchor_height))

    def _anchor(self) -> Anchor | None:
        ticket = self._intent.ticket if self._intent else None
        return ticket.anchor if ticket else None

    # pairing

    def _needs_ticket(self, response: JoinResponse) -> bool:
        if self._intent is None or not self._intent.ask or response.genesis is None:
            return False
        return parse_genesis(response.genesis).params.admission == "ticket"

    def _pair(self, peer: PeerId, target: Target, out: Outbox) -> None:
        """Close the link to `peer`, and start pairing with it to get a ticket, unless a pairing is already running.

        The link is closed because members accept only a limited number of links from non-members.
        """
        target.linked = False
        out.disconnect(peer, "this node needs a ticket first")
        if self._pairing is None:
            self._pairing = peer
            me = self._applicant
            out.add(Instruct(order=Pair(swarm=me.swarm, name=me.name, peer=peer, addresses=tuple(target.addresses))))

    def _await_admission(self, member: str, code: str) -> None:
        command = f"zenmesh federation admit {self._applicant.name} --code {code}"
        self._progress.state = "pending"
        self._progress.reason = f"waiting for {member} to compare the code {code} and run `{command}`"
        self._progress.code = code

    def _pair_later(self, target: Target, reason: str, now: Instant) -> None:
        self._pairing = None
        self._progress.state = "asking"
        self._progress.reason = f"no ticket yet (the node will keep trying): {reason}"
        self._progress.code = ""
        target.next_try = now + self._config.refused_cap

    # asking

    def _begin(self, intent: JoinIntent) -> None:
        self._intent = intent
        self._federation = intent.federation or (intent.ticket.federation if intent.ticket else None)
        self._progress.state, self._progress.reason = "asking", "requesting to join"
        self._progress.code = ""
        self._pairing = None
        known = intent.addresses
        self._named = {PeerId(address.rpartition(P2P)[2]) for address in known}
        for address in known:
            host, _, peer = address.rpartition(P2P)
            if host and peer:
                self._add_target(PeerId(peer), [] if carrier_of(host) else [host], self._started, named=True)

    def _known_ms(self) -> int:
        """Return the federation's founding time or the ticket's expiry time, whichever is later, in milliseconds.

        This node's certificate must still be valid after that time.
        """
        ticket = self._intent.ticket if self._intent else None
        return max(self._founded_ms, ticket.expires_ms if ticket else 0)

    def _request(self) -> JoinRequest:
        ticket = self._intent.ticket if self._intent else None
        if self._federation is None or self._applicant.backup:
            return JoinRequest(self._federation, None, None, None, self._config.rules, SOFTWARE)
        certificate = self._applicant.certify(self._federation, self._known_ms(), None)
        join = seal_join(ticket, certificate) if ticket else None
        return JoinRequest(
            federation=self._federation,
            grant=ticket.grant if ticket else None,
            certificate=certificate,
            join=join,
            rules=self._config.rules,
            software=SOFTWARE,
        )

    # commands

    def _execute(self, operation: Operation, now: Instant) -> Outcome:
        match operation:
            case GetStatus():
                return Success(result=self._status(now))
            case GetPeers():
                return Success(result=results.Peers(peers=peers(self._targets)))
            case Join():
                return self._join(operation)
            case _:
                message = f"this node is not in a federation: {self._progress.reason}"
                return Failure(kind=FailureKind.NOT_MEMBER, message=message)

    def _join(self, operation: Join) -> Outcome:
        try:
            intent = parse_intent(operation)
        except UsageError as error:
            return Failure.usage(str(error))
        if intent.ticket and intent.ticket.expires_ms <= self._wall.ms:
            return Failure.rejected(EXPIRED)
        self._targets.clear()
        self._begin(intent)
        return Success(result=self._progress.row(self._progress.reason))

    def _status(self, now: Instant) -> dict[str, object]:
        return status(
            self._applicant,
            self._progress,
            self._targets,
            wants_in=self._intent is not None,
            federation=self._federation,
            addresses=self._addresses,
            uptime=now - self._started,
            relays=self._relays,
        )
