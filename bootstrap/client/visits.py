"""Connects to a member directly from a CLI command, without going through a node.

Commands use this to identify the member's federation, to pair with the member, or to be admitted before switching
federations. The command does not listen on a port or store anything, so a node with the same home can keep running.
"""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

import trio

from consensus.admission import JoinRequest, JoinResponse
from consensus.genesis import Genesis, parse_genesis
from consensus.secret import Secret
from consensus.tickets import Ticket
from mesh.protocol.config import MeshConfig
from mesh.protocol.core.context import WallReading
from mesh.protocol.effects import Dial, Disconnect, Effect, Instruct, Joined, Send
from mesh.protocol.events import DialFailed, MessageReceived, PeerDown, PeerUp
from mesh.protocol.members.applicant import Applicant
from mesh.protocol.members.fleet.messages import OTHER_SECRET, FleetAnswer, FleetRequest
from mesh.protocol.members.intent import JoinIntent
from mesh.protocol.members.joiner import Joiner
from mesh.protocol.members.pairing.exchange import PairResponse
from mesh.protocol.members.pairing.newcomer import Newcomer
from mesh.protocol.messages import Refusal
from mesh.protocol.outbox import pack
from mesh.protocol.peers.relay_io import UseRelays
from mesh.protocol.releases import too_old
from mesh.runtime import clock
from mesh.runtime.stubs import import_libp2p_lean
from wire import cbor
from wire.errors import Rejected, RemoteError, Unavailable, ZenmeshError
from wire.frame import unpack_message
from wire.ids import PeerId, SwarmId, peer_id_of
from wire.keys import SigningKey
from wire.types import Channel, MessageType
from zenmesh.common.version import OLDEST_SUPPORTED

if TYPE_CHECKING:
    from mesh.runtime.network import Libp2pNetwork

ANSWER_S = 30.0  # timeout for a member's response
DECISION_S = 900.0  # timeout for a human decision
_AGAIN_S = 1.0
_SILENT = f"no response. Check that it runs zenmesh {OLDEST_SUPPORTED} or newer"


class PairingVisit:
    """A pairing session with the member `peer`.

    The session connects with a newly generated key, so only this process can receive the ticket.
    """

    def __init__(self, swarm: SwarmId, name: str, peer: PeerId, addresses: Sequence[str]) -> None:
        self._key = SigningKey(os.urandom(32))
        self._peer = peer
        self._addresses = tuple(addresses)
        self.newcomer = Newcomer(swarm, name, peer_id_of(self._key.public), peer, os.urandom(32))

    def until(self, done: Callable[[Newcomer], object], on_waiting: Callable[[], None] | None = None) -> None:
        """Send the pairing request repeatedly until the `done` callback returns true.

        `on_waiting` is called once, after the first response that does not end the wait.

        Raises Rejected, or Unavailable if the member does not respond.
        """
        trio.run(self.repeat_until, done, on_waiting)

    async def repeat_until(
        self, done: Callable[[Newcomer], object], on_waiting: Callable[[], None] | None = None
    ) -> None:
        """Async version of `until`, for use inside a running node."""
        newcomer = self.newcomer

        def request() -> bytes | None:
            return None if done(newcomer) else pack(MessageType.PAIR_REQUEST, newcomer.request())

        def hear(payload: bytes) -> None:
            nonlocal on_waiting
            newcomer.hear(cbor.decode_as(payload, PairResponse))
            if on_waiting is not None and not done(newcomer):
                on_waiting()
                on_waiting = None

        talk = partial(_ask, self._peer, self._addresses, request, MessageType.PAIR_RESPONSE, hear)
        try:
            await _visit(self._key, talk)
        except RemoteError as error:
            raise Rejected(
                f"the remote machine violated the pairing protocol and should not be trusted: {error.detail}"
            ) from None


def federation_of(peer: PeerId, addresses: Sequence[str]) -> Genesis:
    """Fetch the genesis of a member's federation.

    Raises Rejected, or Unavailable if the first attempt to connect fails.
    """
    received: list[Genesis] = []

    def request() -> bytes | None:
        return None if received else pack(MessageType.JOIN_REQUEST, JoinRequest(None, None, None, None))

    def hear(payload: bytes) -> None:
        response = cbor.decode_as(payload, JoinResponse)
        if reason := too_old(response.software, "the member"):
            raise Rejected(reason)
        received.append(parse_genesis(response.genesis or b""))

    talk = partial(_ask, peer, addresses, request, MessageType.JOIN_RESPONSE, hear, redials=False)
    try:
        trio.run(_visit, SigningKey(os.urandom(32)), talk)
    except RemoteError as error:
        raise Rejected(f"the remote machine did not return a valid federation: {error.detail}") from None
    return received[0]


def ticket_for_secret(secret: Secret, name: str, peer: PeerId, addresses: Sequence[str]) -> str:
    """Prove to a member that this node knows the fleet secret, and return the ticket that it issues.

    A member that is not a voter responds with a list of voters, which are then tried in order.

    Raises:
        Rejected: the member has a different secret or does not issue a ticket.
        Unavailable: the member does not respond.
    """
    answer = _prove(secret, name, peer, addresses)
    for voter in answer.contacts if not answer.votes else ():
        with suppress(Unavailable):
            answer = _prove(secret, name, PeerId(voter.peer), voter.addresses)
            break
    if not answer.ticket:
        raise Rejected(
            f"{answer.name} did not issue a ticket: {answer.reason or 'it is not a voter, and no voter responded'}"
        )
    return answer.ticket


