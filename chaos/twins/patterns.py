"""The delivery patterns (`DeliveryPattern`) for five processes.

A pattern specifies the senders from which each process receives messages. There are two kinds. A *cut* splits the
processes into two groups, and each process receives only from its own group (16 patterns, one without a split). With
*deafness*, each process receives either from all other processes or from none (32 patterns). Cuts model real
networks. Deafness lets a single queen see a quorum that the other queens miss.
"""

from __future__ import annotations

from itertools import product

from chaos.twins.queens import PROCESSES

DeliveryPattern = tuple[int, ...]  # for each process, a bit mask of the senders that it hears

_ALL = (1 << PROCESSES) - 1


def _cuts() -> list[DeliveryPattern]:
    """Return a pattern for every split into two groups. Process 0 is fixed in the first group to avoid duplicates."""
    sides = [(0, *rest) for rest in product((0, 1), repeat=PROCESSES - 1)]
    return [tuple(sum(1 << two for two in range(PROCESSES) if side[two] == one) for one in side) for side in sides]


def _deafness() -> list[DeliveryPattern]:
    return list(product((_ALL, 0), repeat=PROCESSES))


CUTS: tuple[DeliveryPattern, ...] = tuple(_cuts())
PATTERNS: tuple[DeliveryPattern, ...] = tuple(dict.fromkeys([*CUTS, *_deafness()]))
OPEN: DeliveryPattern = (_ALL,) * PROCESSES


def spelled(pattern: DeliveryPattern) -> str:
    """Format a pattern by listing, for each process, the senders from which it receives messages."""
    heard = ["".join(str(one) for one in range(PROCESSES) if bits >> one & 1) or "-" for bits in pattern]
    return " ".join(f"{process}<{whom}" for process, whom in enumerate(heard))
