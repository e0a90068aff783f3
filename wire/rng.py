"""Seeded random numbers, which can be split into independent named streams.

`rng.split("probe")` depends only on the seed and the path of names, never on how many numbers were drawn from other
streams. So removing one consumer does not change the numbers that the other consumers get, which is required for
minimizing a failing run. This is the only pure module that uses `random`.
"""

from __future__ import annotations

import hashlib
import random
from collections.abc import Sequence
from typing import TypeVar

T = TypeVar("T")


class Rng:
    """A deterministic stream of random values."""

    __slots__ = ("_path", "_random")

    def __init__(self, seed: int | bytes) -> None:
        self._path = seed if isinstance(seed, bytes) else str(seed).encode()
        self._random = random.Random(hashlib.sha256(self._path).digest())

    def split(self, name: str) -> Rng:
        """Return an independent stream that depends only on this stream's seed and `name`."""
        return Rng(hashlib.sha256(self._path + b"/" + name.encode()).digest())

    def random(self) -> float:
        return self._random.random()

    def uniform(self, low: float, high: float) -> float:
        return self._random.uniform(low, high)

    def randbelow(self, bound: int) -> int:
        """Return a uniform random integer in [0, bound)."""
        assert bound > 0, "the bound must be positive"
        bits = bound.bit_length()
        while (drawn := self._random.getrandbits(bits)) >= bound:
            pass
        return drawn

    def bytes(self, count: int) -> bytes:
        return self._random.randbytes(count)

    def choice(self, items: Sequence[T]) -> T:
        """Return a random element of `items`, which must not be empty."""
        return items[self._random.randrange(len(items))]

    def sample(self, items: Sequence[T], count: int) -> list[T]:
        """Return `count` random elements of `items` without replacement.

        If `items` has fewer than `count` elements, return all of them in random order.
        """
        return self._random.sample(items, min(count, len(items)))

    def shuffled(self, items: Sequence[T]) -> list[T]:
        return self.sample(items, len(items))