def _prove(secret: Secret, name: str, peer: PeerId, addresses: Sequence[str]) -> FleetAnswer:
    key, received = SigningKey(os.urandom(32)), list[FleetAnswer]()
    me = peer_id_of(key.public)
    asking = pack(MessageType.FLEET_REQUEST, FleetRequest(secret.proof(me, peer), name, 0, wants_ticket=True))

    def hear(payload: bytes) -> None:
        received.append(cbor.decode_as(payload, FleetAnswer))
        if not secret.proves(received[0].proof, peer, me):
            raise Rejected("the remote machine failed to prove that it has the same secret")

    talk = partial(_ask, peer, addresses, lambda: None if received else asking, MessageType.FLEET_ANSWER, hear)
    try:
        trio.run(_visit, key, partial(talk, redials=False, channel=Channel.PRIORITY))
    except RemoteError as error:
        raise Rejected(f"the remote machine sent an invalid response: {error.detail}") from None
    return received[0]


async def _ask(
    peer: PeerId,
    addresses: Sequence[str],
    next_request: Callable[[], bytes | None],
    answer: MessageType,
    hear: Callable[[bytes], None],
    network: Libp2pNetwork,
    *,
    redials: bool = True,
    channel: Channel = Channel.JOIN,
) -> None:
    """Send `next_request()` repeatedly until it returns None. Pass each response body to the `hear` callback."""
    linked, dialing, trouble = False, False, _SILENT
    heard = started = trio.current_time()
    while (request := next_request()) is not None:
        if trio.current_time() > heard + ANSWER_S:
            raise Unavailable(f"failed to contact the member: {trouble}")
        if trio.current_time() > started + DECISION_S:
            raise Unavailable("timed out waiting for the member's decision: try again")
        if linked:
            network.send(peer, channel, request)
        elif not dialing:  # members close connections from non-members after a few seconds
            dialing = True
            network.dial(peer, tuple(addresses))
        with trio.move_on_after(_AGAIN_S):
            while request == next_request():
                match await network.receive():
                    case PeerUp(peer=other) if other == peer:
                        linked, dialing, trouble = True, False, _SILENT
                        break
                    case PeerDown(peer=other) if other == peer:
                        linked = False
                    case DialFailed(address=address, cause=cause, final=final):
                        dialing = dialing and not final
                        trouble = (
                            f"cannot connect to {address} ({cause}). Check that its port is reachable from this"
                            " machine"
                        )
                        if final and not redials:
                            raise Unavailable(trouble)
                    case MessageReceived(peer=other, message=message) if other == peer:
                        code, payload = unpack_message(message)
                        if code == MessageType.REFUSAL and cbor.decode_as(payload, Refusal).code == OTHER_SECRET.code:
                            raise Rejected(f"the member rejected the request: {OTHER_SECRET.reason}")
                        if code == answer:
                            hear(payload)
                            heard = trio.current_time()


def get_admitted(node: SigningKey, applicant: Applicant, ticket: Ticket, tell: Callable[[str], None]) -> None:
    """Redeem the ticket and wait until a block admits the applicant. `tell` is called with progress messages.

    Raises:
        Rejected: the federation rejects the request.
        Unavailable: no member responds, or the members do not decide in time.
    """

    async def join(network: Libp2pNetwork) -> None:
        now, started, received = clock.now(), trio.current_time(), ""
        joiner = Joiner(MeshConfig(), applicant, JoinIntent(ticket=ticket), WallReading(clock.wall_ms(), now), now)
        effects = joiner.begin(now)
        while not _carry_out(effects, network):
            state, reason = joiner.progress
            if state == "rejected":
                raise Rejected(f"the federation rejected the join request: {reason}")
            if trio.current_time() > started + (DECISION_S if state == "pending" else ANSWER_S):
                raise Unavailable(reason)
            if state == "pending" and reason != received:
                tell(f"Waiting: {(received := reason)}")
            effects = []
            with trio.move_on_after(_AGAIN_S):
                effects = joiner.handle(await network.receive(), clock.now())
            effects += joiner.tick(clock.now())

    trio.run(_visit, node, join)


def _carry_out(effects: list[Effect], network: Libp2pNetwork) -> bool:
    """Execute the network effects returned by the joiner, the state machine that requests admission.

    Return True if one of the effects reports that the join has succeeded.
    """
    for effect in effects:
        match effect:
            case Send(peer=peer, channel=channel, message=message):
                network.send(peer, channel, message)
            case Dial(peer=peer, addresses=addresses):
                network.dial(peer, addresses)
            case Disconnect(peer=peer, reason=reason):
                network.disconnect(peer, reason)
            case Instruct(order=UseRelays() as order):
                network.relays.use(order)
            case Joined():
                return True
    return False


async def _visit(key: SigningKey, talk: Callable[[Libp2pNetwork], Awaitable[None]]) -> None:
    """Start a temporary network that does not listen on any port, and run the `talk` function on it."""
    import_libp2p_lean()
    from mesh.runtime.network import NetworkConfig, open_network

    try:
        async with open_network(NetworkConfig(listen=()), key.seed, lambda *gossip: False) as network:
            await talk(network)
    except BaseExceptionGroup as group:
        error: BaseException | None = group.subgroup((ZenmeshError, KeyboardInterrupt))
        if error is None:
            raise
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        raise error from None
