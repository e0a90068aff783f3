"""Discovers which peers are listening at hosts that were specified without a peer ID.

A host name is resolved again on each attempt, and all its addresses are tried. To learn a peer's ID, the node starts
a handshake that expects a dummy ID, and reads the real one from the mismatch error. This only identifies the peer.
Whether the peer belongs to the fleet is verified separately, with the shared secret.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence

import trio

from mesh.protocol.events import NetworkEvent, Notice, PeerFound
from mesh.protocol.members.fleet.notices import HostsTried
from mesh.runtime.dial_queue import DIAL_S
from mesh.runtime.dialling import dial_cause, resolved, who_answers
from mesh.runtime.names import Hosts
from wire.ids import PeerId, PublicKey, peer_id_of

FIRST_PAUSE_S = 0.5
LONGEST_PAUSE_S = 10.0
SLOWER = 0.03  # the pause is this fraction of the time that the node has waited
MEMBER_PAUSE_S = 60.0  # a member needs its seed hosts only when all members have new addresses
MEMBER_SLOWER = 0.5  # addresses change at a restart, and reach DNS a few seconds later
MAX_PLACES = 64  # addresses per host name

_NOBODY = peer_id_of(PublicKey(bytes(32)))

Connect = Callable[[PeerId, str], Awaitable[None]]


class SeedHosts:
    """Probes each host indefinitely, and reports the peers that it finds. `hosts` are multiaddrs without a peer ID.

    This node may itself be one of the `hosts`. Its own peer ID is reported only after every host has been tried,
    because that report can make the node create a new federation. A host that responds more slowly may already belong
    to a federation, and this node should join that federation instead.
    """

    def __init__(
        self, hosts: Sequence[str], me: PeerId, connect: Connect, post: Callable[[NetworkEvent], None]
    ) -> None:
        self._hosts = hosts
        self._untried = set(hosts)
        self._me = me
        self._connect = connect
        self._post = post
        self._names = Hosts()
        self._silent: dict[str, str] = {}

    async def run(self, is_member: Callable[[], bool]) -> None:
        async with trio.open_nursery() as nursery:
            for host in self._hosts:
                nursery.start_soon(self._keep_trying, host, is_member)

    async def _keep_trying(self, host: str, is_member: Callable[[], bool]) -> None:
        began = trio.current_time()
        peers: dict[str, PeerId] = {}  # by address. If another peer takes an address, the node's own dial shows it
        while True:
            cause = await self._try(host, peers)
            self._untried.discard(host)
            _, _, name, _, port = host.split("/")
            self._silent.pop(f"{name}:{port}", None)
            if not peers:
                self._silent[f"{name}:{port}"] = cause
            self._post(Notice(body=HostsTried(dict(self._silent))))
            waited = trio.current_time() - began
            if is_member():
                if waited >= MEMBER_PAUSE_S:  # the quick tries before cost no handshake with a known peer
                    peers.clear()
                await trio.sleep(min(FIRST_PAUSE_S + MEMBER_SLOWER * waited, MEMBER_PAUSE_S))
            else:
                await trio.sleep(min(FIRST_PAUSE_S + SLOWER * waited, LONGEST_PAUSE_S))

    async def _try(self, host: str, peers: dict[str, PeerId]) -> str:
        """Probe `host`, add the peer IDs found there to `peers`, and post a `PeerFound` event for each.

        Return the cause of the last failed connection, or "".
        """
        causes = [""]

        async def identify(place: str) -> None:
            if place not in peers:
                try:
                    with trio.fail_after(DIAL_S):
                        await self._connect(_NOBODY, place)
                except Exception as error:
                    causes.append(dial_cause(error, DIAL_S))
                    if (peer := who_answers(error)) is not None:
                        peers[place] = peer
            peer = peers.get(place)
            if peer is not None and not (peer == self._me and self._untried):
                self._post(PeerFound(source="bootstrap", peer=peer, addresses=(place,)))

        try:
            places = await resolved(host, self._names, MAX_PLACES)
        except (OSError, UnicodeError) as error:
            places, causes = [], [dial_cause(error, DIAL_S)]
        for place in peers.keys() - places:
            del peers[place]
        async with trio.open_nursery() as nursery:
            for place in places:
                nursery.start_soon(identify, place)
        return causes[-1]
