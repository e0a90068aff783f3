"""The delivery patterns (`DeliveryPattern`) of five processes. A pattern says which senders each process hears.

There are two kinds. A *cut* splits the processes into two groups, and each hears only its own group (16 patterns, one
without a split). With *deafness*, each process hears either all others or none (32 patterns). Cuts model real
networks. Deafness lets a single queen see a quorum that the others miss.
"""

from __future__ import annotations

from itertools import product

from chaos.twins.queens import PROCESSES

DeliveryPattern = tuple[int, ...]  # for each process, a bit mask of the senders that it hears

_ALL = (1 << PROCESSES) - 1


def _cuts() -> list[DeliveryPattern]:
    """Return the pattern of every split into two groups. Process 0 is always in the first, to avoid duplicates."""
    sides = [(0, *rest) for rest in product((0, 1), repeat=PROCESSES - 1)]
    return [tuple(sum(1 << two for two in range(PROCESSES) if side[two] == one) for one in side) for side in sides]


def _deafness() -> list[DeliveryPattern]:
    return list(product((_ALL, 0), repeat=PROCESSES))


CUTS: tuple[DeliveryPattern, ...] = tuple(_cuts())
PATTERNS: tuple[DeliveryPattern, ...] = tuple(dict.fromkeys([*CUTS, *_deafness()]))
OPEN: DeliveryPattern = (_ALL,) * PROCESSES


def spelled(way: DeliveryPattern) -> str:
    """Format a pattern: for each process, the senders that it hears."""
    heard = ["".join(str(one) for one in range(PROCESSES) if bits >> one & 1) or "-" for bits in way]
    return " ".join(f"{process}<{whom}" for process, whom in enumerate(heard))
