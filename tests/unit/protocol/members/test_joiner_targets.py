"""Invented members on a LAN cannot keep a joiner from asking the real ones."""

from __future__ import annotations

from collections.abc import Iterable

import pytest

from lending.protocol.config import NodeConfig
from mesh.protocol.core.context import WallReading
from mesh.protocol.effects import Dial
from mesh.protocol.events import DialFailed, PeerFound
from mesh.protocol.members.applicant import Applicant
from mesh.protocol.members.intent import JoinIntent
from mesh.protocol.members.joiner import Joiner
from wire.ids import FederationId, PeerId, PublicKey, SwarmId, peer_id_of
from wire.time import SECOND

FEDERATION = FederationId(b"f" * 32)
ME, REAL, *INVENTED = (peer_id_of(PublicKey(number.to_bytes(32, "big"))) for number in range(1, 200))
HOME = "/ip4/192.168.1.20/tcp/4150"
ELSEWHERE = tuple(f"/ip4/10.1.1.{host}/tcp/9" for host in range(1, 17))


class Hopeful:
    """A node that looks for a federation on the LAN. All its dials fail."""

    def __init__(self) -> None:
        applicant = Applicant(swarm=SwarmId(b"s" * 16), name="bob", project="p", peer=ME, certify=lambda *_: b"")
        intent = JoinIntent(federation=FEDERATION, lan=True)
        self.joiner = Joiner(NodeConfig(), applicant, intent, WallReading(0, 0), 0)
        self.tried: dict[tuple[PeerId, str], None] = {}

    def hears(self, peer: PeerId, addresses: Iterable[str], now: int) -> None:
        found = PeerFound(
            source="mdns", peer=peer, addresses=tuple(addresses), attributes={"zm.fed": FEDERATION.hex()}
        )
        self._dial(self.joiner.handle(found, now), now)

    def waits(self, now: int) -> None:
        self._dial(self.joiner.tick(now), now)

    def _dial(self, effects: Iterable[object], now: int) -> None:
        for effect in effects:
            if isinstance(effect, Dial):
                self.tried |= dict.fromkeys((effect.peer, address) for address in effect.addresses)
                last = DialFailed(peer=effect.peer, address=effect.addresses[-1], cause="timeout", final=True)
                self.joiner.handle(last, now)


@pytest.mark.parametrize(
    "lies",
    [
        pytest.param([(peer, ELSEWHERE[:1]) for peer in INVENTED[:64]], id="64 members that are not there"),
        pytest.param([(REAL, ELSEWHERE)], id="16 wrong addresses of the real one"),
    ],
)
def test_real_member_is_tried_after_false_targets(lies: list[tuple[PeerId, tuple[str, ...]]]) -> None:
    hopeful = Hopeful()
    for peer, addresses in lies:
        hopeful.hears(peer, addresses, SECOND)
    for now in range(2 * SECOND, 60 * SECOND, SECOND):
        hopeful.waits(now)
    hopeful.hears(REAL, [HOME], 60 * SECOND)
    hopeful.waits(90 * SECOND)
    assert (REAL, HOME) in hopeful.tried
