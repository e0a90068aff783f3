"""The base of a simulated world: virtual time, seeded randomness, the trace, and the hosts."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

from chaos.scenarios.actions import Roam
from chaos.scenarios.scenario import Scenario
from chaos.simulator.event_queue import EventQueue
from chaos.simulator.host import Host
from chaos.simulator.rules import Rules
from chaos.simulator.trace import Trace
from wire.ids import PeerId
from wire.rng import Rng


class Simulation:
    """Runs events one at a time, ordered by time and then by the order in which they were scheduled."""

    def __init__(self, scenario: Scenario, rules: Callable[[Rng], Rules], keep: bool) -> None:
        self.scenario = scenario
        self.rng = Rng(scenario.seed)
        self.now = 0
        self.trace = Trace(keep)
        self.counters: Counter[str] = Counter()
        self.rules = rules(self.rng.split("rules"))
        self.scattered = bool(scenario.closed) or any(isinstance(action, Roam) for action in scenario.actions)
        self.hosts: dict[str, Host] = {}
        self.events = 0
        self._addresses: dict[str, Host] = {}
        self._peers: dict[PeerId, Host] = {}
        self._agenda = EventQueue()
        self._numbers = 0

    def host_of(self, peer: PeerId) -> Host | None:
        """Return the first host with this peer ID (not its twin), or None."""
        return self._peers.get(peer)

    def at_address(self, address: str) -> Host | None:
        """Return the host that currently has this address, even if its node is down."""
        host = self._addresses.get(address)
        return host if host is not None and host.address == address else None

    def count(self, what: str) -> None:
        self.counters[what] += 1

    # time

    def at(self, time: int, action: Callable[[], None]) -> None:
        """Schedule `action` for `time`, or for now if that is in the past."""
        self._numbers += 1
        self._agenda.add((time if time > self.now else self.now, self._numbers, action))

    def later(self, delay: int, action: Callable[[], None]) -> None:
        self.at(self.now + delay, action)

    def run(self, until: int) -> None:
        """Run all events scheduled up to `until`, and then advance the clock to `until`."""
        due = self._agenda.due
        while (entry := due(until)) is not None:
            self.now = entry[0]
            self.events += 1
            entry[2]()
        self.now = max(self.now, until)

    def run_until(self, condition: Callable[[], bool], limit: int) -> bool:
        """Run events until `condition` holds. Return False if it does not hold by `limit`."""
        while not condition():
            entry = self._agenda.due(limit)
            if entry is None:
                self.now = max(self.now, limit)
                return condition()
            self.now = entry[0]
            self.events += 1
            entry[2]()
        return True

    def number(self) -> int:
        """Return a number that is unique in this world."""
        self._numbers += 1
        return self._numbers
