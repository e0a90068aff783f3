"""Elects the one machine in a fleet that founds its federation.

1. A node that sees the expected number of machines, and no candidate, becomes a candidate.
2. A node that has not chosen yet pledges itself to the candidate with the lowest peer ID.
3. A candidate that sees a candidate with a lower peer ID withdraws, and pledges itself to that candidate.
4. A candidate founds the federation once it has enough pledges, including one from every machine that it sees.

Each choice is persisted before it is sent. A pledge is binding until its candidate sends a later serial number, which
means that the candidate has withdrawn. Pledges never time out, because a silent candidate may have founded the
federation. Each machine therefore supports only one founder, so two federations could form only if there were twice
the expected number of machines.

A node that meets a member of an existing federation pledges itself to that member. A member never withdraws, so the
node can no longer become a founder.

A machine whose disk was wiped cannot withdraw, because it has lost its key. Pledges to the wiped machine are released
once a machine with the same name responds from the same host. Changing the secret also releases all pledges.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from msgspec import Struct

from mesh.protocol.effects import RecordKind
from mesh.protocol.members.fleet.messages import FleetAnswer, FleetRequest, Pledge
from mesh.protocol.outbox import Outbox
from wire import cbor
from wire.ids import PeerId


@dataclass(frozen=True, slots=True)
class Heard:
    """The last message from a connected machine that knows the fleet secret, and that machine's IP address."""

    said: FleetRequest | FleetAnswer
    host: str

    @property
    def machine(self) -> tuple[str, str]:
        """The machine's name and host, which identify it even after its disk is wiped."""
        return self.said.name, self.host


class Chosen(Struct, frozen=True, array_like=True):
    """The stored record of a node's latest choice of founder. `secret` is the ID of the secret in use."""

    secret: bytes = b""
    serial: int = 0
    pledge: Pledge | None = None
    machine: tuple[str, str] = ("", "")  # name and host of the chosen peer
    is_member: bool = False


def last_choice(records: Iterable[tuple[int, bytes]]) -> Chosen:
    """Return the latest choice of founder in the journal `records`. Raises DecodeError."""
    bodies = [body for kind, body in records if kind == RecordKind.FOUNDER]
    return cbor.decode_as(bodies[-1], Chosen) if bodies else Chosen()


class Election:
    """One node's state in the election of the fleet's founder."""

    def __init__(self, me: PeerId, expect: int, secret: bytes, saved: Chosen) -> None:
        self._me = me
        self.expect = expect
        self.chosen = saved if saved.secret == secret else Chosen(secret, saved.serial + 1)

    @property
    def stands(self) -> bool:
        return self.chosen.pledge == Pledge(self._me, self.chosen.serial)

    def step(self, heard: Mapping[PeerId, Heard], has_looked: bool, out: Outbox) -> bool:
        """Advance the election, and return True if this node must found the federation now.

        `has_looked` is true once this node has finished searching for an existing federation: enough time has passed,
        and no peer's response is outstanding.
        """
        if self.is_released(heard):
            self._choose(None, None, out)
        members = [peer for peer, one in heard.items() if isinstance(one.said, FleetAnswer)]
        if members:
            if not self.chosen.is_member:
                self._choose(Pledge(members[0], 0), heard[members[0]], out)
            return False
        others = _founders(heard)
        candidates = [peer for peer, said in others.items() if said.pledge == Pledge(peer, said.serial)]
        lowest = min(candidates, default=None)
        is_free = self.chosen.pledge is None
        if lowest is not None and (is_free or (self.stands and lowest < self._me)):
            self._choose(Pledge(lowest, others[lowest].serial), heard[lowest], out)
        elif is_free and has_looked and not self.missing(heard):
            self._choose(Pledge(self._me, self.chosen.serial + 1), None, out)
        return self.stands and has_looked and self.has_won(heard)

    def has_won(self, heard: Mapping[PeerId, Heard]) -> bool:
        return not self.missing(heard) and not self.undecided(heard)

    def missing(self, heard: Mapping[PeerId, Heard]) -> int:
        """Return how many more machines are needed to found the federation.

        If the machines' `--expect` values differ, the highest applies.
        """
        others = _founders(heard)
        expected = max([self.expect, *(said.expect for said in others.values())])
        machines = {heard[peer].machine for peer in others}  # the link of a wiped machine may linger
        return max(0, expected - 1 - len(machines))

    def undecided(self, heard: Mapping[PeerId, Heard]) -> list[str]:
        """Return the names of the machines that have not made the same choice as this node."""
        return sorted(said.name for said in _founders(heard).values() if said.pledge != self.chosen.pledge)

    def is_released(self, heard: Mapping[PeerId, Heard]) -> bool:
        """Whether this node's pledge is void, because the candidate withdrew or had its disk wiped."""
        pledge = self.chosen.pledge
        if pledge is None or self.stands:
            return False
        if (chosen := heard.get(PeerId(pledge.peer))) is None:
            return any(one.machine == self.chosen.machine for one in heard.values())
        return isinstance(chosen.said, FleetRequest) and chosen.said.serial > pledge.serial

    def _choose(self, pledge: Pledge | None, whom: Heard | None, out: Outbox) -> None:
        self.chosen = Chosen(
            secret=self.chosen.secret,
            serial=self.chosen.serial + 1,
            pledge=pledge,
            machine=whom.machine if whom else ("", ""),
            is_member=whom is not None and isinstance(whom.said, FleetAnswer),
        )
        out.persist(RecordKind.FOUNDER, cbor.encode_struct(self.chosen))


def _founders(heard: Mapping[PeerId, Heard]) -> dict[PeerId, FleetRequest]:
    """Return the machines in the election: those that have no federation and were started with `--expect`."""
    return {peer: one.said for peer, one in heard.items() if isinstance(one.said, FleetRequest) and one.said.expect}
