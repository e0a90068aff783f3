"""Peer scores: penalties accumulate and decay, and a peer with too many penalties is banned temporarily.

Each offence costs points, scores halve every ten minutes, and at `BAN_AT` a peer is banned for ten minutes. A ban
closes a non-member's link. A banned member keeps its priority channel (pings, consensus and failure detection),
because only a federation decision can silence a member. The table is bounded, and the peers with the smallest
penalties are evicted first.
"""

from __future__ import annotations

from dataclasses import dataclass

from wire.errors import Offence
from wire.ids import PeerId
from wire.time import Instant, seconds

HALF_LIFE = seconds(600)
BAN_TIME = seconds(600)
BAN_AT = -50.0
MAX_SCORED = 4096

PENALTY: dict[Offence, float] = {
    Offence.DECODE: -10,
    Offence.OVERSIZE: -10,
    Offence.SIGNATURE: -10,
    Offence.FEDERATION: -5,
    Offence.PROTOCOL: -10,
    Offence.CHAIN: -10,
    Offence.QUOTA: -10,
    Offence.ROOT: -10,
    Offence.FORK: -50,
    Offence.FUTURE_CLOCK: -1,
    Offence.REPLAY: -1,
    Offence.FLOOD: -5,
    Offence.SLOW: -5,
}


@dataclass(slots=True)
class _Score:
    points: float
    at: Instant
    banned_until: Instant = 0


class Scores:
    """The scores of the peers that committed offences."""

    __slots__ = ("_scores",)

    def __init__(self) -> None:
        self._scores: dict[PeerId, _Score] = {}

    def penalize(self, peer: PeerId, offence: Offence, now: Instant) -> bool:
        """Penalize `peer` for `offence`. Return True if this starts a ban."""
        score = self._scores.get(peer)
        if score is None:
            self._make_room()
            score = self._scores[peer] = _Score(0.0, now)
        score.points = self._decayed(score, now) + PENALTY[offence]
        score.at = now
        if score.points > BAN_AT or now < score.banned_until:
            return False
        score.banned_until = now + BAN_TIME
        return True

    def forgive(self, peer: PeerId) -> None:
        """End a peer's ban, and reset its score."""
        self._scores.pop(peer, None)

    def score(self, peer: PeerId, now: Instant) -> float:
        """Return a peer's score: zero without recent offences, else negative."""
        score = self._scores.get(peer)
        return 0.0 if score is None else self._decayed(score, now)

    def banned(self, peer: PeerId, now: Instant) -> bool:
        score = self._scores.get(peer)
        return score is not None and now < score.banned_until

    def _make_room(self) -> None:
        if len(self._scores) >= MAX_SCORED:
            mildest = max(self._scores, key=lambda peer: (self._scores[peer].points, peer))
            del self._scores[mildest]

    @staticmethod
    def _decayed(score: _Score, now: Instant) -> float:
        return float(score.points * 0.5 ** ((now - score.at) / HALF_LIFE))
