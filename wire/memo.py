"""A cache for parsing the same small byte strings repeatedly.

Signed data is parsed more than once. A gossip message is parsed once before it is relayed, and again when it is
processed. A ballot is parsed on arrival, when its block is validated, and when its block is decided. The results are
immutable and depend only on the arguments, so recent ones are cached. The cache limits both the number and the size
of its entries, so that a peer cannot use it to exhaust memory. Errors are not cached.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache, wraps
from typing import Concatenate, ParamSpec, TypeVar, cast

from wire.types import KIB

SMALL = 4 * KIB  # the largest input that is cached, in bytes
KEPT = 256  # cached results per function

T = TypeVar("T")
P = ParamSpec("P")


def read_once(read: Callable[Concatenate[bytes, P], T]) -> Callable[Concatenate[bytes, P], T]:
    """Add a cache to `read`, a pure function of bytes and hashable arguments."""
    remembered = cast("Callable[Concatenate[bytes, P], T]", lru_cache(maxsize=KEPT)(read))

    @wraps(read)
    def reading(raw: bytes, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return (remembered if len(raw) <= SMALL else read)(raw, *args, **kwargs)

    return reading
