"""Read the prices that a lender names for her models."""

from __future__ import annotations

import re
from decimal import Decimal
from typing import NamedTuple

ANY_MODEL = "*"
PRICE_FORM = "MODEL=INPUT,OUTPUT[,CACHE_READ[,CACHE_WRITE]] in dollars for a million tokens, such as my-model=0.5,2"

_PRICE = re.compile(r"(\S{1,200})=((?:\d{1,6}(?:\.\d{1,9})?(?:, ?(?=\d)|\Z)){2,4})", re.ASCII)


class NamedPrice(NamedTuple):
    """Dollars for a million tokens."""

    model: str
    input: Decimal
    output: Decimal
    cache_read: Decimal
    cache_write: Decimal


def named_price(text: str) -> NamedPrice:
    """Read `PRICE_FORM`. Cached tokens cost as much as other input unless it says otherwise. Raises ValueError."""
    if not (found := _PRICE.fullmatch(text)):
        raise ValueError(PRICE_FORM)
    rates = [Decimal(rate) for rate in found[2].split(",")]
    return NamedPrice(found[1], *(rates + [rates[0]] * 2)[:4])
