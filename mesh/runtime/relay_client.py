"""A node's connections to relay servers (`zenmesh relay`), which relay links as members do (`mesh.runtime.relay`).

    node ──token, credentials──► relay      immediately, and again every few seconds
    node ◄──────── "" ────────── relay      or the reason for refusal, and the membership data that the relay lacks

The token is sent over Noise, after the relay has proven that it owns the peer ID in its address. Resending the token
keeps the NAT mapping open, shows that both ends are alive, and lets the node replace a guest token without
reconnecting.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any, TypeVar

import trio
from libp2p.custom_types import TProtocol
from libp2p.peer.id import ID
from msgspec import Struct

from mesh.protocol.peers.relay_address import RelayAddress
from mesh.protocol.peers.relay_credentials import MAX_REPLY, AdmissionReply, AdmissionRequest, Credentials, Prover
from mesh.protocol.peers.relay_io import RelaysChanged, RelayState, UseRelays
from mesh.protocol.releases import is_current, too_old, too_old_text
from mesh.runtime.dialling import dial_cause
from mesh.runtime.hardening.yamux import prioritize_stream
from wire import cbor
from wire.errors import DecodeError
from wire.ids import PeerId
from wire.text import clean
from zenmesh.codes import Code

ADMISSION = TProtocol("/zenmesh/relay-admission/2")
OLD_ADMISSION = TProtocol("/zenmesh/relay-admission/1")  # only identifies a peer that is too old
OLD_ADMISSION_RELEASE = "0.4"
CONNECT_S = 8.0
REPEAT_S = 5.0
ANSWER_S = 15.0
FIRST_PAUSE_S, LONGEST_PAUSE_S = 0.25, 30.0  # bounds of the pause between attempts: a tenth of the outage so far
CLOSE_S = 2.0

Message = TypeVar("Message", bound=Struct)

_LOGGER = logging.getLogger("zenmesh.network")


class _Refusal(Exception):
    """The relay has refused this node, or is too old for it. The message is the reason."""


@dataclass(slots=True)
class _Relay:
    states: dict[RelayAddress, RelayState] = field(default_factory=dict)
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    news: trio.Event = field(default_factory=trio.Event)  # set when addresses or credentials change

    def candidates(self) -> list[RelayAddress]:
        """Return the relay's addresses in the order in which they should be tried.

        Addresses with a member token come before those with a guest token. Addresses whose token the relay rejected
        come last.
        """
        return sorted(self.states, key=lambda one: (self.states[one].code == Code.RELAY_TOKEN_REFUSED, one.guest))


class RelayClient:
    """Maintains connections to the relay servers listed in the most recent `UseRelays` instruction.

    The `dial` callback connects to a peer, and raises an exception on failure.
    """

    def __init__(
        self,
        host: Any,
        dial: Callable[[PeerId, str], Awaitable[None]],
        post: Callable[[RelaysChanged], None],
        nursery: trio.Nursery,
    ) -> None:
        self._host = host
        self._dial = dial
        self._post = post
        self._nursery = nursery
        self._relays: dict[PeerId, _Relay] = {}
        self._credentials = Credentials()

    def __contains__(self, peer: PeerId) -> bool:
        return peer in self._relays

    def connected(self) -> list[RelayAddress]:
        """Return the relays that currently accept this node."""
        return [state.relay for state in self._states() if state.connected]

    def admits(self, peer: PeerId) -> bool:
        """Return True if `peer` is a relay that currently accepts this node."""
        return any(relay.peer == peer for relay in self.connected())

    def use(self, order: UseRelays) -> None:
        """Connect to the relays that `order` lists, and disconnect from all other relays."""
        before, self._credentials = self._credentials, self._credentials.updated(order.credentials)
        for peer in [peer for peer in self._relays if all(one.peer != peer for one in order.relays)]:
            self._relays.pop(peer).scope.cancel()
        for peer in dict.fromkeys(one.peer for one in order.relays):
            if peer not in self._relays:
                self._relays[peer] = _Relay()
                self._nursery.start_soon(self._keep, peer, self._relays[peer])
            relay = self._relays[peer]
            states = {one: relay.states.get(one, RelayState(one)) for one in order.relays if one.peer == peer}
            if states.keys() != relay.states.keys() or before != self._credentials:
                relay.news.set()
            relay.states = states
        self._post(RelaysChanged(states=self._states()))

    def retry(self) -> None:
        """Retry every relay now, because this machine's network has changed."""
        for relay in self._relays.values():
            relay.news.set()

    def _states(self) -> tuple[RelayState, ...]:
        return tuple(state for relay in self._relays.values() for state in relay.states.values())

    def _set(self, relay: _Relay, state: RelayState) -> None:
        """Record and report the outcome of a connection attempt.

        A relay can have several addresses, but the node uses only one at a time. All addresses other than the one in
        `state` are therefore marked as disconnected.
        """
        states = {one: RelayState(one, error=old.error) for one, old in relay.states.items()}
        if state.relay in states:
            states[state.relay] = state
        if states == relay.states:
            return
        if state.error or not any(old.connected for old in relay.states.values()):
            _LOGGER.info("relay %s: %s", state.relay.name, state.error or "connected")
        relay.states = states
        self._post(RelaysChanged(states=self._states()))

    async def _keep(self, peer: PeerId, relay: _Relay) -> None:
        away_since = trio.current_time()
        with relay.scope:
            while True:
                relay.news = trio.Event()
                for candidate in relay.candidates():
                    if await self._visit(peer, relay, candidate):
                        away_since = trio.current_time()
                        break
                pause = min(max(FIRST_PAUSE_S, (trio.current_time() - away_since) / 10), LONGEST_PAUSE_S)
                refused = all(state.code for state in relay.states.values())
                await trio.sleep(FIRST_PAUSE_S)
                with trio.move_on_after((LONGEST_PAUSE_S if refused else pause) - FIRST_PAUSE_S):
                    await relay.news.wait()
                    away_since = trio.current_time()

    async def _visit(self, peer: PeerId, relay: _Relay, used: RelayAddress) -> bool:
        """Connect to a relay, and stay connected for as long as the relay accepts this node.

        Return True if the relay accepted this node at any point.
        """
        admitted = False
        try:
            with trio.fail_after(CONNECT_S):
                await self._dial(peer, used.address)
                stream = await self._host.new_stream(ID.from_base58(peer), [ADMISSION, OLD_ADMISSION])
            if stream.get_protocol() == OLD_ADMISSION:
                raise _Refusal(too_old_text(OLD_ADMISSION_RELEASE, "the relay"))
            prioritize_stream(stream)
            prover = Prover()
            while used in relay.states:
                reply = await _show(stream, used, self._credentials, prover)
                admitted = True
                checks, is_old = reply.follows and reply.wanted is None, not is_current(reply.software)
                self._set(relay, RelayState(used, True, checks_members=checks, runs_previous_release=is_old))
                await _rest(stream, relay.news)
                relay.news = trio.Event()
                if used.guest:
                    used = next(one for one in [*relay.candidates(), used] if one.address == used.address)
        except Exception as error:
            self._set(relay, RelayState(used, error=_cause(error, admitted)))
        finally:
            await self._close(peer)
        return admitted

    async def _close(self, peer: PeerId) -> None:
        with trio.CancelScope(deadline=trio.current_time() + CLOSE_S, shield=True), contextlib.suppress(Exception):
            for connection in self._host.get_network().get_connections(ID.from_base58(peer)):
                if connection.muxed_conn.is_initiator:
                    await connection.close()


