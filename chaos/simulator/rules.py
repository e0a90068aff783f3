"""The hooks used to inject bugs and to alter the messages of Byzantine hosts.

Injected bugs live entirely outside the product code. A world's `Rules` determine how effects become durable, what a
node recovers at startup, and what a host sends. This module defines the correct rules. An injected bug is a subclass
that breaks one rule.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from typing import ClassVar

from chaos.faults.byzantine import ByzantineQueen
from chaos.simulator.host import Running
from mesh.protocol.effects import Effect
from mesh.protocol.group_commit import Commit, commits
from mesh.protocol.peers.relay_admission import Places
from mesh.storage.store import Recovered
from wire.frame import code_of
from wire.ids import sha256
from wire.rng import Rng
from wire.types import MessageType

_REPLAYS = 64  # messages that a Byzantine host keeps for replay
_MOST_COUNTED = 1 << 16  # the most messages whose repetitions are counted
_BOMB = b"\x82\x04" + b"\x5a\x00\x40\x00\x00"  # a truncated BATCH whose header claims 4 MiB


class Chances:
    """Gives each sent message its own random generator.

    The generator depends only on the seed, the sender, the recipient, the message, and how often the same message was
    sent before. Dropping or adding one message therefore does not change the random choices for other messages.
    """

    def __init__(self, rng: Rng) -> None:
        self._rng = rng
        self._times: dict[bytes, int] = {}

    def of(self, speaker: str, to: str, message: bytes) -> Rng:
        """Return the random number generator for this transmission of `message`."""
        digest = sha256(f"{speaker}>{to}/".encode() + message)
        times = self._times[digest] = self._times.pop(digest, 0) + 1
        if len(self._times) > _MOST_COUNTED:
            del self._times[next(iter(self._times))]
        return self._rng.split(f"{digest.hex()}/{times}")


class Rules:
    """The rules of a world without injected bugs."""

    overtaking: ClassVar[bool] = True  # on a slow line, probes and votes do not wait for bulk data
    replacing: ClassVar[bool] = True  # a new connection from a peer replaces the old one

    def __init__(self, rng: Rng) -> None:
        self._chances = Chances(rng)
        self._kept: dict[str, deque[bytes]] = {}  # per host, the messages that it may replay
        self.lies: dict[str, float] = {}  # per host, the share of its messages that are corrupted
        self.deceivers: dict[str, ByzantineQueen] = {}  # the Byzantine queens, by host

    def commits(self, effects: Sequence[Effect]) -> Iterator[Commit]:
        """Group effects into commits, so that records are durable before later effects are released."""
        return commits(effects)

    def opened(self, found: Recovered) -> Recovered:
        """Return the stored data that a node sees at startup.

        By default, this is exactly what was `found` on its disk.
        """
        return found

    def booted(self, process: Running) -> None:
        """Called after a node has started. A subclass may inject its bug here."""

    def relay_started(self, places: Places) -> None:
        """Called after the relay has started. A subclass may inject its bug here."""

    def spoken(self, host: str, message: bytes, to: str = "") -> Iterable[bytes]:
        """Return the messages that `host` actually sends to `to` in place of `message`.

        An honest host sends `message` unchanged.
        """
        # A Byzantine queen does not deceive its own backup.
        if not (self.lies or self.deceivers) or code_of(message) == MessageType.WORK_COPY:
            return (message,)
        deceiver, rate = self.deceivers.get(host), self.lies.get(host)
        if rate is None and (deceiver is None or not deceiver.lies):
            return (message,)
        chance = self._chances.of(host, to, message)
        said = (message,) if deceiver is None else deceiver.tamper(message, chance.split)
        return said if rate is None else self._lied(host, said, rate, chance.split("lie"))

    def _lied(self, name: str, messages: Iterable[bytes], rate: float, rng: Rng) -> Iterator[bytes]:
        kept = self._kept.setdefault(name, deque(maxlen=_REPLAYS))
        for message in messages:
            kept.append(message)
            if rng.random() < rate:
                yield from _garbled(message, kept, rng)
            else:
                yield message


def _garbled(message: bytes, kept: Sequence[bytes], rng: Rng) -> Iterator[bytes]:
    """Yield a corrupted, truncated, replayed, oversized, random or duplicated message."""
    match rng.randbelow(6):
        case 0:
            yield _flipped(message, rng)
        case 1:
            yield message[: rng.randbelow(len(message))]
        case 2:
            yield message
            yield rng.choice(kept)
        case 3:
            yield _BOMB + rng.bytes(64)
        case 4:
            yield rng.bytes(1 + rng.randbelow(200))
        case _:
            yield message
            yield message


def _flipped(message: bytes, rng: Rng) -> bytes:
    changed = bytearray(message)
    changed[rng.randbelow(len(changed))] ^= 1 << rng.randbelow(8)
    return bytes(changed)
