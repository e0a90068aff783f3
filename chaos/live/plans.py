"""The plan of a named live run: the LANs, the faults and their durations, and the Byzantine swarm.

The seed determines the whole plan. `chaos.live.named` turns it into a scenario.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from random import Random

from chaos.live.conditions import LinkConditions


class FaultKind(StrEnum):
    """The kinds of temporary fault."""

    PAUSE = "hangs"
    KILL = "is killed"
    CUT = "is cut off"
    FAR = "has high latency"
    LOSS = "has lossy links"
    NARROW = "has slow links"


WORSE = {
    FaultKind.FAR: LinkConditions(delay_ms=200, jitter_ms=100),
    FaultKind.LOSS: LinkConditions(loss=0.1),
    FaultKind.NARROW: LinkConditions(bytes_per_s=4_000),
}
LAN_SIZE = 2  # the fewest swarms on one LAN


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault:
    """One fault in a live run, and the numbers of the swarms that it affects.

    `quiet_s` is the pause before the fault.
    """

    trouble: FaultKind
    swarms: tuple[int, ...]
    quiet_s: float
    for_s: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The plan of a live run. Swarms are identified by number.

    `sides` are the two groups of a partition, and `liar` is the Byzantine swarm. `faults` are applied sequentially.
    `lans` lists the swarms on each LAN, if there is more than one LAN.
    """

    name: str
    names: tuple[str, ...]
    seed: int
    seconds: float
    sides: tuple[tuple[int, ...], tuple[int, ...]]
    liar: int
    faults: tuple[Fault, ...]
    lans: tuple[tuple[int, ...], ...] = ()

    def told(self, fault: Fault) -> str:
        """Describe a fault for the user."""
        everyone = len(fault.swarms) == len(self.names)
        who = "everyone" if everyone else " ".join(self.names[number] for number in fault.swarms)
        return f"{who} {fault.trouble.value} for {fault.for_s:g} s"


def one_after_another(random: Random, count: int, seconds: float) -> tuple[Fault, ...]:
    """Generate random sequential faults, each affecting one swarm, that last about `seconds` in total."""
    faults: list[Fault] = []
    while sum(fault.quiet_s + fault.for_s for fault in faults) < seconds:
        trouble = random.choice(list(FaultKind))
        quiet_s, for_s = round(random.uniform(0.2, 2.0), 1), round(random.uniform(0.5, 8.0), 1)
        faults.append(Fault(trouble=trouble, swarms=(random.randrange(count),), quiet_s=quiet_s, for_s=for_s))
    return tuple(faults)


def all_ways_worse(random: Random, count: int, seconds: float) -> tuple[Fault, ...]:
    """Return three faults that affect all links: delay, loss and low bandwidth. They run in random order.

    Each lasts for a third of `seconds`.
    """
    kinds = random.sample(list(WORSE), len(WORSE))
    for_s = round(seconds / len(kinds), 1)
    return tuple(Fault(trouble=kind, swarms=tuple(range(count)), quiet_s=0.0, for_s=for_s) for kind in kinds)


def no_faults(random: Random, count: int, seconds: float) -> tuple[Fault, ...]:
    return ()


def spread(order: list[int]) -> tuple[tuple[int, ...], ...]:
    """Distribute the swarms listed in `order` over two or three LANs."""
    lans = min(3, len(order) // LAN_SIZE)
    return tuple(tuple(sorted(order[lan::lans])) for lan in range(lans))


def split(order: list[int]) -> tuple[tuple[int, ...], tuple[int, ...]]:
    """Split the swarms into the two sides of a partition. Return the larger side first."""
    few = minority(len(order))
    return tuple(sorted(order[few:])), tuple(sorted(order[:few]))


def minority(count: int) -> int:
    """Return the size of a partition's smaller side: 7 swarms split into 5|2, 5 into 3|2, and 3 into 2|1."""
    return max(1, min(2, (count - 1) // 2))