async def _show(stream: Any, relay: RelayAddress, credentials: Credentials, prover: Prover) -> AdmissionReply:
    """Request admission, and return the relay's final reply. Raises _Refusal, TooSlowError or stream errors."""
    reply = await _exchange(stream, credentials.request(relay.token))
    if reason := too_old(reply.software, "the relay"):
        raise _Refusal(reason)
    while request := prover.follow_up(credentials, relay.token, reply):
        reply = await _exchange(stream, request)
    if reply.refusal:
        raise _Refusal(clean(reply.refusal).replace(relay.token, "…"))
    return reply


async def _exchange(stream: Any, request: AdmissionRequest) -> AdmissionReply:
    with trio.fail_after(ANSWER_S):
        await write_message(stream, request)
        return await read_message(stream, AdmissionReply, MAX_REPLY)


async def write_message(stream: Any, message: Struct) -> None:
    """Write an admission protocol message with a four-byte length prefix."""
    data = cbor.encode_struct(message)
    await stream.write(len(data).to_bytes(4) + data)


async def read_message(stream: Any, kind: type[Message], limit: int) -> Message:
    """Read exactly one message of at most `limit` bytes. Raises DecodeError, or the stream's errors."""
    size = int.from_bytes(await _read(stream, 4))
    if size > limit:
        raise DecodeError(f"message is {size} bytes, which exceeds the size limit")
    return cbor.decode_as(await _read(stream, size), kind, limit)


async def _read(stream: Any, size: int) -> bytes:
    data = bytearray()
    while len(data) < size:
        if not (more := await stream.read(size - len(data))):
            raise ConnectionError("the connection was closed")
        data += more
    return bytes(data)


async def _rest(stream: Any, news: trio.Event) -> None:
    """Wait until it is time to resend the token to the relay, or until the event `news` is set.

    Raises ConnectionError if the stream ends. The relay never sends unsolicited data, so any completed read is
    treated as the end of the stream.
    """
    ended = False
    with trio.move_on_after(REPEAT_S) as scope:
        async with trio.open_nursery() as nursery:

            async def wake() -> None:
                await news.wait()
                scope.cancel()

            nursery.start_soon(wake)
            with contextlib.suppress(Exception):
                await stream.read(1)
            ended = True
            scope.cancel()
    if ended:
        raise ConnectionError("the connection was closed")


def _cause(error: Exception, admitted: bool) -> str:
    if isinstance(error, _Refusal):
        return str(error)
    if admitted:
        return "the connection was lost"
    if type(error).__name__ == "StreamFailure":
        return "the server at that address is not a relay"
    return dial_cause(error, CONNECT_S, "relay")
